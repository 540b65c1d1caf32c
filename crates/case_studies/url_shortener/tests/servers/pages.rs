//! Tests the pages in a browser.

use std::fs;

use axum::{Router, response::Html, routing::get};
use serde_json::json;
use service::page::document;
use service::{Access, PublicUrl, Tokens};
use testkit::{
    Browser, Failed, Scratch, Trials,
    pages::{self, below, look, serve, settled},
};
use url_shortener::{
    Code, CreateRequest, Key, Memory, Numbering, Shortener,
    http::{COOKIE, Service},
};

pub(crate) fn trials() -> Trials {
    pages::trials(&[
        ("short_urls", short_urls),
        ("operator", operator),
        ("double_clicks", double_clicks),
        ("refused_forms", refused_forms),
        ("long_list", long_list),
    ])
}

fn short_urls(browser: &mut Browser, width: u32) -> Result<(), Failed> {
    let shortener = Shortener::builder(Memory::new(Numbering::Scattered(Key::random()))).build();
    let target = serve(|_| {
        Router::new().route(
            "/guide",
            get(async || Html(document("Guide", &maud::html! { h1 { "You are there" } }))),
        )
    })?;

    let base = serve(|base| {
        below(
            "/go",
            Service::new(shortener.clone(), access(&format!("{base}/go"))).router(),
        )
    })? + "/go/";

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

    page.click("#change summary")?;
    look(&mut page)?;
    page.write("#title", "How to find us")?;
    page.click("form[action='links/change'] button")?;
    page.until("document.querySelector('h2')?.textContent === 'How to find us'")?;
    page.click("#qr summary")?;
    page.until("document.querySelector('img').naturalWidth > 100")?;
    page.until("(window.png ??= Object.assign(new Image(), { src: 'api/links/our-guide/qr.png' })).naturalWidth > 500")?;
    look(&mut page)?;

    page.go(&format!("{base}our-guide"))?;
    page.until("document.body.innerText === 'You are there'")?;

    // A browser without a window counts as a bot.
    shortener.clicked(&Code::new("our-guide").unwrap(), None);
    settled(shortener.flush())?;

    page.go(&base)?;
    page.until("document.querySelector('table a[href^=stats]')?.textContent === '1 click'")?;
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
    page.click("#transfer summary")?;
    page.choose("#file", &file)?;
    page.click("button[value=check]")?;
    page.until("document.querySelector('#imported').textContent.startsWith('Checked only: 1 would be new')")?;
    page.click("button[value=import]")?;
    page.until("document.querySelector('#imported p').textContent === '1 new, 0 existed already'")?;
    page.until("document.querySelectorAll('table tr').length === 2")?;
    look(&mut page)?;
    page.go(&format!("{base}map+"))?;
    page.until("document.querySelector('h2')?.textContent === 'City map'")?;
    page.click("#remove summary")?;
    look(&mut page)?;
    page.click("form[action=remove] button")?;
    page.until("document.querySelectorAll('table tr').length === 1")?;
    look(&mut page)?;

    fs::write(&file, "url\nnowhere\nexample.com\nnothing\n")?;
    page.click("#transfer summary")?;
    page.choose("#file", &file)?;
    page.click("button[value=import]")?;

    // The browser writes the status 422 to the console.
    page.until("/wrong lines: 2.*Line 2: .*Line 4: /.test(document.querySelector('#imported').textContent)")?;
    page.click("[name=skip_invalid]")?;
    page.click("button[value=import]")?;
    page.until(
        "document.querySelector('#imported p').textContent === '1 new, 0 existed already; skipped lines: 2'",
    )
}

/// An operator logs in, returns to the list of all links, and gives those without an owner to one.
fn operator(browser: &mut Browser, width: u32) -> Result<(), Failed> {
    const TOKEN: &str = "0123456789abcdef";

    let shortener = Shortener::builder(Memory::new(Numbering::Scattered(Key::random()))).build();
    for owner in ["", "ben"] {
        let request = CreateRequest {
            owner,
            url: "https://example.com/",
            ..CreateRequest::default()
        };
        let _ = settled(shortener.create(request))?;
    }

    let owners = Tokens::parse(&format!("ann {TOKEN}"))?;
    let base = serve(|base| Service::new(shortener.clone(), access(base).tokens(owners)).router())?;

    let mut page = browser.open(&format!("{base}/?all=true"), width)?;
    page.write("[name=token]", TOKEN)?;
    page.click("form button")?;
    page.until("location.search === '?all=true' && document.body.innerText.includes('(no owner)')")?;

    page.click("#reassign summary")?;
    page.write("#to", "ann")?;
    look(&mut page)?;
    page.click("#reassign button")?;
    page.until("document.querySelector('table')?.innerText.includes('(ann)')")?;

    page.click("a[href$='owner=ben']")?;
    page.until("document.querySelector('.figures dd')?.textContent === '0'")?;
    look(&mut page)?;

    page.click("header a[href$='+']")?;
    page.click("#change summary")?;
    page.write("#title", "Checked")?;
    look(&mut page)?;
    page.click("#change button")?;
    page.until_text("h2", "Checked")?;
    page.until_text("#owner", "ben")?;
    page.click("#qr summary")?;
    page.until("document.querySelector('img').naturalWidth > 100")?;

    // The session ends while the page is open: the next request of its script leads to the login.
    let scratch = Scratch::new()?;
    let file = scratch.path().join("links.csv");
    fs::write(&file, "https://example.com/new\n")?;
    page.go(&format!("{base}/?q=example"))?;
    page.click("#transfer summary")?;
    page.choose("#file", &file)?;
    page.send_command("Network.deleteCookies", &json!({"name": COOKIE, "url": base}))?;
    page.click("button[value=import]")?;
    page.until(
        "location.pathname === '/login' && decodeURIComponent(location.search).endsWith('/?q=example')",
    )
}

