//! Tests the pages in a browser.

use std::time::Duration;

use exchange::{Action, Command, Exchange, Kind, Order, Quote, Setup, Side};
use service::{Access, PublicUrl, Tokens};
use testkit::{
    Browser, Direction, Failed, FaultProxy, Page, SplitMix64, Trials,
    pages::{self, below, look, serve},
};

pub(crate) fn trials() -> Trials {
    pages::trials(&[
        ("exchange", exchange),
        ("exchange_service", exchange_service),
        ("exchange_order_form", order_form),
        ("exchange_roles", roles),
        ("exchange_double_click", double_click),
        ("exchange_lost_response", lost_response),
        ("exchange_cancel_while_trading", cancel_while_trading),
        ("exchange_old_order", old_order),
        ("exchange_names_as_typed", names_as_typed),
        ("exchange_status_follows_the_order", status_follows_the_order),
        ("exchange_errors_end_with_the_outage", errors_end_with_the_outage),
        ("exchange_hanging_service", hanging_service),
        ("exchange_accounts_fit", accounts_fit),
        ("exchange_logout_in_another_tab", logout_in_another_tab),
    ])
}

fn exchange(browser: &mut Browser, width: u32) -> Result<(), Failed> {
    let symbols = ["OAK", "ELM", "ASH"].map(str::to_owned).to_vec();
    let setup = Setup {
        traders: 50,
        symbols,
        max_price: 1 << 20,
        cash: 10_000_000_000,
        shares: 100_000,
    };

    let mut exchange = Exchange::new(setup)?;
    let mut random = SplitMix64(5);
    let page = exchange::page::Page::new();
    let address = serve(|_| page.router())?;
    let mut quotes = [0, 1, 2].map(|symbol| Quote {
        symbol,
        ..Quote::default()
    });

    let mut trade = |number| {
        let mut trades = Vec::new();
        for trader in 0..50 {
            let symbol = random.below(3) as u32;
            let price = 10_000 + 100 * symbol + random.below(60) as u32;
            let side = random.of(&[Side::Buy, Side::Sell]);

            let order = Order {
                side,
                kind: Kind::Limit,
                price,
                quantity: 1 + random.below(100) as u32,
            };

            let command = Command {
                trader,
                number,
                symbol,
                action: Action::Place(order),
            };
            let _ = exchange.apply(&command, |trade| trades.push(trade));
        }

        for trade in &trades {
            let quote = &mut quotes[trade.symbol as usize];
            quote.last = trade.price;
            quote.volume += u64::from(trade.quantity);
        }

        page.show(
            &exchange,
            quotes.into_iter(),
            &trades,
            &[("Orders", (50 * number).to_string())],
        )
    };

    (1..=40).try_for_each(&mut trade)?;

    let mut shown = browser.open(&address, width)?;
    shown.until("document.querySelector('#link').textContent === 'live'")?;
    shown.until("document.querySelectorAll('#trades td.number').length === 20")?;
    look(&mut shown)?;
    shown.click("#symbols button:nth-child(2)")?;
    shown.until("document.querySelector('#name').textContent.startsWith('ELM ')")?;
    trade(41)?;
    shown.until("document.querySelector('#figures dd').textContent === '2050'")?;
    look(&mut shown)
}

const TOKENS: &str = "ann 6fd1c0a8f1e94d0b read write\n\
                      ben 0e5d1f7c66aa4d3c read write\n\
                      eve 71aa1f7c66aa4d3c read\n\
                      ops 5f6e1f7c66aa4d3c read write operate";

/// Replaces the value of a field.
fn set(page: &mut Page<'_>, id: &str, value: &str) -> Result<(), Failed> {
    page.value(&format!(
        "by({id:?}).value = {value:?}; by({id:?}).dispatchEvent(new Event('input', {{ bubbles: true }}))"
    ))?;
    Ok(())
}

