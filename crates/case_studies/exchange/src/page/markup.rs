//! The HTML of the page. Its scripts fill in whatever changes.

use axum::http::HeaderMap;
use maud::{Html, html};
use service::{
    Access, Role,
    list::Frame,
    page::{script, style},
};

pub(super) const TITLE: &str = "Stock exchange";

const STYLE: &str = include_str!("style.css");
const MARKET_SCRIPT: &str = include_str!("market.js");
const ORDERS_SCRIPT: &str = include_str!("orders.js");
const OPERATOR_SCRIPT: &str = include_str!("operator.js");

/// The body of a page that has no users.
pub(super) fn market_page() -> Html {
    html! {
        (header(&html! {}, false))
        (market())
        (script(&[MARKET_SCRIPT]))
    }
}

/// The body of the service's page, with the parts that the roles of its viewer allow. `max_price` is in ticks.
pub(super) fn service_page(access: &Access, headers: &HeaderMap, max_price: u32) -> Html {
    let may_trade = access.may(headers, Role::Write);
    let may_operate = access.may(headers, Role::Operate);

    let mut scripts = vec![MARKET_SCRIPT];
    scripts.extend(may_trade.then_some(ORDERS_SCRIPT));
    scripts.extend(may_operate.then_some(OPERATOR_SCRIPT));

    // Without tokens, a trader enters a name instead of logging in.
    let user = if !access.has_tokens() {
        name_form()
    } else {
        access.session_control(headers)
    };

    html! {
        (header(&user, true))
        // The order form comes first, so that a phone shows it without scrolling.
        @if may_trade { div.trading { (order_form(max_price)) (own_orders()) } }
        (market())
        @if may_operate { (accounts()) }
        (script(&scripts))
    }
}

/// `is_steady` says that the server sends events for as long as it works.
fn header(user: &Html, is_steady: bool) -> Html {
    html! {
        (style(STYLE))
        header {
            h1 { (TITLE) }
            span #link .soft role="status" data-steady[is_steady] { "connecting" }
            (user)
        }
    }
}

fn name_form() -> Html {
    html! {
        form {
            input name="trader" maxlength="64" required pattern=r".*\S.*" placeholder="Your name" aria-label="Your name";
            button.quiet { "Trade" }
        }
    }
}

fn market() -> Html {
    html! {
        dl #figures .figures {}
        div #symbols {}
        div.market {
            section.card.line {
                h2 #name {}
                svg #line role="img" aria-label="Prices of the last minute" {}
            }
            section.card {
                h2 { "Top of the book" }
                div.book {
                    table.bids {
                        thead { tr { th.number { "Wanted" } th.number { "Bid" } } }
                        tbody #bids {}
                    }
                    table.asks {
                        thead { tr { th.number { "Ask" } th.number { "Offered" } } }
                        tbody #asks {}
                    }
                }
            }
            section.card {
                h2 { "Last trades" }
                table {
                    thead { tr { th { "Order" } th.number { "Price" } th.number { "Shares" } } }
                    tbody #trades {}
                }
            }
        }
    }
}

fn order_form(max_price: u32) -> Html {
    html! {
        section.card {
            h2 { "New order" }
            form #order autocomplete="off" novalidate data-max-price=(max_price) {
                label.side { input type="radio" name="side" value="buy"; " Buy" }
                label.side { input type="radio" name="side" value="sell"; " Sell" }
                label { "Symbol" select #symbol {} }
                label { "Shares" input #quantity inputmode="numeric" value="10"; }
                label {
                    "Type"
                    select id="type" {
                        option value="limit" { "Limit" }
                        option value="market" { "Market: any price" }
                    }
                }
                label { "Price" input #price inputmode="decimal"; }
                p #total .soft aria-live="polite" {}
                button #send disabled { "Place the order" }
                p #sent role="status" {}
            }
        }
    }
}

fn own_orders() -> Html {
    let all_orders = Frame {
        id: "all-orders",
        hint: "Part of a symbol or an id",
        empty: "No orders yet.",
        ..Frame::default()
    };

    html! {
        section #orders .card {
            h2 { "Your orders" }
            p #account .soft {}
            div.scroll { (order_table("own")) }
            p id="own-cut" class="soft" {}
            details #history {
                summary { "All orders" }
                (all_orders.around(&order_table("listed")))
            }
        }
    }
}

fn order_table(id: &str) -> Html {
    html! {
        table.orders {
            thead { tr { th { "Order" } th.number { "Limit" } th.number { "Traded" } th { "Status" } } }
            tbody id=(id) {}
        }
    }
}

fn accounts() -> Html {
    let frame = Frame {
        id: "accounts",
        hint: "Part of a name",
        empty: "No accounts yet. A trader's first order opens one.",
        ..Frame::default()
    };
    let table = html! {
        table {
            thead {
                tr { th { "Trader" } th.number { "Worth" } th.number { "Cash" } th.number { "Open orders" } }
            }
            tbody {}
        }
    };

    html! {
        section #operator .card {
            div {
                h2 { "Accounts by worth" }
                button #pause .quiet disabled { "Pause trading" }
            }
            p role="status" {}
            (frame.around(&table))
            p.soft { "Shares count at the price of their last trade." }
        }
    }
}
