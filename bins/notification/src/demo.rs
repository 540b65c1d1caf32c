//! Generated recipients and notifications, for a demonstration.

use std::time::Duration;

use backends::ErrorKind;
use bench::Rng;
use notification::{Center, Channels, Content, Faults, Notification, Priority};
use tokio::time::sleep;

/// Failures now and then, so that there are retries and dead letters. The shares are in parts per million.
pub(crate) const FAULTS: Faults = Faults {
    seed: 1,
    later: 60_000,
    unknown: 5_000,
    hang: 0,
    refused: 3_000,
    gone: 0,
};

const NAMES: [&str; 16] = [
    "ada",
    "barbara",
    "claude",
    "donald",
    "edsger",
    "frances",
    "grace",
    "hedy",
    "ivan",
    "john",
    "katherine",
    "leslie",
    "margaret",
    "niklaus",
    "radia",
    "tony",
];

const MESSAGES: [(&str, &str, Priority); 6] = [
    ("A new login", "Was it you?", Priority::Critical),
    ("Your code", "It is 314159.", Priority::Critical),
    ("It is on its way", "Your order has been shipped.", Priority::High),
    (
        "You have an answer",
        "Your comment has a reply.",
        Priority::Normal,
    ),
    (
        "This week",
        "What happened while you were away.",
        Priority::Normal,
    ),
    ("An offer", "Today only.", Priority::Low),
];

/// Sends a few notifications at a time, and sometimes many.
pub(crate) async fn run(center: Center) {
    const PAUSE: Duration = Duration::from_millis(60);

    let categories = center.recipients().categories().len() as u64;
    let mut rng = Rng::new(1, 0);
    loop {
        let count = if rng.below(100) == 0 { 1_500 } else { rng.below(6) };
        let mut notifications = Vec::new();
        for _ in 0..count {
            let name = NAMES[rng.below(NAMES.len() as u64) as usize];
            let Ok(to) = center.recipients().find_or_add(name).await else {
                return;
            };

            let (subject, text, priority) = MESSAGES[rng.below(MESSAGES.len() as u64) as usize];
            let notification = Notification::new(to)
                .priority(priority)
                .category(rng.below(categories) as u8);
            notifications.push(notification.content(Content::message(subject, text)));
        }

        if rng.below(50) == 0 {
            let name = NAMES[rng.below(NAMES.len() as u64) as usize];
            if let Some(recipient) = center.recipients().find(name) {
                // The first category may have no opt-out.
                let _ = center.recipients().opt_out(recipient, 0, Channels::ALL).await;
            }
        }

        // These notifications may be lost: if the queue is full, there is enough to see.
        if center
            .send_all(&notifications)
            .await
            .is_err_and(|error| error.kind() == ErrorKind::Closed)
        {
            return;
        }

        sleep(PAUSE).await;
    }
}
