//! Tests the pages in a browser.

use exchange::{Action, Command, Exchange, Kind, Order, Quote, Setup, Side};
use service::{Access, PublicUrl, Tokens};
use testkit::{
    Browser, Failed, Page, SplitMix64, Trials,
    pages::{self, below, look, serve},
};

pub(crate) fn trials() -> Trials {
    pages::trials(&[("exchange", exchange), ("exchange_service", exchange_service)])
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
            exchange.apply(&command, |trade| trades.push(trade));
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

/// Two traders use the service below a path.
fn exchange_service(browser: &mut Browser, width: u32) -> Result<(), Failed> {
    const TOKENS: &str = "ann 6fd1c0a8f1e94d0b\nben 0e5d1f7c66aa4d3c";

    let address = exchange_below_a_path(TOKENS)?;
    let mut page = browser.open(&address, width)?;
    let log_in = |page: &mut Page<'_>, trader: usize| {
        page.until("location.pathname === '/market/login'")?;
        look(page)?;
        page.write("#token", TOKENS.split_whitespace().nth(2 * trader + 1).unwrap())?;
        page.click("form button")?;
        page.until("document.querySelector('#link')?.textContent === 'live'")?;
        page.until("document.querySelectorAll('#symbols button').length === 2")?;
        look(page)
    };

    let mut order = |trader: usize, side: &str, price: &str, symbol: u32| {
        log_in(&mut page, trader)?;
        page.click(&format!("#symbols button:nth-child({symbol})"))?;

        if !price.is_empty() {
            page.write("#price", price)?;
        }

        page.click(&format!("#order button[value={side}]"))?;
        page.until("document.querySelector('#sent').textContent.includes('traded')")?;
        look(&mut page)?;

        let said = page
            .value("document.querySelector('#sent').textContent")?
            .to_string();
        page.click(".trader form button")?;
        Ok::<_, Failed>(said)
    };

    assert_eq!(order(0, "sell", "10.05", 2)?, "\"sell 10 ELM: open, 0 traded\"");
    assert_eq!(order(1, "buy", "", 2)?, "\"buy 10 ELM: filled, 10 traded\"");
    assert_eq!(order(0, "buy", "9.5", 1)?, "\"buy 10 OAK: open, 0 traded\"");

    log_in(&mut page, 0)?;
    page.until("document.querySelector('#own tr').innerText.includes('9.50')")?;
    page.until("document.querySelector('#own tr:nth-child(2)').innerText.includes('filled')")?;
    page.until("document.querySelectorAll('#bids td.number').length === 2")?;
    page.click("#own button")?;
    page.until("document.querySelector('#own tr').innerText.includes('cancelled')")?;
    page.until("document.querySelectorAll('#bids td.number').length === 0")?;
    page.click("#symbols button:nth-child(2)")?;
    page.until("document.querySelector('#trades').innerText.includes('10.05')")?;
    page.until("document.querySelector('#account').textContent === 'ann has 100,100.50 and 990 ELM'")?;
    look(&mut page)?;

    // Without tokens, a trader has just a name.
    page.go(&exchange_below_a_path("")?)?;
    page.write(".trader input", "cleo")?;
    page.click(".trader form button")?;
    page.until("document.querySelector('#account')?.textContent === 'cleo has 100,000.00 and 1,000 OAK'")?;
    look(&mut page)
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
