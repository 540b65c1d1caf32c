//! The manual's steps for a restore of recipients.

use std::{path::Path, sync::Arc};

use notification::{Category, Channel, Disk, Links, RecipientId, Recipients, Settings};
use serde_json::{Value, json};
use testkit::{Backend, Scratch, Test, Trials, block_on, manual, tests};

use crate::{
    gateway::{Gateway, ask},
    kills::Waiting,
};

pub(crate) fn trials() -> Trials {
    tests![|test, _program| test(); the_link_of_a_lost_recipient_unsubscribes_nobody_else]
        .on(Backend::Disk, Test::setup().at(manual::find("curl")))
        .and(tests![a_link_with_a_name_needs_no_placeholders])
        .into()
}

fn a_link_with_a_name_needs_no_placeholders() {
    // The backup has Ada, but not Ben.
    let folder = Scratch::new().unwrap();
    let [of_ada, of_ben] = block_on(async {
        let lost = Recipients::new([Category::new("news")]).unwrap();
        let ids = [lost.find_or_add("ada").await, lost.find_or_add("ben").await];
        let links = links(folder.path()).await;
        ids.map(|id| links.unsubscribe(&lost, id.unwrap(), 0, Channel::Email))
    });
    let flags = format!("--data '{}'", folder.path().display());
    let service = Waiting::start(&flags, &Gateway::start()).answers();
    let request = |method, path: &str| ask(service.1, method, path, &json!({})).unwrap();

    for (name, link, status, opt_outs) in [
        ("ada", of_ada, 200, json!(["news"])),
        ("cid", of_ben, 404, json!([])),
    ] {
        let person = format!("/people/{name}");
        request("PUT", &person);
        assert_eq!(request("POST", &link).0, status);
        assert_eq!(request("GET", &person).1["opt_outs"]["email"], opt_outs);
    }
}

fn the_link_of_a_lost_recipient_unsubscribes_nobody_else() {
    // The directory is a backup from before the first recipient was added.
    let folder = Scratch::new().unwrap();
    // Like a link of 0.1.12, this one is tied to no name.
    let nobody = Recipients::new([Category::new("news")]).unwrap();
    let link = block_on(links(folder.path())).unsubscribe(&nobody, RecipientId(0), 0, Channel::Email);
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
    let disk = Disk::open(disk, Settings::default(), Arc::new(clock::WallClock))
        .await
        .unwrap();
    Links::new("", disk.queue().secret([7; 32]).await.unwrap())
}
