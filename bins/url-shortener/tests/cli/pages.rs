//! The pages of the running service in a browser: behind a proxy with HTTPS, and with the links on a server.

use std::{fs, time::Duration};

use serde_json::json;
use testkit::{
    Backend, Browser, Failed, HttpClient, Scratch, Setup, Suite, Trials,
    pages::{HttpsProxy, look},
    unique,
};

use crate::serve::start_with;

const TOKEN: &str = "0123456789abcdef";

pub(crate) fn trials() -> Trials {
    let setup = |is_compiled: bool| {
        if !is_compiled {
            return Setup::not_compiled("postgres");
        }
        Setup::asynchronous(async |_: &&str, url: &str| {
            Browser::with(&Browser::find()?, |browser| a_session_behind_https(browser, url))
        })
        .also_needs(Backend::Chromium)
    };

    Suite::new(vec!["a_session_behind_https"], |name| name)
        .on(Backend::Redis, setup(true))
        .on(Backend::Postgres, setup(cfg!(feature = "postgres")))
        .deadline(Duration::from_mins(3))
        .into()
}

/// Logs in, makes and finds a link, and logs out. The service is killed after the login, and after the logout.
fn a_session_behind_https(browser: &mut Browser, backend: &str) -> Result<(), Failed> {
    let scratch = Scratch::new()?;
    let tokens = scratch.path().join("tokens");
    fs::write(&tokens, format!("ann {TOKEN}"))?;

    let proxy = HttpsProxy::start()?;
    let public_url = format!("{}/go", proxy.url());
    let mut service = start_with(|_| {
        vec![
            format!("--backend={backend}"),
            format!("--name={}", unique("pages")),
            format!("--public-url={public_url}"),
            format!("--tokens={}", tokens.display()),
            "--trust-proxy=none".to_owned(),
        ]
    });
    proxy.forward_to(&service.addr().to_string())?;

    let mut page = browser.open(&public_url, 1_280)?;
    page.write("#token", TOKEN)?;
    page.press("Enter")?;
    page.write("#url", "https://bücher.example/")?;
    page.click("#create summary")?;
    page.write("#alias", "books")?;
    page.click("#create button")?;
    page.until("location.pathname === '/go/books+'")?;
    page.until(&format!(
        "document.querySelector('[data-copy]')?.dataset.copy === '{public_url}/books'"
    ))?;
    look(&mut page)?;

    service.kill()?;
    service.restart()?;
    page.go(&public_url)?;
    page.write("#links input", "bücher")?;
    page.press("Enter")?;
    page.until("location.search !== '' && document.querySelectorAll('#links tr').length === 1")?;

    let cookies = page.send_command("Network.getCookies", &json!({}))?;
    let mut cookies = cookies["cookies"].as_array().unwrap().iter();
    let secret = cookies.find(|cookie| cookie["httpOnly"] == true).unwrap();
    assert_eq!(secret["secure"], true);
    let copy = format!("Cookie: short-token={}", secret["value"].as_str().unwrap());
    let address = service.addr();
    let status_of_copy = || -> Result<_, Failed> {
        Ok(HttpClient::connect(address)?
            .request_with("GET /go/api/links", &[&copy], "")?
            .status)
    };
    assert_eq!(status_of_copy()?, 200);

    page.click("header button")?;
    page.until("location.pathname === '/go/login'")?;
    service.kill()?;
    service.restart()?;
    assert_eq!(status_of_copy()?, 401);
    Ok(())
}
