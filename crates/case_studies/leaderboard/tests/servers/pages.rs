//! Tests the pages in a browser.

use std::{net::ToSocketAddrs, sync::Arc, time::Duration};

use clock::{ManualClock, Time};
use leaderboard::{Board, Leaderboard, Score};
use service::{Access, PublicUrl, Tokens};
use testkit::{
    Backend, Browser, Direction, Failed, FaultProxy, Page, Setup, Suite, Trials,
    pages::{self, below, look, serve, settled},
    unique,
};

use crate::{LIMITS, named};

pub(crate) fn trials() -> Trials {
    pages::trials(&[
        ("leaderboard", leaderboard),
        ("named_boards", named_boards),
        ("public_race", public_race),
        ("wrong_columns", wrong_columns),
        ("forms_act_once", forms_act_once),
        ("changes_of_an_open_board", changes_of_an_open_board),
        ("ids_as_typed", ids_as_typed),
        ("pages_of_a_board", pages_of_a_board),
    ])
}

pub(crate) fn trials_on_redis() -> Trials {
    let setup = if cfg!(feature = "redis") {
        Setup::asynchronous(async |(): &(), program| Browser::with(program, board_on_redis))
            .also_needs(Backend::Redis)
    } else {
        Setup::not_compiled("redis")
    };
    Suite::new(vec![()], |()| "board_on_redis")
        .on(Backend::Chromium, setup)
        .deadline(Duration::from_mins(3))
        .into()
}

