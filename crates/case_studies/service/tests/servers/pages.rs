//! Tests the script that all pages share, on a small site with a form, a live table and a list.

use std::{assert_matches, sync::Arc};

use axum::{
    Router,
    body::Bytes,
    extract::State,
    http::{HeaderMap, StatusCode, Uri},
    response::{Html, Redirect, Response},
    routing::{delete, get},
};
use maud::html;
use parking_lot::Mutex;
use serde_json::json;
use service::{
    Access, Problem, PublicUrl, Role, Tokens,
    list::{Frame, Listing, Query},
    page::{KEY_FIELD, Live, key_field, script},
    request::{Names, field},
    response::{self, HandlerResult},
    server::{Limits, Server, listen},
};
use testkit::{
    Browser, Failed, Page, Trials,
    pages::{self, HttpsProxy, below, look, serve, settled},
};

pub(crate) fn trials() -> Trials {
    pages::trials(&[
        ("form_acts_once", form_acts_once),
        ("form_keeps_its_input", form_keeps_its_input),
        ("rows_change_in_place", rows_change_in_place),
        ("hidden_tabs", hidden_tabs),
        ("logout", logout),
        ("token_without_read", token_without_read),
        ("list", list),
        ("shrinking_list", shrinking_list),
        ("rows_stay_under_the_mouse", rows_stay_under_the_mouse),
        ("results_are_in_the_window", results_are_in_the_window),
        ("arrivals_behind_https", arrivals_behind_https),
        ("standby", standby),
    ])
}

const ANN: &str = "ann-0123456789abcdef";
const SAM: &str = "sam-0123456789abcdef";

const SCRIPT: &str = r#"
const by = id => document.getElementById(id);
let state;
const clicked = [];

const liveRow = ([name, points]) => element("tr", {},
  element("td", {}, `${name}: ${points}`),
  element("td", {}, element("input")),
  element("td", {}, onClick(element("button", {}, "Pick"), async () => { clicked.push(name); })),
);
follow("events", { state: rows => updateRows(by("rows"), state = rows, ([name]) => name, liveRow) });

const row = name => element("tr", {}, element("td", {}, name));
const list = pagedList(by("names"), { path: "names", member: "names", limit: 2, key: name => name, row });
"#;

struct Site {
    access: Access,
    live: Live,
    /// The idempotency key of each form that has arrived.
    keys: Mutex<Vec<String>>,
    names: Mutex<Vec<&'static str>>,
}

