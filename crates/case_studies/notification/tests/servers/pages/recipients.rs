//! The forms that name a recipient, and the page on which a recipient opts out.

use std::sync::Arc;

use notification::{Category, Center, Channel::Email, Profile, Recipients};
use serde_json::json;
use testkit::{
    Browser, Failed, Page, Trials,
    pages::{self, look, settled},
};

use super::{Refusing, links, log_in, log_in_at, request, serve_center};

pub(super) fn trials() -> Trials {
    pages::trials(&[
        ("a_typo_a_space_and_a_test_change_no_address", keeps_addresses),
        ("an_opt_out_names_the_parties_and_is_told_to_senders", opts_out),
    ])
}

/// Fills in the form for a recipient, which keeps its input after a refusal, and submits it.
fn save(page: &mut Page<'_>, name: &str, email: &str) -> Result<(), Failed> {
    page.value("document.querySelector('#person').reset()")?;
    page.write("#name", name)?;
    page.write("#email", email)?;
    page.click("#person button")
}

fn keeps_addresses(browser: &mut Browser, width: u32) -> Result<(), Failed> {
    let page = &mut log_in(browser, width)?;
    let reach = json!({ "email": "old@example.com", "phone": "+49301234567" });
    request(page, "PUT", "people/fay", Some(reach))?;

    save(page, "fay ", "fay@example.com")?;
    page.until_text("#saved", "fay: fay@example.com, +49301234567")?;
    save(page, "fay", "fay@example,com")?;
    page.until_text("#saved.bad", "the stored address stays")?;
    page.clear_console()?;

    page.write("#to", " fay ")?;
    page.click("#send button")?;
    page.until_text("#letters", "fay, fay@example.com")?;

    save(page, "gil@example.com", "moved@example.com")?;
    page.until_text("#saved", "gil@example.com: moved@example.com")?;
    page.write(".test input", "gil@example.com")?;
    page.click(".test button")?;
    page.until_text(".test p", "refused: 554")?;
    let gil = request(page, "GET", "people/gil@example.com", None)?;
    assert_eq!(gil["reach"]["email"], "moved@example.com");
    look(page)
}

fn opts_out(browser: &mut Browser, width: u32) -> Result<(), Failed> {
    let recipients = Arc::new(Recipients::new([Category::new("news")])?);
    let ada = settled(recipients.find_or_add("ada"))?;
    let profile = Profile {
        email: Some("ada@xn--bcher-kva.example".into()),
        ..Profile::default()
    };
    settled(recipients.update(ada, profile))?;

    let link = links().unsubscribe(&recipients, ada, 0, Email);
    let center = Center::builder(recipients).provider(Email, Arc::new(Refusing), vec![]);
    let url = serve_center(center.start()?)?;
    let link = format!("{}{link}", url.trim_end_matches('/'));

    let mut page = browser.open(&link, width)?;
    for heading in ["No more mail about news?", "Done"] {
        page.until_text("h1", heading)?;
        page.until_text("#sender", "Fern <shop@example.com>")?;
        page.until_text("#address", "ada@bücher.example")?;
        look(&mut page)?;
        if heading != "Done" {
            page.click("button")?;
        }
    }

    for (cut_off, text) in [
        ("unsubscribe/AQAA", "Perhaps it was cut off"),
        ("unsubscribe/", "check that the link is complete"),
        ("unsub", "check that the link is complete"),
    ] {
        page.go(&format!("{url}{cut_off}"))?;
        page.until_text(".card", text)?;
    }
    drop(page);

    let page = &mut log_in_at(browser, &url, width)?;
    page.write("#to", "ada")?;
    page.click("#send button")?;
    page.until_text("#said", "Not sent to ada by E-mail: the recipient has opted out.")
}
