//! Tests the script that all pages share, on a small site with a form, a live table and a list.

use std::{assert_matches, sync::Arc};

use axum::{
    Router,
    body::Bytes,
    extract::State,
    http::{HeaderMap, StatusCode, Uri},
    response::{Redirect, Response},
    routing::get,
};
use maud::html;
use parking_lot::Mutex;
use service::{
    Access, Problem, PublicUrl, Role, Tokens,
    list::{Frame, Listing, Query},
    page::{KEY_FIELD, Live, key_field, script},
    request::field,
    response::{self, HandlerResult},
};
use testkit::{
    Browser, Failed, Page, Trials,
    pages::{self, below, look, serve},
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
pagedList(by("names"), { path: "names", member: "names", limit: 2, key: name => name, row });
"#;

struct Site {
    access: Access,
    live: Live,
    /// The idempotency key of each form that has arrived.
    keys: Mutex<Vec<String>>,
}

async fn home(State(site): State<Arc<Site>>, headers: HeaderMap) -> Response {
    let names = Frame {
        id: "names",
        ..Frame::default()
    };
    let body = html! {
        header { span #link {} (site.access.session_control(&headers)) }
        form #create method="post" action="./" { (key_field()) input #name name="name"; button { "Create" } }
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

async fn names(uri: Uri) -> HandlerResult {
    let query = Query::parse(&uri, 100, 100)?;
    let after = query.cursor::<String>()?.unwrap_or_default();

    let names = ["<b>", "Ann", "Anna", "Ben", "Joanne"].into_iter();
    let found = names.filter(|name| **name > *after && query.matches([name]));
    Ok(Listing::cut(found, query.limit, |name| *name).json("names"))
}

/// Serves the site below a path, and returns it with its URL.
fn start() -> Result<(Arc<Site>, String), Failed> {
    let mut started = None;
    let address = serve(|address| {
        let public = PublicUrl::parse(&format!("{address}/site")).unwrap();
        let tokens = Tokens::parse(&format!("ann {ANN}\nsam {SAM} write")).unwrap();
        let site = started.insert(Arc::new(Site {
            access: Access::new(public, "token").tokens(tokens),
            live: Live::new(),
            keys: Mutex::default(),
        }));

        let routes = Router::new()
            .route("/", get(home).post(create))
            .route("/names", get(names))
            .route("/events", get(async |site: State<Arc<Site>>| site.live.events()))
            .with_state(Arc::clone(site));
        let guarded = site.access.guard(routes, Role::Read, Role::Write);
        below("/site", guarded.merge(site.access.login("Names")))
    })?;

    let site = started.unwrap();
    site.live.publish(&[("a", 1), ("b", 2)])?;
    Ok((site, format!("{address}/site/")))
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