async fn home(State(site): State<Arc<Site>>, headers: HeaderMap) -> Response {
    let names = Frame {
        id: "names",
        ..Frame::default()
    };
    let body = html! {
        header { span #link {} (site.access.session_control(&headers)) }
        form #create method="post" action="./" data-done="Created {name}." {
            (key_field()) input #name name="name"; button { "Create" }
        }
        section { table { tbody #rows {} } }
        (names.around(&html! { table { tbody {} } }))
        (script(&[SCRIPT]))
    };
    response::html(site.access.public_url(), "base-uri 'self'", "Names", &body)
}

async fn create(
    State(site): State<Arc<Site>>,
    headers: HeaderMap,
    body: Bytes,
) -> Result<Redirect, Response> {
    site.keys.lock().push(field(&body, KEY_FIELD).unwrap());
    match field(&body, "name").unwrap() {
        name if name.contains('<') => {
            let problem = Problem::new(StatusCode::CONFLICT, format!("{name} is taken"));
            Err(site.access.error_page(&headers, &problem))
        }
        _ => Ok(Redirect::to("/site/?created")),
    }
}

async fn names(State(site): State<Arc<Site>>, uri: Uri) -> HandlerResult {
    let query = Query::parse(&uri, 100, 100)?;
    let after = query.cursor::<String>()?.unwrap_or_default();

    let names = site.names.lock().clone().into_iter();
    let found = names.filter(|name| **name > *after && query.matches([name]));
    Ok(Listing::cut(found, query.limit, |name| *name).json("names"))
}

async fn remove_name(
    State(site): State<Arc<Site>>,
    Names(name): Names<String>,
) -> Result<StatusCode, Problem> {
    let mut names = site.names.lock();
    let index = names.iter().position(|other| *other == name);
    names.remove(index.ok_or_else(|| Problem::not_found("there is no such name"))?);
    Ok(StatusCode::NO_CONTENT)
}

/// Serves the site below a path, and returns it with its URL.
fn start() -> Result<(Arc<Site>, String), Failed> {
    let (site, address) = start_behind(None)?;
    Ok((site, format!("{address}/site/")))
}

/// Serves the site below `/site` of the URL of a `proxy`, or of its own address. Returns it with that address.
fn start_behind(proxy: Option<&str>) -> Result<(Arc<Site>, String), Failed> {
    let mut started = None;
    let address = serve(|address| {
        let public = PublicUrl::parse(&format!("{}/site", proxy.unwrap_or(address))).unwrap();
        let tokens = Tokens::parse(&format!("ann {ANN}\nsam {SAM} write")).unwrap();
        let site = started.insert(Arc::new(Site {
            access: Access::new(public, "token").tokens(tokens),
            live: Live::new(),
            keys: Mutex::default(),
            names: Mutex::new(vec!["<b>", "Ann", "Anna", "Ben", "Joanne"]),
        }));

        let routes = Router::new()
            .route("/", get(home).post(create))
            .route("/names", get(names))
            .route("/names/{name}", delete(remove_name))
            .route("/events", get(async |site: State<Arc<Site>>| site.live.events()))
            .with_state(Arc::clone(site));
        let guarded = site.access.guard(routes, Role::Read, Role::Write);
        below("/site", guarded.merge(site.access.login("Names")))
    })?;

    let site = started.unwrap();
    site.live.publish(&[("a", 1), ("b", 2)])?;
    Ok((site, address))
}

fn log_in(page: &mut Page<'_>, token: &str) -> Result<(), Failed> {
    page.write("#token", token)?;
    page.press("Enter")?;
    page.until("location.pathname === '/site/' && document.readyState === 'complete'")
}

/// Starts the site, and opens it as Ann.
fn open(browser: &mut Browser, width: u32) -> Result<(Arc<Site>, String, Page<'_>), Failed> {
    let (site, url) = start()?;
    let mut page = browser.open(&url, width)?;
    log_in(&mut page, ANN)?;
    page.until_text("#rows", "b: 2")?;
    page.until_text("#names tbody", "Ann")?;
    Ok((site, url, page))
}

fn form_acts_once(browser: &mut Browser, width: u32) -> Result<(), Failed> {
    let (site, _, mut page) = open(browser, width)?;
    page.write("#name", "Ann")?;
    page.value("by('create').requestSubmit(); by('create').requestSubmit()")?;
    page.until("location.search === '?created'")?;

    assert_eq!(site.keys.lock().len(), 1);
    look(&mut page)
}

/// A failed form can be sent again. It has the same key until its input changes.
fn form_keeps_its_input(browser: &mut Browser, width: u32) -> Result<(), Failed> {
    const STATUS: &str = "#create .bad";
    let (site, _, mut page) = open(browser, width)?;
    page.write("#name", "<i>")?;
    page.click("#create button")?;
    page.until_text(STATUS, "<i> is taken")?;

    page.set_offline(true)?;
    page.click("#create button")?;
    page.until_text(STATUS, "The service does not answer")?;
    page.set_offline(false)?;
    page.click("#create button")?;
    page.until_text(STATUS, "<i> is taken")?;

    page.write("#name", "2")?;
    page.click("#create button")?;
    page.until_text(STATUS, "<i>2 is taken")?;

    let keys = site.keys.lock();
    assert_matches!(&keys[..], [first, again, changed] if first == again && first != changed,
        "{keys:?}");
    Ok(())
}

fn rows_change_in_place(browser: &mut Browser, width: u32) -> Result<(), Failed> {
    let (site, _, mut page) = open(browser, width)?;

    // The row with the focus overtakes the other one, and falls back.
    page.write("[data-key=b] input", "typed")?;
    for (rows, text) in [
        ([("b", 3), ("a", 1)], "b: 3Picka: 1"),
        ([("a", 4), ("b", 3)], "a: 4Pickb: 3"),
    ] {
        site.live.publish(&rows)?;
        page.until_text("#rows", text)?;
        assert_eq!(page.value("document.activeElement.value")?, "typed");
    }

    page.click_around("[data-key=b] button", |page| {
        site.live.publish(&[("b", 5), ("<c>", 4)])?;
        page.until("state[0][1] === 5")
    })?;
    page.until_text("#rows", "b: 5Pick<c>: 4")?;
    assert_eq!(page.value("clicked.join()")?, "b");
    look(&mut page)
}

/// A browser has only six connections to a host.
fn hidden_tabs(browser: &mut Browser, width: u32) -> Result<(), Failed> {
    let (site, url, mut page) = open(browser, width)?;
    let first_tab = page.open_tab(&url)?;
    for _ in 0..5 {
        page.until_text("#rows", "b: 2")?;
        page.open_tab(&url)?;
    }
    page.until_text("#rows", "b: 2")?;

    site.live.publish(&[("c", 3)])?;
    page.until_text("#rows", "c: 3")?;
    page.switch_to(first_tab)?;
    page.until_text("#rows", "c: 3")?;
    look(&mut page)
}

fn logout(browser: &mut Browser, width: u32) -> Result<(), Failed> {
    let (_, url, mut page) = open(browser, width)?;

    // This tab has no script of the site, so only the service can end its stream.
    let with_page = page.open_tab(&format!("{url}names"))?;
    page.value("fetch('events').then(stream => { stream.text().then(() => { window.hasEnded = true; }); })")?;

    let with_stream = page.open_tab(&url)?;
    page.click("header button")?;
    page.until("location.pathname === '/site/login'")?;

    page.switch_to(with_stream)?;
    page.until("window.hasEnded")?;
    page.switch_to(with_page)?;
    page.until("location.pathname === '/site/login'")
}

fn token_without_read(browser: &mut Browser, width: u32) -> Result<(), Failed> {
    let (_, url) = start()?;
    let page = &mut browser.open(&url, width)?;
    log_in(page, SAM)?;
    page.until_text("#problem", "the role read")?;
    page.clear_console()?;
    look(page)?;

    page.click("header button")?;
    log_in(page, ANN)?;
    page.until_text("#link", "live")
}

fn list(browser: &mut Browser, width: u32) -> Result<(), Failed> {
    const MORE: &str = "Showing 2; there are more.";
    const SHOWN: &str =
        "[...by('names').querySelectorAll('td, .count')].map(node => node.textContent).join()";
    let (_, _, mut page) = open(browser, width)?;

    for (control, shown) in [
        (".next", format!("Anna,Ben,{MORE}")),
        (".next", "Joanne,".to_owned()),
        (".previous", format!("Anna,Ben,{MORE}")),
        (".next", "Joanne,".to_owned()),
        (".first", format!("<b>,Ann,{MORE}")),
    ] {
        page.click(&format!("#names {control}"))?;
        page.until(&format!("{SHOWN} === {shown:?}"))?;
    }

    page.write("#names input", "ANN")?;
    page.press("Enter")?;
    page.until(&format!("{SHOWN} === 'Ann,Anna,{MORE}'"))?;
    page.click("#names .next")?;
    page.until(&format!(
        "{SHOWN} === 'Joanne,' && document.querySelector('#names .next').hidden"
    ))?;
    look(&mut page)
}

fn shrinking_list(browser: &mut Browser, width: u32) -> Result<(), Failed> {
    let (site, _, mut page) = open(browser, width)?;
    page.value("by('names').querySelector('table').style.height = '3000px'")?;
    for shown in ["Anna", "Joanne"] {
        page.click("#names .next")?;
        page.until(&format!(
            "by('names').querySelector('td').textContent === '{shown}'"
        ))?;
        assert!(page.is_in_window("#names form")?);
    }

    // The second removal is what a viewer does if the response to the first is lost.
    for _ in 0..2 {
        page.value("requestJson('DELETE', 'names/Joanne').then(list.reload)")?;
        page.until_text("#names tbody", "AnnaBen")?;
    }
    // This 404 is not from the service.
    assert!(page.value("requestJson('DELETE', '/elsewhere')").is_err());

    site.names.lock().clear();
    page.value("list.reload()")?;
    page.until_text("#names .count", "Nothing here yet.")?;
    page.write("#names input", "Ann")?;
    assert_eq!(page.value("list.search().then(found => found.text)")?, "Ann");
    page.until_text("#names .count", "Nothing found.")
}

fn rows_stay_under_the_mouse(browser: &mut Browser, width: u32) -> Result<(), Failed> {
    let (site, _, mut page) = open(browser, width)?;
    let position = page.hover("[data-key=b] button")?;

    site.live.publish(&[("b", 3), ("new", 1)])?;
    page.until_text("#rows", "a: 1Pickb: 3Pick")?;
    assert_eq!(page.value("document.querySelector('[data-key=a]').inert")?, true);
    page.click_at(&position)?;
    page.until("clicked.join() === 'b'")?;

    // The viewer expects the row of the click to go.
    site.live.publish(&[("new", 1), ("newer", 1)])?;
    page.until("by('rows').textContent === 'a: 1Picknew: 1Pick'")?;

    page.hover("#name")?;
    page.until("by('rows').textContent === 'new: 1Picknewer: 1Pick'")?;
    look(&mut page)
}

fn results_are_in_the_window(browser: &mut Browser, width: u32) -> Result<(), Failed> {
    let (site, _, mut page) = open(browser, width)?;
    let rows: Vec<_> = (0..60).map(|number| (format!("n{number}"), 0)).collect();
    site.live.publish(&rows)?;
    page.until_text("#rows", "n59")?;

    page.value("clicked.push = () => { throw new Error('It has failed.'); }")?;
    page.click("[data-key=n0] button")?;
    page.until_text("section .bad", "It has failed.")?;
    assert!(page.is_in_window("section .bad")? && page.is_in_window("[data-key=n0]")?);

    page.write("#name", "$& {name}")?;
    page.press("Enter")?;
    page.until_text("#notice", "Created $& {name}.")?;
    assert!(page.is_in_window("#notice")?);
    look(&mut page)?;

    page.click("#name")?;
    page.until("!by('notice')")
}

/// The ways in which a user arrives: with a cookie of 0.2, without the last slash, and from another site.
fn arrivals_behind_https(browser: &mut Browser, width: u32) -> Result<(), Failed> {
    let proxy = HttpsProxy::start()?;
    let (site, address) = start_behind(Some(proxy.url()))?;
    proxy.forward_to(&address)?;
    let url = format!("{}/site", proxy.url());

    let mut page = browser.open(&url, width)?;
    let old_cookie = json!({"name": "token", "value": ANN, "url": url, "path": "/site/", "secure": true});
    page.send_command("Network.setCookie", &old_cookie)?;
    page.go(&format!("{url}/"))?;
    log_in(&mut page, ANN)?;
    page.until_text("#link", "live")?;
    assert!(
        !page
            .send_command("Network.getCookies", &json!({}))?
            .to_string()
            .contains(ANN)
    );

    page.go(&url)?;
    page.until_text("#link", "live")?;

    let other_page = html! {
        a href={ (url) "/" } { "Names" }
        form method="post" action={ (url) "/" } { (key_field()) button name="name" value="Eve" { "Create" } }
    };
    let other_page = Html(other_page.into_string());
    let other_site = serve(|_| Router::new().route("/", get(async move || other_page)))?;
    let other_site = other_site.replace("127.0.0.1", "localhost");

    page.go(&other_site)?;
    page.click("a")?;
    page.until_text("#link", "live")?;

    page.go(&other_site)?;
    page.click("button")?;
    page.until_text("#problem", "cross-site")?;
    assert!(site.keys.lock().is_empty());
    Ok(())
}

fn standby(browser: &mut Browser, width: u32) -> Result<(), Failed> {
    let listener = settled(listen(([127, 0, 0, 1], 0).into()))?;
    let url = format!("http://{}", listener.local_addr()?);
    let server = Server::start(
        listener,
        Access::new(PublicUrl::parse(&url)?, "token"),
        Limits::default(),
    )?;
    server.set_waiting("standing by: process 4711 has /var/lib/names");

    let mut page = browser.open(&format!("{url}/unsubscribe/a"), width)?;
    page.until_text("#problem", "not ready")?;
    assert_eq!(page.value("document.body.textContent.includes('4711')")?, false);

    server.serve(Router::new(), async || Ok(()));
    page.go(&format!("{url}/unsubscr"))?;
    page.until_text("#problem", "check that the link is complete")
}