fn leaderboard(browser: &mut Browser, width: u32) -> Result<(), Failed> {
    let board = Arc::new(Leaderboard::new(LIMITS)?);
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
    let boards = settled(leaderboard::open(
        &settled(backends::Backend::open("memory:"))?,
        "boards",
    ))?;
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
    page.click("#report button")?;
    page.until("document.querySelector('#rows')?.innerText.includes('Ann <b>')")?;
    page.until("document.querySelector('#link').textContent === 'live'")?;
    page.value(&report("player-", 120))?;
    page.until("document.querySelector('#rows tr').innerText.includes('player-119')")?;
    page.until("document.querySelector('#participants').textContent === '122'")?;
    look(&mut page)?;
    page.write("#leaders [name=q]", "ann")?;
    page.click("#leaders form button")?;
    page.until("document.querySelector('#rows strong')?.textContent === 'Ann <b>'")?;
    page.until("document.querySelectorAll('#rows tr').length === 6")?;
    look(&mut page)?;

    // The season ends while the page is open.
    page.go(&format!("{address}/play/boards/summer"))?;
    page.until("document.querySelector('#link').textContent === 'live'")?;
    clock.advance(Duration::from_hours(7 * 24));
    page.until("document.querySelector('#season').textContent === '2'")?;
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

/// The warning about a table's columns comes and goes while the page is open.
fn wrong_columns(browser: &mut Browser, width: u32) -> Result<(), Failed> {
    const HAS_WARNING: &str =
        "document.querySelector('#warning')?.innerText.includes('?columns=id:3,points:2')";

    let address = serve(|address| {
        let access = Access::new(PublicUrl::parse(address).unwrap(), "boards-token");
        leaderboard::http::Service::new(Arc::new(leaderboard::MemoryStore::default()), access).router()
    })?;
    let upload = |query: &str| {
        format!(
            "fetch('boards/game/points{query}', {{method: 'POST', headers: {{'content-type': 'text/csv'}}, \
             body: '2026-03-01,3000,<b>Ann</b>'}}).then(() => 1)"
        )
    };

    let mut page = browser.open(&address, width)?;
    page.value("fetch('boards/game', {method: 'PUT'}).then(() => 1)")?;
    page.go(&format!("{address}/boards/game"))?;
    page.until("document.querySelector('#link').textContent === 'live'")?;
    assert_eq!(page.value(HAS_WARNING)?, false);

    page.value(&upload(""))?;
    page.until(HAS_WARNING)?;
    page.until("document.querySelector('#rows').innerText.includes('<b>Ann</b>')")?;
    look(&mut page)?;

    page.value("fetch('boards/game/participants/2026-03-01', {method: 'DELETE'}).then(() => 1)")?;
    page.value(&upload("?columns=id:3,points:2"))?;
    page.until("document.querySelector('#warning').innerText === ''")?;
    page.until("document.querySelector('#rows').innerText.includes('<b>Ann</b>')")?;
    look(&mut page)
}

/// A board with options that everyone may read, and only the owner of a token may change.
fn public_race(browser: &mut Browser, width: u32) -> Result<(), Failed> {
    const TOKEN: &str = "0123456789abcdef";
    const POINTS_ARE_VISIBLE: &str = "[...document.querySelectorAll('.scroll:has(table)')].every(box => box.scrollWidth <= box.clientWidth)";

    let address = serve(|address| {
        let tokens = Tokens::parse(&format!("ann {TOKEN}")).unwrap();
        let access = Access::new(PublicUrl::parse(address).unwrap(), "boards-token").tokens(tokens);
        let boards = Arc::new(leaderboard::MemoryStore::default());
        leaderboard::http::Service::new(boards, access.public_reading()).router()
    })?;

    let mut page = browser.open(&address, width)?;
    page.until("document.querySelector('a.session') && !document.querySelector('form')")?;
    page.click("a.session")?;
    page.until("!!document.querySelector('[type=password]')")?;
    page.write("[type=password]", TOKEN)?;
    page.click("form button")?;

    page.until("!!document.querySelector('#create') && document.readyState === 'complete'")?;
    page.write("#name", "race")?;
    page.value(
        "Object.entries({scoring: 'lowest', decimals: 2, ties: 'earlier', length: 'month', time_zone: 'Asia/Tokyo'})
            .forEach(([id, value]) => document.getElementById(id).value = value) ?? 1",
    )?;
    page.click("#create button")?;
    page.until("document.querySelector('#link')?.textContent === 'live' && document.body.innerText.includes('00:00 JST')")?;

    page.write("#id", "long")?;
    page.write("#points", "1234.5")?;
    page.write("#shown", &"W".repeat(100))?;
    page.click("#report button")?;
    page.until("document.querySelector('#rows')?.innerText.includes('1,234.50')")?;
    assert_eq!(page.value(POINTS_ARE_VISIBLE)?, true);
    look(&mut page)?;

    // The session ends while the form is open: the login leads back to the board.
    let cookie = serde_json::json!({"name": "boards-token", "url": address});
    page.send_command("Network.deleteCookies", &cookie)?;
    page.write("#id", "late")?;
    page.write("#points", "1")?;
    page.click("#report button")?;
    page.until("location.pathname === '/login' && !!document.querySelector('[type=password]')")?;
    page.write("[type=password]", TOKEN)?;
    page.click("form button")?;
    page.until("location.pathname === '/boards/race' && !!document.querySelector('#leaders')")?;

    page.write("#leaders [name=q]", "www")?;
    page.click("#leaders form button")?;
    page.until("document.querySelector('#rows strong')?.textContent.length === 100")?;
    look(&mut page)
}

/// Opens the live page of the board `game`, whose points add up.
fn open_game<'a>(browser: &'a mut Browser, width: u32) -> Result<Page<'a>, Failed> {
    let address = serve(|address| {
        let access = Access::new(PublicUrl::parse(address).unwrap(), "boards-token");
        leaderboard::http::Service::new(Arc::new(leaderboard::MemoryStore::default()), access).router()
    })?;

    let mut page = browser.open(&address, width)?;
    page.value(r#"fetch('boards/game', {method: 'PUT', body: '{"scoring": "sum"}'}).then(() => 1)"#)?;
    page.go(&format!("{address}/boards/game"))?;
    page.until_text("#link", "live")?;
    Ok(page)
}

