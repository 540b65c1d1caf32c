//! A service that is started again with other categories.

use std::time::Duration;

use serde_json::{Value, json};
use testkit::{Scratch, Trials, eventually, tests};

use crate::{
    BINARY,
    gateway::{Gateway, ask},
    kills::{Service, Waiting},
};

const LONG: Duration = Duration::from_mins(1);
const ADA: &str = "+493012345678";

pub(crate) fn trials() -> Trials {
    tests![an_opt_out_stays_with_the_name_of_its_category].into()
}

fn an_opt_out_stays_with_the_name_of_its_category() {
    let folder = Scratch::new().unwrap();
    let gateway = Gateway::start();
    let flags = |categories| format!("--data '{}' --categories {categories}", folder.path().display());
    let start = |categories| Waiting::start(&flags(categories), &gateway).answers();

    let service = start("news,orders");
    let path = format!("/people/{ADA}/opt-outs/news/sms");
    assert_eq!(ask(service.1, "PUT", &path, &Value::Null).unwrap().0, 204);
    drop(service);

    // The first category of the first start stays the default.
    let service = start("billing,news,orders");
    assert_eq!(send(&service, Some("news")), "opted-out");
    assert_eq!(send(&service, None), "opted-out");
    assert_eq!(send(&service, Some("billing")), "sent");
    drop(service);

    let refused = BINARY.run(&format!(
        "serve --listen 127.0.0.1:0 --sms {} {}",
        gateway.url,
        flags("billing,letters")
    ));
    assert!(refused.stderr.contains("letters=news"), "{refused:?}");

    let service = start("billing,letters=news");
    assert_eq!(send(&service, Some("letters")), "opted-out");
    drop(service);

    let service = start("billing");
    assert_eq!(send(&service, Some("letters")), "400");
    assert_eq!(send(&service, None), "opted-out");
    drop(service);

    assert_eq!(send(&start("security!,billing,letters"), None), "opted-out");
}

/// Sends a text message, and returns the state in which it ends, or the status of the refusal.
fn send(service: &Service, category: Option<&str>) -> String {
    let notification = json!({ "to": ADA, "text": "Hi", "category": category });
    let (status, receipt) = ask(service.1, "POST", "/notifications", &notification).unwrap();
    if status != 202 {
        return status.to_string();
    }

    let state = || {
        let path = format!("/notifications/{}", receipt["id"]);
        let (_, status) = ask(service.1, "GET", &path, &Value::Null).unwrap();
        status["channels"]["sms"]["state"].as_str().unwrap().to_owned()
    };
    eventually(LONG, "the message ends", || {
        !matches!(&*state(), "queued" | "sending")
    });
    state()
}
