//! Tests the pages in a browser.

use std::fs;

use axum::{Router, extract::Request, response::Html, routing::get};
use service::page::document;
use testkit::{
    Browser, Failed, Scratch, Trials,
    pages::{self, look, serve, settled},
};
use tower_service::Service as _;
use url_shortener::{Code, Key, Memory, Numbering, Shortener, http::Service};

pub(crate) fn trials() -> Trials {
    pages::trials(&[("short_urls", short_urls)])
}

fn short_urls(browser: &mut Browser, width: u32) -> Result<(), Failed> {
    let shortener = Shortener::builder(Memory::new(Numbering::Scattered(Key::random()))).build();
    let target = serve(|_| {
        Router::new().route(
            "/guide",
            get(async || Html(document("Guide", "<h1>You are there</h1>"))),
        )
    })?;

    let base = serve(|base| {
        below_go(
            Service::new(shortener.clone(), &format!("{base}/go"))
                .unwrap()
                .router(),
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