fn forms_act_once(browser: &mut Browser, width: u32) -> Result<(), Failed> {
    let mut page = open_game(browser, width)?;

    // Two submissions that both come before the first response.
    page.write("#id", "ann")?;
    page.write("#points", "100")?;
    page.value("[1, 2].map(() => document.querySelector('#report').requestSubmit()).length")?;
    page.until("document.querySelector('#id')?.value === '' && document.readyState === 'complete'")?;
    let points =
        "fetch('boards/game').then(response => response.json()).then(body => body.leaders[0].points)";
    assert_eq!(page.value(points)?, 100);

    page.click("#end [type=checkbox]")?;
    page.click("#end button")?;
    page.until_text("#season", "2")?;
    page.until("document.readyState === 'complete' && !document.querySelector('[aria-busy]')")?;

    // A refused form keeps its input.
    page.click("header a")?;
    page.until("!!document.querySelector('#create') && document.readyState === 'complete'")?;
    page.write("#name", "game")?;
    page.write("#title", "Second")?;
    page.click("#create button")?;
    page.until_text("#create [role=status]", "There is a board game already")?;
    assert_eq!(page.value("document.querySelector('#title').value")?, "Second");
    Ok(())
}

fn changes_of_an_open_board(browser: &mut Browser, width: u32) -> Result<(), Failed> {
    let mut page = open_game(browser, width)?;
    page.write("#id", "half typed")?;

    let change = r#"{"title": "Cup", "season_ends": "2100-01-31T12:00:00Z"}"#;
    page.value(&format!(
        "fetch('boards/game', {{method: 'PATCH', body: '{change}'}}).then(() => 1)"
    ))?;
    page.until_text("h1", "Cup")?;
    page.until_text("#ends", "31 Jan 2100")?;

    page.value("fetch('boards/game/seasons/1/end', {method: 'POST'}).then(() => 1)")?;
    page.until_text("#earlier", "Final table of season 1")?;
    assert_eq!(page.value("document.querySelector('#id').value")?, "half typed");
    look(&mut page)?;

    page.value("fetch('boards/game', {method: 'DELETE'}).then(() => 1)")?;
    page.until_text("#removed", "This board has been removed")?;
    Ok(())
}

/// Reports points with the form of the page.
fn submit_points(page: &mut Page<'_>, id: &str, points: &str) -> Result<(), Failed> {
    page.until("document.readyState === 'complete' && !document.querySelector('[aria-busy]')")?;
    page.value("document.querySelector('#report').reset()")?;
    page.write("#id", id)?;
    page.write("#points", points)?;
    page.click("#report button")
}

/// Reports the points that a JavaScript expression gives, as another program would.
fn post_points(page: &mut Page<'_>, points: &str) -> Result<(), Failed> {
    page.value(&format!(
        "requestJson('POST', 'boards/game/points', {{ json: {points} }})"
    ))
    .map(drop)
}

/// Neither a space after an id nor a name in its place makes a second participant, and a report is confirmed.
fn ids_as_typed(browser: &mut Browser, width: u32) -> Result<(), Failed> {
    let page = &mut open_game(browser, width)?;
    post_points(
        page,
        "[{ id: 'u42', points: 1, name: 'Ann' }, { id: 'u42 ', points: 1 }]",
    )?;
    page.until_text("#rows", "Ann (u42)2")?;

    submit_points(page, "Ann", "10")?;
    page.until_text("#report .bad", "Ann has the id \"u42\"")?;
    assert_eq!(
        page.value("document.querySelector('#notice')?.textContent ?? ''")?,
        ""
    );
    page.clear_console()?;

    submit_points(page, "u42 ", "10")?;
    page.until_text("#notice", "Reported 10 points for u42")?;
    assert!(page.is_in_window("#notice")?);
    page.until_text("#rows", "Ann (u42)12")?;
    page.until_text("#participants", "1")?;

    post_points(page, "{ id: 'u7', points: 1, name: 'Łukasz Strauß' }")?;
    page.write("#leaders [name=q]", "strauss  lukasz u7")?;
    page.press("Enter")?;
    page.until_text("#rows strong", "Łukasz Strauß")?;
    look(page)
}

