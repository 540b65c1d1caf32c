//! The page of the notification service, below a path and behind a login.

use std::sync::Arc;

use axum::{Router, extract::Request};
use notification::{
    BoxFuture, Category, Center, Channel, Links, Outcome, OutgoingMessage, Provider, Recipients, Templates,
    web::Site,
};
use serde_json::{Value, json};
use service::{Access, PublicUrl, Tokens};
use testkit::{
    Browser, Failed, Page, Trials,
    pages::{self, look, serve},
};
use tower_service::Service;

mod dead_letters;
mod recipients;
#[cfg(any(feature = "redis", feature = "postgres"))]
mod stored;

pub(crate) fn trials() -> Trials {
    let mut trials = pages::trials(&[
        ("notifications", notifications),
        (
            "notifications_are_sent_once_and_a_refusal_keeps_the_input",
            sends_once,
        ),
        ("notifications_keep_the_time_zone_of_a_recipient", keeps_time_zone),
        ("notifications_show_a_blocked_address", shows_blocked_address),
        (
            "notifications_report_a_button_that_has_failed",
            reports_failed_button,
        ),
        ("notifications_page_and_filter_their_lists", pages_and_filters),
        (
            "notifications_let_a_token_without_read_log_out",
            token_without_read,
        ),
    ]);
    trials.add("dead_letters", dead_letters::trials());
    trials.add("recipients", recipients::trials());
    #[cfg(any(feature = "redis", feature = "postgres"))]
    trials.add("stored", stored::trials());
    trials
}

/// Refuses a message until it is sent again. If its subject is `Bounce`, the address does not exist.
#[derive(Debug)]
struct Refusing;

impl Provider for Refusing {
    fn name(&self) -> &str {
        "refusing"
    }

    fn sender(&self) -> Option<String> {
        Some("Fern <shop@example.com>".to_owned())
    }

    fn send<'a>(&'a self, message: &'a OutgoingMessage) -> BoxFuture<'a, Outcome> {
        let subject = message
            .content
            .as_ref()
            .and_then(|content| content.field("subject"));
        if subject == Some("Bounce") {
            return Box::pin(async {
                Outcome::Gone {
                    why: "550 5.1.1".into(),
                }
            });
        }

        let refused = Outcome::Refused {
            why: "554 <b>no</b>".into(),
        };
        Box::pin(async {
            if message.round == 0 {
                refused
            } else {
                Outcome::Sent
            }
        })
    }
}

/// The URL of a service with one user, which begins with `/news`.
fn start(provider: Option<Arc<dyn Provider>>) -> Result<String, Failed> {
    let recipients = Arc::new(Recipients::new([Category::new("news")])?);
    let builder = Center::builder(recipients);

    let center = match provider {
        Some(provider) => builder.provider(Channel::Email, provider, vec![]),
        None => builder.provider(Channel::Email, Arc::new(notification::Recording::new()), vec![]),
    };

    serve_center(center.start()?)
}

fn serve_center(center: Center) -> Result<String, Failed> {
    let site = Site {
        center,
        templates: Arc::new(Templates::new([])?),
        links: links(),
    };

    let address = serve(|address| {
        let public = PublicUrl::parse(&format!("{address}/news")).unwrap();
        let tokens = Tokens::parse(
            "ann all-all-all-all-all\nrob read-read-read-read read\nshop send-send-send-send write",
        )
        .unwrap();
        let site = site.router(&Access::new(public, "notifications").tokens(tokens));

        // As the server of a service does.
        Router::new().fallback(async move |mut request: Request| {
            *request.uri_mut() = request
                .uri()
                .to_string()
                .replacen("/news", "", 1)
                .parse()
                .unwrap();

            site.clone().call(request).await
        })
    })?;

    Ok(format!("{address}/news/"))
}

fn links() -> Links {
    Links::new("", [1; 32])
}

