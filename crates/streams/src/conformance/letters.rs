//! What operators do with dead letters.

use super::*;
use crate::{DeadLetter, DeadLetters};

pub(super) fn cases() -> Vec<Case> {
    backends::cases![
        letters_stay_until_they_are_sent_back_or_discarded,
        a_letter_goes_back_to_the_group_that_failed_alone,
        letters_of_a_removed_group_stay,
    ]
}

/// Joins a group, and rejects `count` records.
async fn reject(f: &Fixture, group: &str, count: usize) -> Consumer {
    let consumer = f
        .join_with(group, options().dead_letters(Arc::clone(&f.dead)))
        .await;

    for _ in 0..count {
        let delivery = take_one(&consumer).await;
        assert!(consumer.reject(&delivery, &format!("gone {}", number(&delivery))));
    }
    consumer
}

fn reasons(letters: &[DeadLetter]) -> Vec<&str> {
    let mut reasons: Vec<_> = letters.iter().map(|letter| &*letter.origin.reason).collect();
    reasons.sort_unstable();
    reasons
}

async fn letters_stay_until_they_are_sent_back_or_discarded(f: Fixture) {
    f.append(keys(4, 1)).await;
    done(reject(&f, "billing", 4).await.close().await);
    let viewer = done(Consumer::join(&f.dead, "viewer", options()).await);
    handle(&viewer, 4).await;
    done(viewer.close().await);

    let letters = DeadLetters::new(&f.dead, &f.stream);
    let all = done(letters.list(100, |_| true).await);
    assert_eq!(reasons(&all), ["gone 0", "gone 1", "gone 2", "gone 3"]);
    assert_eq!(
        (&all[1].record, all[1].origin.attempts),
        (&Record::new("1").with_key("k0"), 1)
    );

    assert_eq!(done(letters.discard(|letter| letter.id == all[1].id).await), 1);
    assert_eq!(
        done(letters.redrive(|letter| letter.id == all[2].id).await).back,
        1
    );
    assert_eq!(
        done(letters.list(100, |_| true).await),
        [all[0].clone(), all[3].clone()]
    );
    assert_eq!(done(f.stream.waiting("billing").await), 1);
}

async fn a_letter_goes_back_to_the_group_that_failed_alone(f: Fixture) {
    let billing = f.join("billing").await;
    f.append(keys(1, 1)).await;
    done(reject(&f, "mails", 1).await.close().await);
    handle(&billing, 1).await;

    assert_eq!(done(crate::redrive(&f.dead, &f.stream).await).back, 1);
    done(f.stream.append_one(Record::new("1").with_key("k0")).await);

    assert_eq!(handle(&billing, 1).await["k0"], [1]);
    done(billing.flush().await);
    assert_eq!(done(f.stream.waiting("billing").await), 0);
    assert_eq!(handle(&f.join("mails").await, 2).await["k0"], [0, 1]);
}

async fn letters_of_a_removed_group_stay(f: Fixture) {
    if !f.stream.capability().leases || f.stream.groups().await.is_err() {
        return;
    }

    f.append(keys(1, 1)).await;
    done(reject(&f, "old", 1).await.close().await);
    done(f.stream.remove_group("old").await);

    let letters = DeadLetters::new(&f.dead, &f.stream);
    assert_eq!(kind_of(letters.redrive(|_| true).await), ErrorKind::Invalid);

    let (one, other) = tokio::join!(letters.list(9, |_| true), letters.list(9, |_| true));
    assert_eq!(
        (reasons(&done(one)), reasons(&done(other))),
        (vec!["gone 0"], vec!["gone 0"])
    );
}
