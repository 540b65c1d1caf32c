//! Tests the pages in a browser.

use exchange::{Action, Command, Exchange, Kind, Order, Quote, Setup, Side};
use service::{Access, PublicUrl, Tokens};
use testkit::{
    Browser, Failed, Page, SplitMix64, Trials,
    pages::{self, below, look, serve},
};

pub(crate) fn trials() -> Trials {
    pages::trials(&[
        ("exchange", exchange),
        ("exchange_service", exchange_service),
        ("exchange_order_form", order_form),
        ("exchange_roles", roles),
    ])
}

fn exchange(browser: &mut Browser, width: u32) -> Result<(), Failed> {
    let symbols = ["OAK", "ELM", "ASH"].map(str::to_owned).to_vec();
    let setup = Setup {
        traders: 50,
        symbols,
        highest: 1 << 20,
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

/// Waits until the text of an element contains `text`.
fn until_text(page: &mut Page<'_>, selector: &str, text: &str) -> Result<(), Failed> {
    page.until(&format!(
        "document.querySelector({selector:?})?.textContent.includes({text:?})"
    ))
}

/// Replaces the value of a field.
fn set(page: &mut Page<'_>, id: &str, value: &str) -> Result<(), Failed> {
    page.value(&format!(
        "by({id:?}).value = {value:?}; by({id:?}).dispatchEvent(new Event('input', {{ bubbles: true }}))"
    ))?;
    Ok(())
}

fn log_in(page: &mut Page<'_>, name: &str) -> Result<(), Failed> {
    let line = TOKENS.lines().find(|line| line.starts_with(name)).unwrap();

    page.until("location.pathname === '/market/login'")?;
    look(page)?;
    page.write("#token", line.split(' ').nth(1).unwrap())?;
    page.click("form button")?;
    page.until("document.querySelectorAll('#symbols button').length === 2")?;
    look(page)
}

/// Places an order for 10 shares, at the market without a price, and waits for the report.
fn place(page: &mut Page<'_>, side: &str, symbol: &str, price: &str, report: &str) -> Result<(), Failed> {
    page.click(&format!("#order input[value={side}]"))?;
    set(page, "symbol", symbol)?;
    set(page, "type", if price.is_empty() { "market" } else { "limit" })?;
    set(page, "price", price)?;

    page.click("#send:enabled")?;
    until_text(page, "#sent", report)?;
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
    until_text(page, "#own tr", "at 10.05")?;
    place(page, "buy", "ELM", "", "cancelled (the book had no more shares")?;
    page.click("header form button")?;

    log_in(page, "ann")?;
    place(page, "buy", "OAK", "9,5", "buy 10 OAK: open, 0 traded")?;
    until_text(page, "#own tr", "9.50")?;
    until_text(page, "#own tr:nth-child(2)", "filled")?;
    until_text(
        page,
        "#account",
        "ann has 100,005.50 and 1,000 OAK free; open orders hold 95.00",
    )?;
    page.until("document.querySelectorAll('#bids td.number').length === 2")?;

    page.click("#own button")?;
    until_text(page, "#own tr", "its trader asked for it")?;
    page.until("document.querySelectorAll('#bids td.number').length === 0")?;

    page.click("#symbols button:nth-child(2)")?;
    until_text(page, "#trades", "10.05")?;
    until_text(page, "#account", "ann has 100,100.50 and 990 ELM free")?;
    look(page)
}

/// The form sends only what the trader meant. Without tokens, a trader has just a name.
fn order_form(browser: &mut Browser, width: u32) -> Result<(), Failed> {
    let page = &mut browser.open(&exchange_below_a_path("")?, width)?;
    page.write("header input", "cleo")?;
    page.click("header form button")?;
    until_text(page, "#account", "cleo has 100,000.00 and 1,000 OAK free")?;
    page.until("by('send').getBoundingClientRect().bottom + scrollY < 600")?;

    // Neither the side nor a market order is a default.
    page.click("#send:enabled")?;
    until_text(page, "#sent", "Choose Buy or Sell")?;
    page.click("#order input[value=buy]")?;
    page.click("#send")?;
    until_text(page, "#sent", "Write the price")?;

    for (price, total) in [
        ("10,50", "at most 105.00"),
        ("1,050", "Write the price"),
        ("1.050,5", "at most 10,505.00"),
        ("1e3", "Write the price"),
        ("1,050.00", "at most 10,500.00"),
        ("0", "Write the price"),
        ("10.5", "at most 105.00"),
    ] {
        set(page, "price", price)?;
        until_text(page, "#total", total)?;
    }

    // The event is cancelled if the key must not submit the form.
    let enter = "by('quantity').dispatchEvent(new KeyboardEvent('keydown', { key: 'Enter', bubbles: true, cancelable: true }))";
    assert_eq!(page.value(enter)?, true);
    set(page, "type", "market")?;
    assert_eq!(page.value(enter)?, false);
    set(page, "type", "limit")?;

    // A click without a connection is not sent later: the next order is the only one.
    page.value("socket.close(); by('order').requestSubmit()")?;
    until_text(page, "#sent", "nothing was sent")?;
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
    page.value("loadAccounts(); 0")?;
    until_text(page, "#accounts", "ops100,000.00")?;

    page.click("#pause:enabled")?;
    until_text(page, "#send:disabled", "Trading is paused")?;
    look(page)?;
    page.click("#pause")?;
    until_text(page, "#send:enabled", "Sell 10 OAK at 20.00")
}

/// Serves an exchange without orders, and returns its URL.
fn exchange_below_a_path(tokens: &str) -> Result<String, Failed> {
    let symbols = ["OAK", "ELM"].map(str::to_owned).to_vec();
    let setup = Setup {
        traders: 1,
        symbols,
        highest: 1 << 20,
        cash: 10_000_000,
        shares: 1_000,
    };

    let market = exchange::Market::new(setup)?;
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
