//! What a service remembers of its last start: the usage of its limits, and which channels had a server.

use std::{io, time::Duration};

use serde_json::{Value, json};
use testkit::{Backend, Scratch, Server, Test, Trials, eventually, tests, unique};

use crate::{
    BINARY,
    gateway::{Gateway, ask},
    waiting::{is_ready, post, serve, start_until},
};

const LONG: Duration = Duration::from_mins(1);

pub(crate) fn trials() -> Trials {
    let in_directory = tests![|test, _url| {
        let directory = Scratch::new()?;
        test(&format!("--data '{}'", directory.path().display()));
    };
        a_restart_leaves_only_the_rest_of_a_quota,
        a_channel_keeps_its_server_until_it_is_given_up,
        a_standby_that_lacks_a_channel_is_refused_before_it_is_needed,
    ];
    let on_servers = tests![|test, url| test(&format!("--backend {url} --name {}", unique("restart")));
        a_restart_leaves_only_the_rest_of_a_quota,
        a_channel_keeps_its_server_until_it_is_given_up,
        a_standby_that_lacks_a_channel_is_refused_before_it_is_needed,
    ];

    in_directory
        .on(Backend::Disk, Test::setup())
        .and(on_servers.on(Backend::Redis, Test::setup()))
        .into()
}

fn a_restart_leaves_only_the_rest_of_a_quota(storage: &str) {
    let gateway = Gateway::start();
    let flags = format!("{storage} --sms {} --limit 'sms 1/day burst 5'", gateway.url);

    for (posted, total) in [(3, 3), (4, 5)] {
        let mut service = serve(&flags);
        post(&service, "normal", posted);
        eventually(LONG, "the messages arrive", || gateway.count() >= total);

        // The workers finish what they have taken before the process ends.
        service.terminate().unwrap();
        assert_eq!(gateway.count(), total);
    }
}

fn a_channel_keeps_its_server_until_it_is_given_up(storage: &str) {
    let gateway = Gateway::start();
    let start = |flags: &str| serve(&format!("{storage} {flags}"));
    for _ in 0..2 {
        start("").terminate().unwrap();
    }

    // One message uses up the quota, so that the next one waits.
    let mut service = start(&format!("--sms {} --limit 'sms 1/day'", gateway.url));
    post(&service, "normal", 2);
    eventually(LONG, "the first message arrives", || gateway.count() == 1);
    service.terminate().unwrap();

    for other_flags in ["", "--demo", "--smtp none"] {
        let flags = format!("serve --listen 127.0.0.1:0 {storage} {other_flags}");
        BINARY.refuses(&flags, 2, "or --sms none");
    }

    let mut service = start(&format!("--sms {}", gateway.url));
    eventually(LONG, "the second message arrives", || gateway.count() == 2);
    service.terminate().unwrap();

    for flags in ["--sms none", ""] {
        let mut service = start(flags);
        send_and_wait(&service);
        service.terminate().unwrap();
    }
    assert_eq!(gateway.count(), 2);
}

fn a_standby_that_lacks_a_channel_is_refused_before_it_is_needed(storage: &str) {
    let gateway = Gateway::start();
    let mut owner = serve(&format!("{storage} --sms {}", gateway.url));

    let ended = BINARY.run(&format!("serve --listen 127.0.0.1:0 {storage}"));
    assert!(
        ended.code == Some(2) && ended.stderr.contains("or --sms none"),
        "{ended:?}"
    );
    send_and_wait(&owner);

    for flags in [&format!("--sms {}", gateway.url), "--sms none"] {
        let standby = start_until(&format!("{storage} {flags}"), |address| {
            let (_, reason) = ask(address, "GET", "/readyz", &Value::Null)?;
            let reason = reason.to_string();
            reason
                .contains("standing by")
                .then_some(())
                .ok_or_else(|| io::Error::other(reason))
        });

        owner.terminate().unwrap();
        eventually(LONG, "the standby takes over", || {
            is_ready(standby.addr()).is_ok()
        });
        owner = standby;
    }
    owner.terminate().unwrap();
}

/// Sends a text message, and waits until it counts as sent.
fn send_and_wait(service: &Server) {
    let notification = json!({ "to": "+12025550100", "text": "Hi", "channels": ["sms"] });
    let (_, receipt) = ask(service.addr(), "POST", "/notifications", &notification).unwrap();

    let path = format!("/notifications/{}", receipt["id"]);
    eventually(LONG, "the message is recorded", || {
        let (_, status) = ask(service.addr(), "GET", &path, &Value::Null).unwrap();
        status["channels"]["sms"]["state"] == "sent"
    });
}
