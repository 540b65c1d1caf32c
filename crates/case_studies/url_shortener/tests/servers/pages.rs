//! Tests the pages in a browser.

use std::fs;

use axum::{Router, response::Html, routing::get};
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
    pages::trials(&[("short_urls", short_urls), ("operator", operator)])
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
    page.click("body > details summary")?;
    page.choose("#file", &file)?;
    page.click("button[value=check]")?;
    page.until("document.querySelector('#imported').textContent.startsWith('Checked only: 1 would be new')")?;
    page.click("button[value=import]")?;
    page.until("document.querySelector('#imported p').textContent === '1 new, 0 existed already'")?;
    page.until("document.querySelectorAll('table tr').length === 2")?;
    look(&mut page)?;
    page.go(&format!("{base}map+"))?;
    page.until("document.querySelector('h2')?.textContent === 'City map'")?;
    page.click("details:last-of-type summary")?;
    look(&mut page)?;
    page.click("form[action=remove] button")?;
    page.until("document.querySelectorAll('table tr').length === 1")?;
    look(&mut page)?;

    fs::write(&file, "url\nnowhere\nexample.com\nnothing\n")?;
    page.click("body > details summary")?;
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

    // The session ends while the page is open: the next request of its script leads to the login.
    let scratch = Scratch::new()?;
    let file = scratch.path().join("links.csv");
    fs::write(&file, "https://example.com/new\n")?;
    page.go(&format!("{base}/?q=example"))?;
    page.value("void fetch('logout', { method: 'POST' }).then(() => (window.isOut = true))")?;
    page.until("window.isOut === true")?;
    page.click("body > details summary")?;
    page.choose("#file", &file)?;
    page.click("button[value=import]")?;
    page.until(
        "location.pathname === '/login' && decodeURIComponent(location.search).endsWith('/?q=example')",
    )
}

/// Lets everyone use a service at `public_url`.
fn access(public_url: &str) -> Access {
    Access::new(PublicUrl::parse(public_url).unwrap(), COOKIE)
}