fn log_in(page: &mut Page<'_>, name: &str) -> Result<(), Failed> {
    page.until("location.pathname === '/market/login'")?;
    look(page)?;
    enter_token(page, name)?;
    look(page)
}

fn enter_token(page: &mut Page<'_>, name: &str) -> Result<(), Failed> {
    let line = TOKENS.lines().find(|line| line.starts_with(name)).unwrap();

    page.write("#token", line.split(' ').nth(1).unwrap())?;
    page.click("form button")?;
    page.until("document.querySelectorAll('#symbols button').length === 2")
}

/// Places an order for 10 shares, at the market without a price, and waits for the report.
fn place(page: &mut Page<'_>, side: &str, symbol: &str, price: &str, report: &str) -> Result<(), Failed> {
    page.click(&format!("#order input[value={side}]"))?;
    set(page, "symbol", symbol)?;
    set(page, "type", if price.is_empty() { "market" } else { "limit" })?;
    set(page, "price", price)?;

    page.click("#send:enabled")?;
    page.until_text("#sent", report)?;
    look(page)
}

/// Two traders use the service below a path.
fn exchange_service(browser: &mut Browser, width: u32) -> Result<(), Failed> {
    let page = &mut browser.open(&exchange_below_a_path(TOKENS)?, width)?;

    log_in(page, "ann")?;
    place(page, "sell", "ELM", "10.05", "sell 10 ELM: open, 0 traded")?;
    page.click("header form button")?;

    log_in(page, "ben")?;
    place(page, "buy", "ELM", "", "buy 10 ELM: filled, 10 traded at 10.05")?;
    page.until_text("#own tr", "at 10.05")?;
    place(page, "buy", "ELM", "", "cancelled (the book had no more shares")?;
    page.click("header form button")?;

    log_in(page, "ann")?;
    place(page, "buy", "OAK", "9,5", "buy 10 OAK: open, 0 traded")?;
    page.until_text("#own tr", "9.50")?;
    page.until_text("#own tr:nth-child(2)", "filled")?;
    page.until_text(
        "#account",
        "ann has 100,005.50 and 1,000 OAK free; open orders hold 95.00",
    )?;
    page.until("document.querySelectorAll('#bids td.number').length === 2")?;

    page.click("#own button")?;
    page.until_text("#own tr", "its trader asked for it")?;
    page.until("document.querySelectorAll('#bids td.number').length === 0")?;

    page.click("#symbols button:nth-child(2)")?;
    page.until_text("#trades", "10.05")?;
    page.until_text("#account", "ann has 100,100.50 and 990 ELM free")?;
    look(page)
}

/// The form sends only what the trader meant. Without tokens, a trader has just a name.
fn order_form(browser: &mut Browser, width: u32) -> Result<(), Failed> {
    let page = &mut browser.open(&exchange_below_a_path("")?, width)?;
    page.write("header input", "cleo")?;
    page.click("header form button")?;
    page.until_text("#account", "cleo has 100,000.00 and 1,000 OAK free")?;
    page.until("by('send').getBoundingClientRect().bottom + scrollY < 600")?;

    // Neither the side nor a market order is a default.
    page.click("#send:enabled")?;
    page.until_text("#sent", "Choose Buy or Sell")?;
    page.click("#order input[value=buy]")?;
    page.click("#send")?;
    page.until_text("#sent", "Write the price")?;

    for (price, total) in [
        ("10,50", "at most 105.00"),
        ("1,050", "Write the price"),
        ("1.050,5", "at most 10,505.00"),
        ("1e3", "Write the price"),
        ("1,050.00", "at most 10,500.00"),
        ("0", "Write the price"),
        ("20000", "from 0.01 to 10,485.76"),
        ("10485.76", "at most 104,857.60"),
        ("10.5", "at most 105.00"),
    ] {
        set(page, "price", price)?;
        page.until_text("#total", total)?;
    }

    // The event is cancelled if the key must not submit the form.
    let enter = "by('quantity').dispatchEvent(new KeyboardEvent('keydown', { key: 'Enter', bubbles: true, cancelable: true }))";
    assert_eq!(page.value(enter)?, true);
    set(page, "type", "market")?;
    assert_eq!(page.value(enter)?, false);
    set(page, "type", "limit")?;

    // A click without a connection is not sent later: the next order is the only one.
    stay_disconnected(page)?;
    page.value("socket.close(); by('order').requestSubmit()")?;
    page.until_text("#sent", "nothing was sent")?;
    reconnect(page)?;
    page.until("isConnected()")?;
    place(page, "sell", "OAK", "20", "sell 10 OAK: open")?;
    page.until("document.querySelectorAll('#own tr').length === 1")
}

