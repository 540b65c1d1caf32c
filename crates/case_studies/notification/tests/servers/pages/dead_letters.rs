//! The page sends the dead letters again that it shows, and no others, and it loses none.

use serde_json::{Value, json};
use testkit::{
    Browser, Failed, Page, Trials,
    pages::{self, look},
};

use super::{log_in, lose_next_response, post, request, until_rows};

const STATUS: &str = "#dead-letters > [role=status]";

pub(super) fn trials() -> Trials {
    pages::trials(&[
        ("a_letter_to_a_blocked_address_stays", blocked_letter_stays),
        ("a_click_hits_the_row_that_it_was_aimed_at", rows_stay),
        (
            "sending_all_confirms_the_count_of_what_the_box_says",
            confirms_count,
        ),
        ("a_click_whose_response_was_lost_can_be_repeated", repeats_click),
    ])
}

fn mail(page: &mut Page<'_>, to: &str, subject: &str) -> Result<(), Failed> {
    let order = json!({ "to": to, "subject": subject, "text": "Hi" });
    let receipt = request(page, "POST", "notifications", Some(order))?;
    assert!(receipt["id"].is_u64(), "{receipt}");
    Ok(())
}

/// The recipients of the letters that the service has, the newest first.
fn recipients_of_letters(page: &mut Page<'_>) -> Result<Value, Failed> {
    page.value(
        "fetch('dead-letters').then(response => response.json()).then(all => all.map(letter => letter.to))",
    )
}

fn until_dead(page: &mut Page<'_>, count: usize) -> Result<(), Failed> {
    page.until(&format!(
        "document.querySelector('#dead').textContent === '{count}'"
    ))
}

fn blocked_letter_stays(browser: &mut Browser, width: u32) -> Result<(), Failed> {
    let page = &mut log_in(browser, width)?;
    // The list is longer than the window, and its first row is that of the blocked address.
    post(page, 19, "Sale", None)?;
    mail(page, "ada@example.com", "Invoice")?;
    until_dead(page, 20)?;
    mail(page, "ada@example.com", "Bounce")?;
    page.until_text("#letters tbody tr", "unblock it first")?;
    look(page)?;

    page.click("#letters td button")?;
    page.until_text(
        STATUS,
        "the letter stays, because the address is blocked; unblock it first",
    )?;
    assert!(page.is_in_window(STATUS)?);

    page.click("#all")?;
    page.until_text("#confirm", "Send 19 letters again?Kept: 1.")?;
    page.click("#yes")?;
    page.until_text(STATUS, "Queued again: 19. Kept: 1.")?;
    assert_eq!(recipients_of_letters(page)?, json!(["ada@example.com"]));

    page.click("#addresses td button")?;
    page.until("document.querySelector('#blocked-addresses').hidden")?;
    page.click("#letters td button")?;
    page.until_text("#channels [data-member=sent]", "20")
}

fn rows_stay(browser: &mut Browser, width: u32) -> Result<(), Failed> {
    let page = &mut log_in(browser, width)?;
    mail(page, "ada@example.com", "Invoice")?;
    post(page, 1, "Plants", Some("daily 09:00"))?;
    until_rows(page, "#letters", 1)?;

    // Without a clock, the page loads its lists for each event, instead of once a second.
    page.value("performance.now = () => NaN, 0")?;

    // New letters go above the row under the mouse, and make their card higher, which moves the next one.
    for (list, count) in [("#letters", 1), ("#recurring", 4)] {
        let position = page.hover(&format!("{list} td button"))?;
        post(page, 4, "Sale", None)?;
        until_dead(page, count + 4)?;

        assert_eq!(recipients_of_letters(page)?[0], "Sale-3@example.com");
        page.click_at(&position)?;
        page.hover("h1")?;
        until_rows(page, "#letters", if list == "#letters" { 4 } else { 8 })?;
    }

    let left = recipients_of_letters(page)?.to_string();
    assert!(!left.contains("ada"), "{left}");
    page.until("document.querySelector('#repeated').hidden")?;

    // A finger has scrolled to the rows, and is about to tap.
    page.value("document.querySelector('#letters').scrollIntoView()")?;
    for (kind, points) in [
        ("touchStart", json!([{ "x": 1, "y": 1 }])),
        ("touchCancel", json!([])),
    ] {
        page.send_command(
            "Input.dispatchTouchEvent",
            &json!({ "type": kind, "touchPoints": points }),
        )?;
    }
    mail(page, "ben@example.com", "Invoice")?;
    until_dead(page, 9)?;
    assert_eq!(recipients_of_letters(page)?[0], "ben@example.com");
    assert_eq!(
        page.value("document.querySelectorAll('#letters tbody tr').length")?,
        8
    );

    // The rows are out of sight now.
    page.value("document.body.style.paddingBottom = '200vh', scrollTo(0, document.body.scrollHeight)")?;
    until_rows(page, "#letters", 9)
}

fn confirms_count(browser: &mut Browser, width: u32) -> Result<(), Failed> {
    let page = &mut log_in(browser, width)?;
    request(
        page,
        "PUT",
        "people/ben",
        Some(json!({ "email": "b@bücher.example" })),
    )?;
    mail(page, "ada@example.com", "Invoice")?;
    mail(page, "ben", "Café Zürich")?;
    until_rows(page, "#letters", 2)?;

    // "Find" is not pressed.
    page.write("#letters input", "bücher.example e-mail")?;
    page.click("#all")?;
    page.until_text(
        "#question",
        "Send 1 letter found by “bücher.example e-mail” again?",
    )?;
    until_rows(page, "#letters", 1)?;
    look(page)?;
    page.click("#no")?;
    page.until_text(STATUS, "Nothing was sent.")?;
    assert_eq!(recipients_of_letters(page)?, json!(["ben", "ada@example.com"]));

    // A letter that comes after the count is not covered by it.
    page.click("#all")?;
    page.until("document.querySelector('#confirm').open")?;
    mail(page, "cora@bücher.example", "Café")?;
    until_dead(page, 3)?;
    page.click("#yes")?;
    page.until_text(STATUS, "Queued again: 1.")?;
    assert_eq!(
        recipients_of_letters(page)?,
        json!(["cora@xn--bcher-kva.example", "ada@example.com"])
    );
    Ok(())
}

fn repeats_click(browser: &mut Browser, width: u32) -> Result<(), Failed> {
    let page = &mut log_in(browser, width)?;
    post(page, 2, "Invoice", None)?;
    post(page, 2, "Plants", Some("daily 09:00"))?;

    for (card, list, path) in [
        ("#dead-letters", "#letters", "dead-letters/"),
        ("#repeated", "#recurring", "notifications/"),
    ] {
        let button = format!("{list} td button");
        until_rows(page, list, 2)?;

        // The list cannot be loaded either, so it keeps the row.
        page.value(
            "window.workingFetch = fetch;
            fetch = (path, options) => path instanceof URL ? Promise.reject() : workingFetch(path, options); 0",
        )?;
        lose_next_response(page, path)?;
        page.click(&button)?;
        page.until_text(&format!("{card} > .bad"), "does not answer")?;

        page.click(&button)?;
        page.until_text(&format!("{card} > [role=status]:not(.bad)"), "has already")?;
        page.value("fetch = workingFetch, 0")?;
        page.hover("h1")?;
        until_rows(page, list, 1)?;
    }
    Ok(())
}