/// Lists lead back as well as forward, and an empty one says why it is.
fn pages_of_a_board(browser: &mut Browser, width: u32) -> Result<(), Failed> {
    fn turn(page: &mut Page<'_>, link: &str, first_id: &str) -> Result<(), Failed> {
        page.until("document.readyState === 'complete'")?;
        page.click(&format!("#leaders .{link}"))?;
        page.until(&format!(
            "document.querySelector('#rows tr')?.dataset.key === '{first_id}'"
        ))
    }

    let page = &mut open_game(browser, width)?;
    page.until_text("#leaders .count", "No points yet.")?;
    post_points(
        page,
        "Array.from({ length: 220 }, (_, n) => ({ id: `${n % 2 ? 'odd' : 'even'}-${n}`, points: -n }))",
    )?;
    page.until_text("#leaders .count", "Showing 50 of 220.")?;

    for (link, first_id) in [("next", "even-50"), ("next", "even-100"), ("previous", "even-50")] {
        turn(page, link, first_id)?;
    }

    // The pages of a search are not 50 places apart.
    page.write("#leaders [name=q]", "odd")?;
    page.press("Enter")?;
    page.until_text("#table h2", "Found")?;
    for (link, first_id) in [
        ("next", "odd-101"),
        ("next", "odd-201"),
        ("previous", "odd-101"),
        ("previous", "odd-1"),
    ] {
        turn(page, link, first_id)?;
    }
    look(page)?;

    page.value("requestJson('POST', 'boards/game/seasons/1/end').then(() => requestJson('DELETE', 'boards/game/seasons/1'))")?;
    let board = page.value("document.baseURI + 'boards/game'")?;
    for (query, text) in [
        ("season=1", "its table has been removed"),
        ("participant=odd-1", "odd-1 has no points."),
        ("q=odd", "Nothing found."),
    ] {
        page.go(&format!("{}?{query}", board.as_str().unwrap()))?;
        page.until_text("#leaders .count", text)?;
    }
    look(page)
}

/// A board on Redis is created and gets points. Its page stops saying "live" while Redis hangs.
fn board_on_redis(browser: &mut Browser) -> Result<(), Failed> {
    let url = Backend::Redis.locate()?;
    let server = url
        .split(['/', '@'])
        .find_map(|part| part.to_socket_addrs().ok()?.next());
    let server = server.ok_or("the URL of Redis has no port")?;
    let proxy = FaultProxy::start(server)?;

    let backend = settled(backends::Backend::open(&format!("redis://{}", proxy.addr())))?;
    let name = unique("boards");
    let boards = settled(leaderboard::open(&backend, &name))?;
    let address = serve(|address| {
        let access = Access::new(PublicUrl::parse(address).unwrap(), "boards-token");
        leaderboard::http::Service::new(boards, access).router()
    })?;

    let page = &mut browser.open(&address, 1_280)?;
    page.write("#name", "game")?;
    page.click("#create button")?;
    page.until_text("#leaders .count", "No points yet.")?;
    look(page)?;

    post_points(page, "{ id: 'u42', points: 1, name: 'Änne' }")?;
    submit_points(page, "anne", "10")?;
    page.until_text("#report .bad", "Änne has the id \"u42\"")?;
    page.clear_console()?;
    submit_points(page, " u42", "10")?;
    page.until_text("#notice", "Reported 10 points")?;
    page.until_text("#rows", "Änne (u42)10")?;
    page.until_text("#link.good", "live")?;

    proxy.delay(Direction::ToClient, Duration::from_hours(1));
    page.until_text("#link.bad", "the service does not answer")?;
    // The board has not changed, so only the empty changes show that it is back.
    proxy.heal();
    page.until_text("#link.good", "live")?;
    look(page)?;

    Ok(settled(named::delete(&backend, &name))?)
}