/// Each role sees its own forms, and an operator pauses trading.
fn roles(browser: &mut Browser, width: u32) -> Result<(), Failed> {
    const FORMS: &str = "['order', 'operator'].filter(by).join()";
    let page = &mut browser.open(&exchange_below_a_path(TOKENS)?, width)?;

    for (name, forms) in [("eve", ""), ("ann", "order")] {
        log_in(page, name)?;
        assert_eq!(page.value(FORMS)?, forms);
        page.click("header form button")?;
    }

    log_in(page, "ops")?;
    place(page, "sell", "OAK", "20", "open")?;
    page.value("accountList.reload()")?;
    page.until_text("#accounts", "ops100,000.00")?;

    page.double_click("#pause", |page| {
        page.until_text("#pause:enabled", "Resume trading")
    })?;
    assert_eq!(page.value("isBusy(by('pause'))")?, false);
    page.until_text("#send:disabled", "Trading is paused")?;
    look(page)?;
    page.click("#pause")?;
    page.until_text("#send:enabled", "Sell 10 OAK at 20.00")
}

/// Opens the page of Cleo, on a service without tokens.
fn open_as_cleo(browser: &mut Browser, width: u32) -> Result<Page<'_>, Failed> {
    let url = format!("{}/?trader=cleo", exchange_below_a_path("")?);
    let mut page = browser.open(&url, width)?;
    page.until("!by('send').disabled")?;
    Ok(page)
}

/// Places an order for OAK through the API, as another program would.
fn post_order(page: &mut Page<'_>, trader: &str, order: &str) -> Result<(), Failed> {
    let options = format!("{{ json: {{ symbol: 'OAK', {order} }} }}");
    page.value(&format!(
        "requestJson('POST', 'orders?trader={trader}', {options})"
    ))?;
    Ok(())
}

/// Waits until the form is ready again, and asserts how many orders the service has of this page's trader.
fn assert_orders(page: &mut Page<'_>, count: u64) -> Result<(), Failed> {
    page.until("!by('send').disabled")?;
    let orders = page.value("load('orders?status=all').then(({ orders }) => orders.length)")?;
    assert_eq!(orders, count);
    Ok(())
}

/// A double click places one order, even if the response comes between its halves. Another click places another.
fn double_click(browser: &mut Browser, width: u32) -> Result<(), Failed> {
    let page = &mut open_as_cleo(browser, width)?;
    page.click("#order input[value=sell]")?;
    set(page, "price", "20")?;

    page.double_click("#send", |page| assert_orders(page, 1))?;
    assert_orders(page, 1)?;
    page.click("#send")?;
    assert_orders(page, 2)?;
    look(page)
}

/// An order whose response was lost is placed once when the trader tries again.
fn lost_response(browser: &mut Browser, width: u32) -> Result<(), Failed> {
    let page = &mut open_as_cleo(browser, width)?;
    page.click("#order input[value=sell]")?;
    set(page, "price", "20")?;

    stay_disconnected(page)?;
    page.value("socket.onmessage = ({ data }) => data.includes('orders') && socket.close()")?;
    page.click("#send")?;
    page.until_text("#sent", "The connection was lost")?;
    reconnect(page)?;
    page.until_text("#sent:not(.bad)", "sell 10 OAK: open")?;

    page.click("#send:enabled")?;
    page.until_text("#sent", "sell 10 OAK: open, 0 traded. It had arrived before")?;
    assert_orders(page, 1)
}

