//! Tests the pages in a browser, on a wide and on a narrow screen.

use std::{fs, net::SocketAddr, sync::Arc, time::Duration};

use axum::{Router, extract::Request, response::Html, routing::get};
use case_studies::{
    exchange::{self, Action, Command, Exchange, Kind, Order, Quote, Setup, Side},
    leaderboard::{self, Board, Leaderboard, Score},
    page::document,
    service::{Access, PublicUrl, Tokens},
    url_shortener::{Code, Key, Memory, Numbering, Shortener, http::Service},
};
use clock::{ManualClock, Time};
use testkit::{Browser, Failed, Page, Scratch, SplitMix64};
use tokio::{net::TcpListener, runtime::Handle, task::block_in_place};
use tower_service::Service as _;

use crate::boards::SHAPE;

pub(crate) fn run(page: &str, browser: &str) -> Result<(), Failed> {
    Browser::with(browser, |browser| {
        [1_280, 380].into_iter().try_for_each(|width| match page {
            "short_urls" => short_urls(browser, width),
            "leaderboard" => leaderboard(browser, width),
            "named_boards" => named_boards(browser, width),
            "exchange_service" => exchange_service(browser, width),
            "notifications" => crate::boards::notifications::run(browser, width),
            _ => exchange(browser, width),
        })
    })
}

/// Serves the router that `make` returns for the address.
pub(crate) fn serve(make: impl FnOnce(&str) -> Router) -> Result<String, Failed> {
    let listener = std::net::TcpListener::bind("127.0.0.1:0")?;
    listener.set_nonblocking(true)?;
    let address = format!("http://{}", listener.local_addr()?);
    let app = make(&address).into_make_service_with_connect_info::<SocketAddr>();
    let listener = TcpListener::from_std(listener)?;
    tokio::spawn(async move { axum::serve(listener, app).await });
    Ok(address)
}

/// Serves a router below a path, as a proxy does.
fn below(path: &'static str, router: Router) -> Router {
    Router::new().fallback(async move |mut request: Request| {
        let uri = request.uri().to_string();
        let own = uri.strip_prefix(path).unwrap_or(&uri);
        let slash = if own.starts_with('/') { "" } else { "/" };
        *request.uri_mut() = format!("{slash}{own}").parse().unwrap();
        router.clone().call(request).await
    })
}

/// Waits for a future. The browser is driven by blocking calls.
fn settled<T>(future: impl Future<Output = T>) -> T {
    block_in_place(|| Handle::current().block_on(future))
}

/// Checks what holds for every page at any time.
pub(crate) fn look(page: &mut Page<'_>) -> Result<(), Failed> {
    page.until("document.readyState === 'complete'")?;
    // The `hidden` attribute must win over every style.
    let shown = page.value(
        "[...document.body.querySelectorAll('*')].filter(element => {
            const was = element.hasAttribute('hidden');
            element.toggleAttribute('hidden', true);
            const { display } = getComputedStyle(element);
            element.toggleAttribute('hidden', was);
            return display !== 'none';
        }).map(element => element.outerHTML)",
    )?;
    assert_eq!(shown.as_array().map(Vec::len), Some(0), "shown though hidden: {shown}");
    page.check()
}