fn double_clicks(browser: &mut Browser, width: u32) -> Result<(), Failed> {
    let (shortener, base) = open_service()?;
    let scratch = Scratch::new()?;
    let file = scratch.path().join("links.csv");
    let rows = (0..300).map(|number| format!("n{number},https://example.com/{number}"));
    fs::write(
        &file,
        format!("keyword,url\n{}", rows.collect::<Vec<_>>().join("\n")),
    )?;

    let mut page = browser.open(&base, width)?;
    page.click("#transfer summary")?;
    page.choose("#file", &file)?;
    page.double_click("button[value=import]", |page| {
        page.until_text("#list", "there are more")?;
        page.until("!document.querySelector('[aria-busy]')")
    })?;
    page.until("!document.querySelector('[aria-busy]')")?;
    page.until_text("#imported p", "300 new, 0 existed already")?;
    look(&mut page)?;

    // The first click would leave the page, so both are made before its response can arrive.
    page.write("#url", "example.org")?;
    page.click("#create summary")?;
    page.click("[name=unique]")?;
    page.value("for (const click of [1, 2]) document.querySelector('#create button').click()")?;
    page.until("location.pathname.endsWith('+')")?;
    assert_eq!(settled(shortener.list("", None, 500))?.len(), 301);
    Ok(())
}

fn refused_forms(browser: &mut Browser, width: u32) -> Result<(), Failed> {
    let (_, base) = open_service()?;
    let mut page = browser.open(&base, width)?;

    page.write("#url", "example.com")?;
    page.click("#create summary")?;
    page.write("#alias", &"a".repeat(39))?;
    page.write("#title", "Flyer")?;
    page.click("#create button")?;
    page.until_text("#create [role=status]", "1 to 31 letters")?;
    page.until("document.querySelector('#alias').value.length === 39")?;

    page.value("document.querySelector('#alias').value = ''")?;
    page.click("#create button")?;
    page.until_text("section h2", "Flyer")?;

    page.go(&base)?;
    page.write("#url", "example.com")?;
    page.click("#create summary")?;
    page.write("#title", "Poster")?;
    page.click("#create button")?;
    page.until_text("#existed", "You had this link already")?;
    page.until_text("h2", "Flyer")?;

    page.click("#change summary")?;
    page.value("document.querySelector('#url').value = 'nowhere'")?;
    page.write("#title", " in May")?;
    page.click("#change button")?;
    page.until("document.querySelector('#change [role=status].bad')?.textContent.length > 0")?;
    page.until("document.querySelector('#title').value === 'Flyer in May'")?;

    page.clear_console()?;
    look(&mut page)
}

fn long_list(browser: &mut Browser, width: u32) -> Result<(), Failed> {
    let (shortener, base) = open_service()?;
    for number in 0..21 {
        let alias = format!("n{number}");
        let request = CreateRequest {
            url: "https://example.com/",
            alias: Some(&alias),
            ..CreateRequest::default()
        };
        let _ = settled(shortener.create(request))?;
    }

    let mut page = browser.open(&base, width)?;
    page.until_text("#links .count", "Showing 20; there are more.")?;
    look(&mut page)?;
    page.click("#links .next")?;
    page.until("document.querySelectorAll('#links tr').length === 1")?;
    page.until_text("#links tr", "/n0")?;

    page.write("#links input[name=q]", &format!("{base}/n7"))?;
    page.click("#links form button")?;
    page.until_text("#links tr", "/n7")?;
    look(&mut page)
}

/// Serves a new shortener without tokens, and returns it with its URL.
fn open_service() -> Result<(Shortener, String), Failed> {
    let shortener = Shortener::builder(Memory::new(Numbering::Scattered(Key::random()))).build();
    let base = serve(|base| Service::new(shortener.clone(), access(base)).router())?;
    Ok((shortener, base))
}

/// Lets everyone use a service at `public_url`.
fn access(public_url: &str) -> Access {
    Access::new(PublicUrl::parse(public_url).unwrap(), COOKIE).open_to_everyone()
}