/// Keeps the page from opening another WebSocket until [`reconnect`].
fn stay_disconnected(page: &mut Page<'_>) -> Result<(), Failed> {
    page.value("window.realConnect = connect; connect = () => {}; 0")
        .map(drop)
}

fn reconnect(page: &mut Page<'_>) -> Result<(), Failed> {
    // The page schedules its own attempt when it learns of the end.
    page.until("socket.readyState === WebSocket.CLOSED")?;
    page.value("connect = realConnect; connect(); 0").map(drop)
}

/// A space after a name opens no second account, and a search needs no accents.
fn names_as_typed(browser: &mut Browser, width: u32) -> Result<(), Failed> {
    let page = &mut open_as_cleo(browser, width)?;
    for trader in ["ben", "Łukasz Strauß"] {
        post_order(page, trader, "side: 'sell', price: 2000, quantity: 10")?;
    }

    page.write("header input", "ben ")?;
    page.click("header form button")?;
    page.until_text("#account", "ben has 100,000.00 and 990 OAK free")?;
    place(page, "sell", "OAK", "20", "open")?;
    assert_orders(page, 2)?;
    assert_eq!(page.value("load('accounts').then(({ total }) => total)")?, 2);

    page.write("#accounts [name=q]", "strauss  lukasz")?;
    page.press("Enter")?;
    page.until("[...document.querySelectorAll('#accounts td:first-child')].map(cell => cell.textContent).join() === 'Łukasz Strauß'")?;
    look(page)
}

/// The status below the form shows what becomes of the order, and what the order does to the trader's others.
fn status_follows_the_order(browser: &mut Browser, width: u32) -> Result<(), Failed> {
    const STATUS: &str = "by('sent').textContent";
    let page = &mut open_as_cleo(browser, width)?;

    place(page, "sell", "OAK", "20", "sell 10 OAK: open, 0 traded")?;
    post_order(page, "ben", "side: 'buy', price: 2000, quantity: 4")?;
    page.until_text("#sent", "open, 4 traded at 20.00")?;
    post_order(page, "ben", "side: 'buy', price: 2000, quantity: 6")?;
    page.until_text("#sent", "filled, 10 traded at 20.00")?;

    place(page, "sell", "OAK", "21", "open, 0 traded")?;
    place(page, "buy", "OAK", "19", "buy 10 OAK: open")?;
    assert_eq!(page.value(STATUS)?, "buy 10 OAK: open, 0 traded");
    page.click("#own button")?;
    page.until_text("#sent", "buy 10 OAK: cancelled")?;

    let displaced =
        "It cancelled your own order to sell 10 OAK at 21.00, because you cannot trade with yourself.";
    place(page, "buy", "OAK", "22", displaced)?;
    place(page, "buy", "OAK", "23", "buy 10 OAK: open")?;
    page.until("openOrders.size === 2")?;
    assert_eq!(page.value(STATUS)?, "buy 10 OAK: open, 0 traded");
    place(page, "sell", "OAK", "20", "It cancelled 2 of your own orders")
}

fn errors_end_with_the_outage(browser: &mut Browser, width: u32) -> Result<(), Failed> {
    let page = &mut open_as_cleo(browser, width)?;
    place(page, "sell", "OAK", "20", "open")?;
    page.until("!by('send').disabled")?;

    stay_disconnected(page)?;
    page.value("socket.close(); by('order').requestSubmit()")?;
    page.click("#own button")?;
    page.until_text("#sent.bad", "nothing was sent")?;
    page.until_text("#orders > .bad", "nothing was sent")?;

    reconnect(page)?;
    page.until_text("#sent", "Connected again. The order has not arrived")?;
    assert_eq!(
        page.value("document.querySelectorAll('[role=status].bad').length")?,
        0
    );
    assert_orders(page, 1)
}