fn short_urls(browser: &mut Browser, width: u32) -> Result<(), Failed> {
    let shortener = Shortener::builder(Memory::new(Numbering::Scattered(Key::random()))).build();
    let target = serve(|_| {
        Router::new().route("/guide", get(async || Html(document("Guide", "<h1>You are there</h1>"))))
    })?;
    let base =
        serve(|base| below_go(Service::new(shortener.clone(), &format!("{base}/go")).unwrap().router()))?
            + "/go/";

    let mut page = browser.open(&base, width)?;
    look(&mut page)?;
    page.write("#url", &format!("{target}/guide"))?;
    page.click("summary")?;
    page.write("#alias", "our-guide")?;
    page.click("form button")?;
    page.until("location.pathname === '/go/our-guide+'")?;
    page.until("document.body.innerText.includes('/guide')")?;
    look(&mut page)?;
    page.click("button[data-copy]")?;
    page.until("document.querySelector('button[data-copy]').textContent === 'Copied'")?;

    page.click("details summary")?;
    look(&mut page)?;
    page.write("#title", "How to find us")?;
    page.click("form[action='links/change'] button")?;
    page.until("document.querySelector('h2')?.textContent === 'How to find us'")?;
    page.click("details:nth-of-type(2) summary")?;
    page.until("document.querySelector('img').naturalWidth > 100")?;
    page.until("(window.png ??= Object.assign(new Image(), { src: 'api/links/our-guide/qr.png' })).naturalWidth > 500")?;
    look(&mut page)?;

    page.go(&format!("{base}our-guide"))?;
    page.until("document.body.innerText === 'You are there'")?;
    // A browser without a window counts as a bot.
    shortener.clicked(&Code::new("our-guide").unwrap(), None);
    settled(shortener.flush())?;

    page.go(&base)?;
    page.until("document.body.innerText.includes('Newest links')")?;
    look(&mut page)?;
    page.write("[name=q]", "FIND US")?;
    page.click("[role=search] button")?;
    page.until("document.querySelectorAll('table tr').length === 1 && location.search === '?q=FIND+US'")?;
    look(&mut page)?;
    page.click("a[href='stats/our-guide']")?;
    page.until("document.querySelector('.figures dd')?.textContent === '1'")?;
    page.until("document.querySelector('.figures div:last-child dd').textContent === '1'")?;
    look(&mut page)?;

    let scratch = Scratch::new()?;
    let file = scratch.path().join("links.csv");
    fs::write(&file, "keyword,url,title\nmap,https://example.com/map,City map\n")?;
    page.go(&base)?;
    page.click("details:last-of-type summary")?;
    page.choose("#file", &file)?;
    page.until("document.querySelector('#imported').textContent === '1 new, 0 existed already'")?;
    look(&mut page)?;
    page.go(&format!("{base}map+"))?;
    page.until("document.querySelector('h2')?.textContent === 'City map'")?;
    page.click("details:last-of-type summary")?;
    look(&mut page)?;
    page.click("form[action=remove] button")?;
    page.until("document.querySelectorAll('table tr').length === 1")?;
    look(&mut page)?;

    fs::write(&file, "url\nnowhere\n")?;
    page.click("details:last-of-type summary")?;
    page.choose("#file", &file)?;
    // The browser writes the status 422 to the console.
    page.until("document.querySelector('#imported').textContent.startsWith('line 2: ')")
}

/// Removes the path `/go` from requests, as a proxy does.
fn below_go(routes: Router) -> Router {
    Router::new().fallback(async move |mut request: Request| {
        let path = request.uri().path_and_query().unwrap().as_str();
        *request.uri_mut() = path.strip_prefix("/go").unwrap().parse().unwrap();
        routes.clone().call(request).await
    })
}

fn leaderboard(browser: &mut Browser, width: u32) -> Result<(), Failed> {
    let board = Arc::new(Leaderboard::new(SHAPE)?);
    let page = leaderboard::page::Page::new(|participant| format!("Player {participant}"));
    let address = serve(|_| page.router(Arc::clone(&board)))?;
    let report = |participant, points| {
        settled(async {
            board.report(&[Score { points, participant }]).await?;
            Board::leaders(&*board).await
        })
    };
    let mut leaders = Vec::new();
    for participant in 1..=25 {
        leaders = report(participant, 1_000 * participant)?;
    }
    page.show(leaders, &[("Updates", "25".to_owned())])?;

    let mut shown = browser.open(&address, width)?;
    shown.until("document.querySelector('#link').textContent === 'live'")?;
    shown.until("document.querySelectorAll('#board li').length === 20")?;
    look(&mut shown)?;
    page.show(report(7, 99_000)?, &[("Updates", "26".to_owned())])?;
    shown.until("document.querySelector('#board li').innerText.includes('Player 7')")?;
    shown.until("document.querySelector('#board li').innerText.includes('99,000')")?;
    shown.write("#number", "25")?;
    shown.click("#find button")?;
    shown.until("document.querySelector('#found').textContent === 'Player 25: place 2, 25,000 points'")?;
    look(&mut shown)
}