fn notifications(browser: &mut Browser, width: u32) -> Result<(), Failed> {
    let mut page = browser.open(&start(None)?, width)?;
    look(&mut page)?;
    page.write("#token", "all-all-all-all-all")?;
    page.click("form button")?;
    page.until("document.querySelector('#link')?.textContent === 'live'")?;
    page.until("document.querySelector('#recording').innerText.includes('--smtp')")?;
    look(&mut page)?;

    page.write("#to", "ada@example.com")?;
    page.write("#send [list]", "daily 09:00")?;
    page.click("#send button")?;
    page.until("document.querySelector('#said').textContent.startsWith('Accepted as')")?;
    page.until("document.querySelector('#recurring').innerText.includes('daily 09:00')")?;
    look(&mut page)?;

    // One who may only read gets no forms.
    page.click("header form button")?;
    page.until("document.querySelector('#token') !== null")?;
    page.write("#token", "read-read-read-read")?;
    page.click("form button")?;
    page.until("document.querySelector('#recurring')?.innerText.includes('daily 09:00')")?;
    page.until(
        "[...document.querySelectorAll('main :is(button, input)')].every(one => one.closest('[role=search]'))",
    )?;
    page.click("header form button")?;
    page.until("document.querySelector('#token') !== null")?;
    page.write("#token", "all-all-all-all-all")?;
    page.click("form button")?;
    page.until("document.querySelector('#recurring td button') !== null")?;

    page.click("#recurring td button")?;
    page.until("document.querySelector('#repeated').hidden")?;
    page.write(".test input", "ada@example.com")?;
    page.click(".test button")?;
    page.until_text(".test p", "recorded")?;
    page.write("#name", "ben / co")?;
    page.write("#email", "ben@example.com")?;
    page.click("#person button")?;
    page.until("document.querySelector('#saved').textContent === 'ben / co: ben@example.com, UTC'")?;
    look(&mut page)?;
    page.click("header form button")?;
    page.until("document.querySelector('#token') !== null")?;
    drop(page);

    let mut page = browser.open(&start(Some(Arc::new(Refusing)))?, width)?;
    page.write("#token", "all-all-all-all-all")?;
    page.click("form button")?;
    page.until("document.querySelector('#recording')?.hidden")?;
    page.write(".test input", "ada@example.com")?;
    page.click(".test button")?;
    page.until("document.querySelector('.test p').textContent === 'refused: 554 <b>no</b>'")?;
    page.write(
        "#to",
        "a-rather-long-name-of-a-mailbox@a-rather-long-domain.example",
    )?;
    page.click("#send button")?;
    page.until("document.querySelector('#letters').innerText.includes('554 <b>no</b>')")?;
    look(&mut page)?;
    page.click("#letters td button")?;
    page.until("document.querySelector('#no-dead').checkVisibility()")?;
    page.until("document.querySelector('#recent').innerText.includes('sent')")?;
    // On a narrow screen, too, an address has most of the width.
    page.until("document.querySelector('#recent td:nth-child(2)').offsetWidth > 250")?;
    look(&mut page)?;

    // A page whose login has ended goes to the login, perhaps before it has the response.
    page.value("void fetch('logout', { method: 'POST' })")?;
    page.until("document.querySelector('#token') !== null")
}

/// Opens the page of a service that refuses mail, as a user with all roles.
fn log_in(browser: &mut Browser, width: u32) -> Result<Page<'_>, Failed> {
    log_in_at(browser, &start(Some(Arc::new(Refusing)))?, width)
}

fn log_in_at<'a>(browser: &'a mut Browser, url: &str, width: u32) -> Result<Page<'a>, Failed> {
    let mut page = browser.open(url, width)?;
    page.write("#token", "all-all-all-all-all")?;
    page.click("form button")?;
    page.until("document.querySelector('#link')?.textContent === 'live'")?;
    Ok(page)
}

/// Sends a request to the API with the login of the page, and returns the response.
fn request(page: &mut Page<'_>, method: &str, path: &str, body: Option<Value>) -> Result<Value, Failed> {
    let options = json!({ "method": method, "body": body.map(|body| body.to_string()) });
    page.value(&format!(
        "fetch({path:?}, {options}).then(response => response.json())"
    ))
}

/// Posts a notification to each of `count` new recipients. With `repeat`, they recur, from a distant date on.
fn post(page: &mut Page<'_>, count: usize, subject: &str, repeat: Option<&str>) -> Result<(), Failed> {
    let to: Vec<_> = (0..count)
        .map(|number| format!("{subject}-{number}@example.com"))
        .collect();
    let at = repeat.map(|_| "2199-01-01T09:00");
    let order = json!({ "to": to, "subject": subject, "text": "Hi", "repeat": repeat, "at": at });

    let receipt = request(page, "POST", "notifications", Some(order))?;
    assert!(receipt["id"].is_u64(), "{receipt}");
    Ok(())
}

/// Lets the next request whose path begins with `prefix` reach the service, but not its response the page.
fn lose_next_response(page: &mut Page<'_>, prefix: &str) -> Result<(), Failed> {
    let script = format!(
        "{{
            const {{ fetch: realFetch }} = window;
            window.fetch = async (path, options) => {{
                const response = await realFetch(path, options);
                if (!String(path).startsWith({prefix:?})) return response;
                window.fetch = realFetch;
                throw new TypeError('lost');
            }};
        }} 0"
    );
    page.value(&script).map(drop)
}

fn until_rows(page: &mut Page<'_>, list: &str, count: usize) -> Result<(), Failed> {
    page.until(&format!(
        "document.querySelectorAll('{list} tbody tr').length === {count}"
    ))
}