/// The connections stay open, but nothing arrives.
fn hanging_service(browser: &mut Browser, width: u32) -> Result<(), Failed> {
    let market = market_with(10_000_000)?;
    let mut proxy = None;
    serve(|address| {
        let started = proxy.insert(FaultProxy::start(address["http://".len()..].parse().unwrap()).unwrap());
        let public = PublicUrl::parse(&format!("http://{}", started.addr())).unwrap();
        let access = Access::new(public, "exchange-token");
        exchange::http::Service::start(market, None, access)
            .unwrap()
            .router()
    })?;
    let proxy = proxy.unwrap();

    let page = &mut browser.open(&format!("http://{}", proxy.addr()), width)?;
    page.until_text("#link.good", "live")?;
    proxy.delay(Direction::ToClient, Duration::from_hours(1));
    page.until_text("#link.bad", "the exchange does not answer")?;

    page.value("showStatus(by('operator'), 'The service does not answer.', 'bad')")?;
    proxy.heal();
    page.until_text("#link.good", "live")?;
    page.until("!document.querySelector('#operator > .bad')")?;
    look(page)
}

/// No figure of an account is cut off, and all accounts can be reached in both directions.
fn accounts_fit(browser: &mut Browser, width: u32) -> Result<(), Failed> {
    let market = market_with(100_000_000_000_000)?;
    let address = serve(|address| {
        let access = Access::new(PublicUrl::parse(address).unwrap(), "exchange-token");
        exchange::http::Service::start(market, None, access)
            .unwrap()
            .router()
    })?;
    let page = &mut browser.open(&address, width)?;
    page.until_text("#accounts .count", "No accounts yet.")?;

    page.value(
        "Promise.all(Array.from({ length: 51 }, (_, number) => requestJson('POST', `orders?trader=trader-${number}`,
            { json: { symbol: 'OAK', side: 'sell', price: 2000, quantity: 1 } }))).then(() => accountList.reload())",
    )?;
    page.until_text("#accounts tbody", "1,000,000,000,000.00")?;
    page.until_text("#accounts .count", "Showing 50 of 51.")?;
    let fits = "[...document.querySelectorAll('#accounts .scroll, #accounts td')].every(box => box.scrollWidth <= box.clientWidth)";
    assert_eq!(page.value(fits)?, true);

    page.click("#accounts .next")?;
    page.until_text("#accounts .count", "Showing 1 of 51.")?;
    page.click("#accounts .previous")?;
    page.until_text("#accounts .count", "Showing 50 of 51.")?;
    look(page)
}

/// Trades and new orders take neither the focus nor a click from the button Cancel.
fn cancel_while_trading(browser: &mut Browser, width: u32) -> Result<(), Failed> {
    const CANCEL: &str = "#own [data-key=first] button";
    let page = &mut open_as_cleo(browser, width)?;
    post_order(
        page,
        "cleo",
        "id: 'first', side: 'sell', price: 1000, quantity: 10",
    )?;
    page.until_text(CANCEL, "Cancel")?;

    page.value(&format!("document.querySelector({CANCEL:?}).focus()"))?;
    post_order(page, "ben", "side: 'buy', price: 1000, quantity: 1")?;
    page.until_text("#own", "1 of 10")?;
    assert_eq!(
        page.value(&format!("document.activeElement.matches({CANCEL:?})"))?,
        true
    );

    page.click_around(CANCEL, |page| {
        post_order(page, "ben", "side: 'buy', price: 1000, quantity: 1")?;
        post_order(
            page,
            "cleo",
            "id: 'second', side: 'sell', price: 2000, quantity: 5",
        )?;
        page.until("openOrders.has('second')")
    })?;
    page.until_text("#own [data-key=first]", "cancelled")?;
    page.until_text("#own [data-key=second]", "Cancel")?;
    look(page)
}

