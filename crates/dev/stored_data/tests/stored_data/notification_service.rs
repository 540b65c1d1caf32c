//! Writes what only `patterns notification serve` reads: the channels that have had a server, the usage of `--limit`,
//! and the address in an unsubscribe link. The checks need the command, so they are in `tests/cli/stored.rs` of
//! `patterns`.

use std::{fs, path::Path};

use backends::Backend;
use notification::{Category, Channel, Links, Profile, Queue, Recipients};
use serde_json::json;
use stored_data::{Gateway, Release};
use testkit::{HttpClient, Server, block_on, eventually};

use crate::{
    Result,
    time::{CENTURY, DAY, DEADLINE, START},
};

/// This bucket takes almost a century to refill the [`SENT`] tokens.
const BUCKET: &str = "sms 1/365day burst 100";
const SENT: u64 = 97;

pub(crate) fn write(patterns: &Path, release: &Release) -> Result {
    let directory = release.directory.join("notification-service");
    use_bucket(patterns, &directory)?;

    block_on(async {
        let backend = Backend::open(&directory.display().to_string()).await?;
        let (queue, store) = notification::open(&backend, "main").await?;
        use_sliding_window(&queue).await?;

        let categories = [Category::new("news")];
        let recipients = Recipients::open_by_name(categories, &[], store).await?;
        let link = link_to_former_address(&recipients, &Links::open("", &queue).await?).await?;
        fs::write(release.directory.join("unsubscribe-link"), link)?;

        drop((recipients, queue));
        Ok(backend.close().await?)
    })
}

fn use_bucket(patterns: &Path, directory: &Path) -> Result {
    let gateway = Gateway::start()?;
    let arguments = |port: u16, _: &Path| {
        let flags = format!(
            "notification serve --listen 127.0.0.1:{port} --sms {}",
            gateway.url()
        );
        let data = directory.display().to_string();
        let words = flags.split(' ').chain(["--limit", BUCKET, "--data", &data]);
        words.map(str::to_owned).collect()
    };
    let mut service = Server::start(patterns, arguments, HttpClient::check_ready)?;

    let phones: Vec<_> = (0..SENT).map(|index| format!("+120255501{index:02}")).collect();
    let body = json!({ "to": phones, "text": "Hi", "channels": ["sms"] });
    let response = HttpClient::connect(service.addr())?.request("POST /notifications", &body.to_string())?;
    assert_eq!(response.status, 202, "{}", response.body);

    eventually(DEADLINE, "the messages arrive", || gateway.count() == SENT);
    Ok(service.terminate()?)
}

/// Stores seven tokens as a service would whose clock is in the next century. Until then, they count as taken just
/// now. The command has no clock to set, and what it stores today would expire within a year.
async fn use_sliding_window(queue: &Queue) -> Result {
    let micros = |days: u64| (START + CENTURY.as_secs() + days * DAY.as_secs()) * 1_000_000;
    let usage = format!("{} 3\n{} 4", micros(0), micros(10));

    let name = "limit sms 31536000s sliding-window-log";
    Ok(queue.set(name, usage.as_bytes()).await?)
}

/// Returns the link in a mail to an address that its recipient has left since.
async fn link_to_former_address(recipients: &Recipients, links: &Links) -> Result<String> {
    let at = |email: &str| Profile {
        email: Some(email.into()),
        ..Profile::default()
    };

    let ada = recipients.find_or_add("ada").await?;
    recipients.update(ada, at("old@example.com")).await?;
    let link = links.unsubscribe(recipients, ada, 0, Channel::Email);
    recipients.update(ada, at("new@example.com")).await?;
    Ok(link)
}
