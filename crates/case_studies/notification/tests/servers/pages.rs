//! The page of the notification service, below a path and behind a login.

use std::sync::Arc;

use axum::{Router, extract::Request};
use notification::{
    BoxFuture, Category, Center, Channel, Links, Outcome, OutgoingMessage, Provider, Recipients, Templates,
    web::Site,
};
use service::{Access, PublicUrl, Tokens};
use testkit::{
    Browser, Failed, Trials,
    pages::{self, look, serve},
};
use tower_service::Service;

pub(crate) fn trials() -> Trials {
    pages::trials(&[("notifications", notifications)])
}

/// Refuses a message until it is sent again.
#[derive(Debug)]
struct Refusing;

impl Provider for Refusing {
    fn name(&self) -> &str {
        "refusing"
    }

    fn send<'a>(&'a self, message: &'a OutgoingMessage) -> BoxFuture<'a, Outcome> {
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
        None => builder,
    };

    let site = Site {
        center: center.start()?,
        templates: Arc::new(Templates::new([])?),
        links: Links::new("", Links::new_secret()?),
    };

    let address = serve(|address| {
        let public = PublicUrl::parse(&format!("{address}/news")).unwrap();
        let tokens = Tokens::parse("ann all-all-all-all-all\nrob read-read-read-read read").unwrap();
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
        "![...document.querySelectorAll('main :is(button, input)')].some(one => one.checkVisibility())",
    )?;
    page.click("header form button")?;
    page.until("document.querySelector('#token') !== null")?;
    page.write("#token", "all-all-all-all-all")?;
    page.click("form button")?;
    page.until("document.querySelector('#recurring button') !== null")?;

    page.click("#recurring button")?;
    page.until("document.querySelector('#repeated').hidden")?;
    page.write(".test input", "ada@example.com")?;
    page.click(".test button")?;
    page.until("document.querySelector('.test + p').textContent.startsWith('recorded')")?;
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
    page.until("document.querySelector('.test + p').textContent === 'refused: 554 <b>no</b>'")?;
    page.write(
        "#to",
        "a-rather-long-name-of-a-mailbox@a-rather-long-domain.example",
    )?;
    page.click("#send button")?;
    page.until("document.querySelector('#letters').innerText.includes('554 <b>no</b>')")?;
    look(&mut page)?;
    page.click("#letters button")?;
    page.until("document.querySelector('#no-dead').checkVisibility()")?;
    page.until("document.querySelector('#recent').innerText.includes('sent')")?;
    // On a narrow screen, too, an address has most of the width.
    page.until("document.querySelector('#recent td:nth-child(2)').offsetWidth > 250")?;
    look(&mut page)?;

    // A page whose login has ended goes to the login.
    page.value("fetch('logout', { method: 'POST' }).then(() => true)")?;
    page.click("#send button")?;
    page.until("document.querySelector('#token') !== null")
}
