//! The manual's steps for a restore of recipients.

use std::{path::Path, sync::Arc};

use notification::{Channel, Disk, Links, RecipientId, Settings};
use serde_json::{Value, json};
use testkit::{Backend, Scratch, Test, Trials, block_on, manual, tests};

use crate::{
    gateway::{Gateway, ask},
    kills::Waiting,
};

pub(crate) fn trials() -> Trials {
    tests![|test, _program| test(); the_link_of_a_lost_recipient_unsubscribes_nobody_else]
        .on(Backend::Disk, Test::setup().at(manual::find("curl")))
        .into()
}

fn the_link_of_a_lost_recipient_unsubscribes_nobody_else() {
    // The directory is a backup from before the first recipient was added.
    let folder = Scratch::new().unwrap();
    let link = block_on(links(folder.path())).unsubscribe(RecipientId(0), 0, Channel::Email);
    let flags = format!("--data '{}'", folder.path().display());
    let service = Waiting::start(&flags, &Gateway::start()).answers();

    let command = manual::command("services.md", "127.0.0.1:8091/people").replace("10000]", "3]");
    manual::run(
        folder.path(),
        &command.replace("127.0.0.1:8091", &service.1.to_string()),
    );

    ask(service.1, "PUT", "/people/ben", &json!({})).unwrap();
    manual::run(
        folder.path(),
        &format!("curl -fsS -X POST http://{}{link}", service.1),
    );
    let (_, ben) = ask(service.1, "GET", "/people/ben", &Value::Null).unwrap();
    assert_eq!(ben["opt_outs"]["email"], json!([]));
}

async fn links(directory: &Path) -> Links {
    let disk = backends::Disk::open(directory).await.unwrap();
    let queue = Disk::open(disk, Settings::default(), Arc::new(clock::WallClock))
        .await
        .unwrap();
    Links::new("", queue.secret([7; 32]).await.unwrap())
}