fn sends_once(browser: &mut Browser, width: u32) -> Result<(), Failed> {
    let page = &mut log_in(browser, width)?;
    page.write("#to", "ada@example.com")?;
    page.write("#repeat", "daily")?;
    page.click("#send button")?;
    page.until_text("#said.bad", "daily 09:00")?;
    page.clear_console()?;

    // The form still has its input, so this completes it.
    page.value("document.querySelector('#repeat').value += ' 09:00'")?;

    // The service accepts the first attempt, but its response is lost.
    lose_next_response(page, "notifications")?;
    page.click("#send button")?;
    page.until_text("#said.bad", "does not answer")?;

    page.double_click("#send button", |page| page.until_text("#said", "Accepted"))?;
    page.until("!document.querySelector('[aria-busy]')")?;
    let series = request(page, "GET", "recurring", None)?;
    assert_eq!(series.as_array().map(Vec::len), Some(1), "{series}");

    // A later click is meant.
    page.click("#send button")?;
    until_rows(page, "#recurring", 2)?;
    look(page)
}

fn keeps_time_zone(browser: &mut Browser, width: u32) -> Result<(), Failed> {
    let page = &mut log_in(browser, width)?;
    page.write("#name", "ada")?;
    page.write("#zone", "Pacific/Chatham")?;
    page.click("#person button")?;
    page.until_text("#saved", "ada: Pacific/Chatham")?;
    page.until("!document.querySelector('[aria-busy]')")?;

    for (name, expected) in [
        ("ada", "ada: +493012345678, Pacific/Chatham"),
        ("ben", "ben: +493012345678, UTC"),
    ] {
        page.write("#name", name)?;
        page.write("#phone", "+493012345678")?;
        page.press("Tab")?;
        page.until("document.activeElement.id === 'zone'")?;
        page.click("#person button")?;
        page.until_text("#saved", expected)?;
    }
    look(page)
}

fn shows_blocked_address(browser: &mut Browser, width: u32) -> Result<(), Failed> {
    let page = &mut log_in(browser, width)?;
    post(page, 1, "Bounce", None)?;
    page.until_text("#addresses", "Bounce-0@example.com")?;
    page.until_text("#recent", "address blocked")?;
    page.until("document.querySelector('#addresses').checkVisibility()")?;

    page.write("#to", "Bounce-0@example.com")?;
    page.click("#send button")?;
    page.until_text(
        "#said",
        "Not sent to Bounce-0@example.com by E-mail: the address is blocked.",
    )?;
    look(page)?;

    page.click("#addresses td button")?;
    page.until("document.querySelector('#blocked-addresses').hidden")?;
    page.click("#send button")?;
    page.until_text("#letters", "Bounce-0@example.com")
}

fn reports_failed_button(browser: &mut Browser, width: u32) -> Result<(), Failed> {
    let page = &mut log_in(browser, width)?;
    post(page, 1, "Invoice", None)?;
    post(page, 1, "Plants", Some("daily 09:00"))?;

    for (card, list) in [("#dead-letters", "#letters"), ("#repeated", "#recurring")] {
        let button = format!("{list} td button");
        until_rows(page, list, 1)?;

        page.set_offline(true)?;
        page.click(&button)?;
        page.until_text(&format!("{card} > .bad"), "does not answer")?;

        page.set_offline(false)?;
        page.click(&button)?;
        until_rows(page, list, 0)?;
    }
    Ok(())
}

fn pages_and_filters(browser: &mut Browser, width: u32) -> Result<(), Failed> {
    let page = &mut log_in(browser, width)?;
    for repeat in [None, Some("daily 09:00")] {
        post(page, 3, "Invoice", repeat)?;
        post(page, 22, "Sale", repeat)?;
    }

    // A list that was loaded while the letters were failing would have other pages.
    page.until_text("#dead", "25")?;
    let url = page.value("location.href")?;
    page.go(url.as_str().unwrap_or_default())?;

    for list in ["#recurring", "#letters"] {
        page.until_text(&format!("{list} .count"), "Showing 20; there are more.")?;
        look(page)?;
        page.click(&format!("{list} .next"))?;
        until_rows(page, list, 5)?;

        page.write(&format!("{list} input"), "invoice")?;
        page.press("Enter")?;
        until_rows(page, list, 3)?;
    }

    page.until_text("#all", "matches")?;
    page.click("#all")?;
    page.click("#yes")?;
    page.until_text("#dead-letters > [role=status]", "Queued again: 3.")?;
    page.until_text("#dead", "22")?;

    page.value("box = document.querySelector('#letters input'), box.focus(), box.select(), document.execCommand('delete')")?;
    page.click("#letters form button")?;
    page.until_text("#all", "Send all again")?;
    page.click("#all")?;
    page.click("#yes")?;
    page.until_text("#dead-letters > [role=status]", "Queued again: 22.")?;
    page.until("document.querySelector('#no-dead').checkVisibility()")?;
    look(page)
}

fn token_without_read(browser: &mut Browser, width: u32) -> Result<(), Failed> {
    let page = &mut browser.open(&start(None)?, width)?;
    page.write("#token", "send-send-send-send")?;
    page.click("form button")?;
    page.until_text("#problem", "read")?;

    page.click("header form button")?;
    page.until("document.querySelector('#token') !== null")
}
