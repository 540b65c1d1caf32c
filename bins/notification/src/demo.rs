//! Generated recipients and notifications, for a demonstration.

use std::time::Duration;

use backends::ErrorKind;
use bench::Rng;
use notification::{Center, Channels, Content, Faults, Notification, Priority, Recipients};
use tokio::time::sleep;

/// Failures now and then, so that there are retries and dead letters. The shares are in parts per million.
/// `later` is a refusal for now, `refused` one for good, and `unknown` a connection that breaks after the
/// message has arrived.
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

/// Subject, text and priority.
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

/// Sends a few notifications at a time, and sometimes many, until the center is closed.
pub(crate) async fn run(center: Center) {
    const PAUSE: Duration = Duration::from_millis(60);
    const BURST: u64 = 1_500;

    let mut rng = Rng::new(1, 0);
    loop {
        let count = if one_in(100, &mut rng) {
            BURST
        } else {
            rng.below(6)
        };
        let Ok(notifications) = generate(center.recipients(), count, &mut rng).await else {
            return;
        };

        if one_in(50, &mut rng) {
            opt_someone_out(center.recipients(), &mut rng).await;
        }

        // Other errors are ignored: if the queue is full, there is enough to see.
        if let Err(error) = center.send_all(&notifications).await
            && error.kind() == ErrorKind::Closed
        {
            return;
        }

        sleep(PAUSE).await;
    }
}

/// Makes `count` random notifications, and adds their recipients.
async fn generate(recipients: &Recipients, count: u64, rng: &mut Rng) -> backends::Result<Vec<Notification>> {
    let categories = recipients.categories().len() as u64;

    let mut notifications = Vec::new();
    for _ in 0..count {
        let to = recipients.find_or_add(pick(&NAMES, rng)).await?;
        let (subject, text, priority) = pick(&MESSAGES, rng);

        let notification = Notification::new(to)
            .priority(priority)
            .category(rng.below(categories) as u8)
            .content(Content::message(subject, text));
        notifications.push(notification);
    }
    Ok(notifications)
}

async fn opt_someone_out(recipients: &Recipients, rng: &mut Rng) {
    const FIRST_CATEGORY: u8 = 0;

    if let Some(recipient) = recipients.find(pick(&NAMES, rng)) {
        // This fails if the category is mandatory.
        let _ = recipients.opt_out(recipient, FIRST_CATEGORY, Channels::ALL).await;
    }
}

fn one_in(count: u64, rng: &mut Rng) -> bool {
    rng.below(count) == 0
}

fn pick<T: Copy>(choices: &[T], rng: &mut Rng) -> T {
    choices[rng.below(choices.len() as u64) as usize]
}