/// An open order is above the finished ones, and stays when it fills. Those that are not shown can be found.
fn old_order(browser: &mut Browser, width: u32) -> Result<(), Failed> {
    let page = &mut open_as_cleo(browser, width)?;
    for (id, price) in [("old", 1_000), ("dear", 2_000)] {
        post_order(
            page,
            "cleo",
            &format!("id: '{id}', side: 'sell', price: {price}, quantity: 1"),
        )?;
    }
    for number in 0..20 {
        post_order(
            page,
            "cleo",
            &format!("id: 'n{number}', side: 'sell', type: 'market', quantity: 1"),
        )?;
    }
    page.until_text("#own [data-key=n19]", "cancelled")?;
    page.until_text("#own [data-key=old]:nth-child(2)", "Cancel")?;
    page.until_text("#own-cut", "Showing 10 finished orders; there are more.")?;

    post_order(page, "ben", "side: 'buy', price: 1000, quantity: 1")?;
    page.until_text("#own [data-key=old]:nth-child(2)", "filled")?;

    // The other one fills while the page gets no messages.
    page.value("socket.onmessage = null")?;
    post_order(page, "ben", "side: 'buy', price: 2000, quantity: 1")?;
    page.value("socket.close()")?;
    page.until_text("#own [data-key=dear]:first-child", "filled")?;
    page.until_text("#own [data-key=old]:nth-child(2)", "filled")?;

    page.click("#history summary")?;
    page.until_text("#all-orders .count", "Showing 20; there are more.")?;
    page.click("#all-orders .next")?;
    page.until_text("#listed [data-key=old]", "filled")?;
    look(page)
}

/// A tab does not trade for anyone after another tab has logged out, and in as someone else.
fn logout_in_another_tab(browser: &mut Browser, width: u32) -> Result<(), Failed> {
    let url = exchange_below_a_path(TOKENS)? + "/";
    let page = &mut browser.open(&url, width)?;
    log_in(page, "ann")?;
    place(page, "sell", "OAK", "20", "open")?;

    // From here on, the console is not checked: the first tab may get a 401.
    let first_tab = page.open_tab(&url)?;
    page.click("header form button")?;
    enter_token(page, "ben")?;
    page.switch_to(first_tab)?;

    // The tab may be loading, or be at the login already. If it still has the filled-in form, that must not work.
    let _ = page.value("document.getElementById('order')?.requestSubmit()");
    page.until("location.pathname.endsWith('/login') || by('account').textContent.startsWith('ben has')")?;

    page.go(&url)?;
    assert_orders(page, 0)?;
    page.click("header form button")?;
    enter_token(page, "ann")?;
    assert_orders(page, 1)
}

/// A market without orders, whose traders begin with this much cash.
fn market_with(cash: u64) -> Result<exchange::Market, Failed> {
    let symbols = ["OAK", "ELM"].map(str::to_owned).to_vec();
    let setup = Setup {
        traders: 1,
        symbols,
        max_price: 1 << 20,
        cash,
        shares: 1_000,
    };

    Ok(exchange::Market::new(setup)?)
}

/// Serves an exchange without orders, and returns its URL.
fn exchange_below_a_path(tokens: &str) -> Result<String, Failed> {
    let market = market_with(10_000_000)?;
    let address = serve(|address| {
        let public = PublicUrl::parse(&format!("{address}/market")).unwrap();
        let mut access = Access::new(public, "exchange-token");
        if !tokens.is_empty() {
            access = access.tokens(Tokens::parse(tokens).unwrap());
        }

        let service = exchange::http::Service::start(market, None, access).unwrap();
        below("/market", service.router())
    })?;

    Ok(format!("{address}/market"))
}