/// Uses the service as behind a proxy, which adds a path to all URLs.
fn named_boards(browser: &mut Browser, width: u32) -> Result<(), Failed> {
    let boards = settled(leaderboard::open(&settled(backends::Backend::open("memory:"))?, "boards"))?;
    let clock = ManualClock::at(Time::from_nanos(1_800_000_000_000_000_000));
    let address = serve(|address| {
        let public = PublicUrl::parse(&format!("{address}/play")).unwrap();
        let service = leaderboard::http::Service::new(boards, Access::new(public, "boards-token"));
        below("/play", service.clock(clock.clone()).router())
    })?;
    let mut page = browser.open(&format!("{address}/play"), width)?;
    look(&mut page)?;
    page.write("#name", "summer")?;
    page.write("#title", "Summer <Cup>")?;
    page.value("document.querySelector('#length').value = '604800'")?;
    page.click("form button")?;
    page.until("location.pathname === '/play/boards/summer'")?;
    page.until("document.querySelector('#link').textContent === 'live'")?;
    page.until("document.body.innerText.includes('No points yet')")?;
    look(&mut page)?;
    let report = |id: &str, count: u32| {
        format!(
            "fetch('boards/summer/points', {{method: 'POST', headers: {{'content-type': 'text/csv'}}, \
             body: Array.from({{length: {count}}}, (_, number) => `{id}${{number}},${{20000 + number}}`).join('\\n')}}).then(() => 1)"
        )
    };
    // Points that another client reports appear by themselves.
    page.value(&report("first-", 1))?;
    page.until("document.querySelector('#rows').innerText.includes('first-0')")?;
    page.until("!document.body.innerText.includes('No points yet')")?;
    page.write("#id", "ann")?;
    page.write("#points", "12345")?;
    page.write("#shown", "Ann <b>")?;
    page.click("form[method=post] button")?;
    page.until("document.querySelector('#rows')?.innerText.includes('Ann <b>')")?;
    page.until("document.querySelector('#link').textContent === 'live'")?;
    page.value(&report("player-", 120))?;
    page.until("document.querySelector('#rows tr').innerText.includes('player-119')")?;
    page.until("document.querySelector('#participants').textContent === '122'")?;
    look(&mut page)?;
    page.write("#participant", "ann")?;
    page.click("form:not([method]) button")?;
    page.until("document.querySelector('#rows strong')?.textContent === 'Ann <b>'")?;
    page.until("document.querySelectorAll('#rows tr').length === 6")?;
    look(&mut page)?;

    // The season ends while the page is open.
    page.go(&format!("{address}/play/boards/summer"))?;
    page.until("document.querySelector('#link').textContent === 'live'")?;
    clock.advance(Duration::from_secs(7 * 86_400));
    page.until("document.querySelector('#rows')?.dataset.season === '2'")?;
    page.until("document.body.innerText.includes('No points yet')")?;
    look(&mut page)?;
    page.click("a[href='boards/summer?season=1']")?;
    page.until("document.body.innerText.includes('Final table of season 1')")?;
    page.until("document.querySelector('#rows tr')?.innerText.includes('player-119')")?;
    look(&mut page)?;
    page.click("header a")?;
    page.until("location.pathname === '/play/' && document.body.innerText.includes('Summer <Cup>')")?;
    look(&mut page)
}

fn exchange(browser: &mut Browser, width: u32) -> Result<(), Failed> {
    let symbols = ["OAK", "ELM", "ASH"].map(str::to_owned).to_vec();
    let setup = Setup { traders: 50, symbols, highest: 1 << 20, cash: 10_000_000_000, shares: 100_000 };
    let mut exchange = Exchange::new(setup)?;
    let mut random = SplitMix64(5);
    let page = exchange::page::Page::new();
    let address = serve(|_| page.router())?;
    let mut quotes = [0, 1, 2].map(|symbol| Quote { symbol, ..Quote::default() });
    let mut trade = |number| {
        let mut trades = Vec::new();
        for trader in 0..50 {
            let symbol = random.below(3) as u32;
            let price = 10_000 + 100 * symbol + random.below(60) as u32;
            let side = random.of(&[Side::Buy, Side::Sell]);
            let order = Order { side, kind: Kind::Limit, price, quantity: 1 + random.below(100) as u32 };
            let command = Command { trader, number, symbol, action: Action::Place(order) };
            exchange.apply(&command, |trade| trades.push(trade));
        }
        for trade in &trades {
            let quote = &mut quotes[trade.symbol as usize];
            quote.last = trade.price;
            quote.volume += u64::from(trade.quantity);
        }
        page.show(&exchange, quotes.into_iter(), &trades, &[("Orders", (50 * number).to_string())])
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
        let said = page.value("document.querySelector('#sent').textContent")?.to_string();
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
    let setup = Setup { traders: 1, symbols, highest: 1 << 20, cash: 10_000_000, shares: 1_000 };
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
