//! The page of a service whose queue and recipients are on a server.

use std::{sync::Arc, time::Duration};

use notification::{Category, Center, Channel::Email, Recipients};
use testkit::{
    Backend, Browser, Failed, Setup, Suite, Trials,
    pages::{look, settled},
};

use super::{Refusing, log_in_at, serve_center};
use crate::{
    locations::Location,
    world::{LONG, noon},
};

pub(super) fn trials() -> Trials {
    let mut trials = Trials::default();
    for (server, is_compiled) in [
        (Backend::Postgres, cfg!(feature = "postgres")),
        (Backend::Redis, cfg!(feature = "redis")),
    ] {
        let setup = if is_compiled {
            Setup::asynchronous(async move |_: &&str, program| {
                let location = Location::new(&server.locate()?);
                Browser::with(program, |browser| resends_after_restart(browser, &location))
            })
        } else {
            Setup::not_compiled(server.name())
        };

        let suite = Suite::new(vec!["a_dead_letter_is_sent_again_after_a_restart"], |name| name)
            .on(Backend::Chromium, setup.also_needs(server))
            // Trials take turns in one browser.
            .deadline(Duration::from_mins(3));
        trials.add(server.name(), suite.into());
    }
    trials
}

/// Runs `job` with the URL of a service on the data at `location`, and ends that service.
fn with_service(location: &Location, job: impl FnOnce(&str) -> Result<(), Failed>) -> Result<(), Failed> {
    let clock = noon();
    let queue = settled(async {
        location
            .options()
            .await
            .clock(Arc::new(clock.clone()))
            .stand_by()
            .await
    })?;
    let recipients = settled(Recipients::open_by_name(
        [Category::new("news")],
        &[],
        Arc::new(queue.clone()),
    ))?;
    let center = Center::builder(Arc::new(recipients))
        .queue(queue.queue().clone())
        .clock(Arc::new(clock))
        .provider(Email, Arc::new(Refusing), vec![])
        .start()?;

    let result = job(&serve_center(center.clone())?);
    settled(center.close(LONG));
    settled(queue.hand_over());
    result
}

fn resends_after_restart(browser: &mut Browser, location: &Location) -> Result<(), Failed> {
    const WIDTH: u32 = 1_280;

    with_service(location, |url| {
        let page = &mut log_in_at(browser, url, WIDTH)?;
        page.write("#name", "ada")?;
        page.write("#email", "ada@example.com")?;
        page.click("#person button")?;
        page.until_text("#saved", "ada: ada@example.com")?;

        page.write("#to", "ada")?;
        page.click("#send button")?;
        page.until_text("#letters", "554")
    })?;

    with_service(location, |url| {
        let page = &mut log_in_at(browser, url, WIDTH)?;
        page.until_text("#letters", "ada, ada@example.com")?;
        page.click("#letters td button")?;
        page.until_text("#channels [data-member=sent]", "1")?;
        page.until("document.querySelector('#no-dead').checkVisibility()")?;
        look(page)
    })?;

    settled(location.remove());
    Ok(())
}
