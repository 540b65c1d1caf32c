//! Tests the pages in a browser.

use std::fs;

use axum::{Router, response::Html, routing::get};
use serde_json::json;
use service::page::document;
use service::{Access, PublicUrl, Tokens};
use testkit::{
    Browser, Failed, Page, Scratch, Trials,
    pages::{self, below, look, serve, settled},
};
use url_shortener::{
    Code, CreateRequest, Details, Edit, Key, Memory, Numbering, Shortener,
    http::{COOKIE, Service},
};

const TOKEN: &str = "0123456789abcdef";

pub(crate) fn trials() -> Trials {
    pages::trials(&[
        ("short_urls", short_urls),
        ("operator", operator),
        ("double_clicks", double_clicks),
        ("refused_forms", refused_forms),
        ("long_list", long_list),
        ("stale_form", stale_form),
        ("search_and_remove", search_and_remove),
        ("import_of_all_owners", import_of_all_owners),
        ("import_without_tokens", import_without_tokens),
        ("errors_for_people", errors_for_people),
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

    // The last page loses its only link.
    page.click("#links tr a")?;
    page.click("#remove summary")?;
    page.click("#remove button")?;
    page.until_text("#links .count", "There is nothing on this page any more.")?;
    page.click("#links .previous")?;
    page.until("document.querySelectorAll('#links tr').length === 20")?;

    page.write("#links input[name=q]", &format!("{base}/n7"))?;
    page.click("#links form button")?;
    page.until_text("#links tr", "/n7")?;
    look(&mut page)
}

/// A form that was opened earlier changes only what is edited in it.
fn stale_form(browser: &mut Browser, width: u32) -> Result<(), Failed> {
    let (shortener, base) = open_service()?;
    let code = add_link(&shortener, "flyer", "https://example.com/old", "")?;

    let mut page = browser.open(&format!("{base}/flyer+"), width)?;
    let stale = page.open_tab(&format!("{base}/flyer+"))?;
    page.click("#change summary")?;
    page.value("document.querySelector('#url').value = 'https://example.com/new'")?;
    page.click("[name=passes_query]")?;
    page.click("#change button")?;
    page.until_text("#notice", "Changed.")?;

    page.switch_to(stale)?;
    page.click("#change summary")?;
    page.write("#title", "May")?;
    page.click("#change button")?;
    page.until_text("h2", "May")?;
    let found = settled(shortener.find_detailed(&code))?.unwrap();
    assert_eq!(
        (&*found.link.url, found.details.passes_query),
        ("https://example.com/new", true)
    );

    // Emptying a field is an edit.
    page.click("#change summary")?;
    page.value("document.querySelector('#title').value = ''")?;
    page.click("[name=passes_query]")?;
    page.click("#change button")?;
    page.until("document.querySelector('#notice') !== null && !document.querySelector('h2')")?;
    assert_eq!(
        settled(shortener.find_detailed(&code))?.unwrap().details,
        Details::default()
    );
    look(&mut page)
}

fn search_and_remove(browser: &mut Browser, width: u32) -> Result<(), Failed> {
    const SHOWN: &str =
        "[...document.querySelectorAll('#links td:first-child a')].map(a => a.pathname).join()";

    let (shortener, base) = open_service()?;
    add_link(&shortener, "a", "https://example.com/", "Café Zürich")?;
    add_link(&shortener, "b", "https://bücher.example/", "")?;
    let lost = add_link(&shortener, "c", "https://example.org/", "Łukasz Strauß")?;
    add_link(&shortener, "d", "https://example.net/", "Café Basel")?;

    let mut page = browser.open(&base, width)?;
    page.until("document.activeElement.id === 'url'")?;
    page.click("#links input")?;
    // Each search is typed wherever the one before has left the focus.
    for (text, shown) in [
        ("wikipedia.org", ""),
        ("bücher", "/b+"),
        ("strauss  lukasz", "/c+"),
        ("cafe", "/d+,/a+"),
    ] {
        page.send_command("Input.insertText", &json!({"text": text}))?;
        page.press("Enter")?;
        page.until(&format!(
            "new URLSearchParams(location.search).get('q') === {text:?} && document.readyState === 'complete'
                && document.activeElement.name === 'q' && {SHOWN} === {shown:?}"
        ))?;
    }

    page.click("#links tr a")?;
    page.click("#remove summary")?;
    page.click("#remove button")?;
    page.until_text("#notice", "/d.")?;
    page.until(&format!("location.search === '?q=cafe' && {SHOWN} === '/a+'"))?;
    assert!(page.is_in_window("#notice")?);
    look(&mut page)?;

    // The link is gone already, as after a removal whose response was lost.
    page.go(&format!("{base}/c+"))?;
    assert!(settled(shortener.remove(&lost, ""))?);
    page.click("#remove summary")?;
    page.click("#remove button")?;
    page.until_text("#notice", "Removed ")?;
    look(&mut page)
}

fn import_of_all_owners(browser: &mut Browser, width: u32) -> Result<(), Failed> {
    const HEADER: &str = "code,url,created_at,passes_query,clicks,bots,owner";

    let (shortener, base) = service_of(|public_url| access(public_url).tokens(operator_token()))?;
    let owner_of = |name| {
        settled(shortener.find(&Code::new(name).unwrap()))
            .unwrap()
            .unwrap()
            .owner
            .to_string()
    };
    let mut page = browser.open(&base, width)?;
    page.write("#token", TOKEN)?;
    page.press("Enter")?;
    page.click("#transfer summary")?;

    let rows = "a,https://example.com/a,2024-03-01,false,1200,0,ann\nb,https://example.com/b,2024-03-01,false,0,0,ben";
    import(&mut page, &format!("{HEADER}\n{rows}"), "2 new")?;
    assert_eq!([owner_of("a"), owner_of("b")], ["ann", "ben"]);

    page.click("[name=keep_owners]")?;
    import(
        &mut page,
        &format!("{HEADER}\nc,https://example.com/c,2024-03-01,false,0,0,ben"),
        "1 new",
    )?;
    assert_eq!(owner_of("c"), "ops");

    shortener.clicked(&Code::new("a").unwrap(), None);
    settled(shortener.flush())?;
    page.go(&format!("{base}/stats/a?owner=ann"))?;
    page.until("[...document.querySelectorAll('.figures dd')].map(dd => dd.textContent).join(' ') === '1 1 1 0 1,200'")?;
    look(&mut page)
}

/// The quota limits a file only if strangers can upload one, and then the form says so.
fn import_without_tokens(browser: &mut Browser, width: u32) -> Result<(), Failed> {
    let file: String = (0..601)
        .map(|number| format!("https://example.com/{number}\n"))
        .collect();

    let (_, base) = service_of(|public_url| Access::new(PublicUrl::parse(public_url).unwrap(), COOKIE))?;
    let mut page = browser.open(&base, width)?;
    page.click("#transfer summary")?;
    assert_eq!(
        page.value("document.querySelector('#import-limit')")?,
        json!(null)
    );
    import(&mut page, &file, "601 new")?;

    let (_, base) = open_service()?;
    page.go(&base)?;
    page.click("#transfer summary")?;
    page.until_text("#import-limit", "at most 600 new links")?;
    look(&mut page)
}

fn errors_for_people(browser: &mut Browser, width: u32) -> Result<(), Failed> {
    let (_, base) = service_of(|public_url| access(public_url).tokens(operator_token()))?;
    let mut page = browser.open(&format!("{base}/api/export"), width)?;
    page.until("location.pathname === '/login'")?;
    page.go(&format!("{base}/api/expo"))?;
    page.until_text("#problem", "no such page")?;

    let quota = "1/h".parse()?;
    let (_, base) = service_of(|public_url| access(public_url).guesses(quota).unwrap())?;
    page.go(&format!("{base}/mistyped"))?;
    page.until_text("#problem", "no such short URL")?;
    page.go(&format!("{base}/mistyped"))?;
    page.until_text("#problem", "too many requests for unknown links")
}

/// Imports a file by the open form, and waits until its report has this text and can be seen.
fn import(page: &mut Page<'_>, text: &str, report: &str) -> Result<(), Failed> {
    let scratch = Scratch::new()?;
    let file = scratch.path().join("links.csv");
    fs::write(&file, text)?;

    page.choose("#file", &file)?;
    page.click("button[value=import]")?;
    page.until_text("#imported p", report)?;
    assert!(page.is_in_window("#imported p")?);
    page.until("!document.querySelector('[aria-busy]')")
}

fn add_link(shortener: &Shortener, alias: &str, url: &str, title: &str) -> Result<Code, Failed> {
    let request = CreateRequest {
        url,
        alias: Some(alias),
        ..CreateRequest::default()
    };
    let code = settled(shortener.create(request))?.code().unwrap();

    let edit = Edit {
        title: Some(title),
        ..Edit::default()
    };
    assert!(settled(shortener.change(&code, "", edit))?);
    Ok(code)
}

fn operator_token() -> Tokens {
    Tokens::parse(&format!("ops {TOKEN}")).unwrap()
}

/// Serves a new shortener without tokens, and returns it with its URL.
fn open_service() -> Result<(Shortener, String), Failed> {
    service_of(access)
}

/// Serves a new shortener with the access that `access` makes of its URL.
fn service_of(access: impl FnOnce(&str) -> Access) -> Result<(Shortener, String), Failed> {
    let shortener = Shortener::builder(Memory::new(Numbering::Scattered(Key::random()))).build();
    let base = serve(|base| Service::new(shortener.clone(), access(base)).router())?;
    Ok((shortener, base))
}

/// Lets everyone use a service at `public_url`.
fn access(public_url: &str) -> Access {
    Access::new(PublicUrl::parse(public_url).unwrap(), COOKIE).open_to_everyone()
}
