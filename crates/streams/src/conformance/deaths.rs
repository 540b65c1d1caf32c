//! Consumers that end, regularly or not.

use std::collections::BTreeSet;

use super::*;
use crate::{Ask, Hold, Member};

/// A short lease, so that dead consumers are detected soon.
fn options() -> Options {
    super::options().lease(Duration::from_secs(1))
}

pub(super) fn cases() -> Vec<Case> {
    backends::cases![
        what_a_dead_consumer_had_goes_to_the_others_in_order,
        a_leaving_member_hands_over_without_repeats,
        an_entry_that_kills_goes_to_the_dead_letters_alone,
        a_member_that_was_missed_begins_anew,
    ]
}

async fn what_a_dead_consumer_had_goes_to_the_others_in_order(f: Fixture) {
    f.append(keys(300, 30)).await;
    let first = f.join_with("g", options()).await;
    let mut handled = handle(&first, 100).await;
    done(first.flush().await);

    let lost = take(&first, 10).await;
    first.abandon();
    let next = done(Consumer::join(&f.other, "g", options()).await);

    let mut again = 0;
    while handled.values().map(Vec::len).sum::<usize>() < 300 {
        for delivery in take(&next, 50).await {
            let was_lost = lost.iter().any(|lost| lost.place() == delivery.place());
            assert!(!was_lost || delivery.attempt() == 2, "{delivery:?}");
            again += usize::from(was_lost);
            handled.entry(key(&delivery)).or_default().push(number(&delivery));
            next.ack(&delivery);
        }
    }

    assert_eq!(handled, expected(300, 30));
    assert_eq!(again, lost.len());
}

/// A member is silent for longer than its lease, while another one works and leaves.
async fn a_member_that_was_missed_begins_anew(f: Fixture) {
    const LEASE: Duration = Duration::from_millis(300);

    if !f.stream.capability().leases {
        return;
    }

    let places = f.append(keys(8, 8)).await;
    let mut first = done(Stream::join(&f.stream, "g", LEASE).await);
    let hold = done(first.beat(&[]).await);
    let fetched = fetch(&mut first, places.len()).await;

    let mut other = done(Stream::join(&f.other, "g", LEASE).await);
    while done(other.beat(&[]).await).partitions.len() < hold.partitions.len() {
        tokio::task::yield_now().await;
    }

    fetch(&mut other, places.len()).await;
    let (handled, left) = places.split_at(3);

    done(
        other
            .exchange(&Ask {
                done: handled.to_vec(),
                flush: true,
                ..Ask::default()
            })
            .await,
    );

    done(other.leave().await);

    assert_eq!(
        done(first.beat(&[]).await),
        Hold::default(),
        "what it has of before is not to be handled"
    );

    assert_eq!(done(first.beat(&[]).await).partitions, hold.partitions);
    assert_eq!(
        fetch(&mut first, left.len()).await,
        left.iter().copied().collect()
    );
    assert_eq!(fetched.len(), places.len());
    done(first.leave().await);
}

/// Fetches `count` entries, and panics if one comes twice.
async fn fetch(member: &mut Box<dyn Member>, count: usize) -> BTreeSet<Place> {
    let mut places = BTreeSet::new();
    while places.len() < count {
        let fetched = done(
            member
                .exchange(&Ask {
                    room: 100,
                    ..Ask::default()
                })
                .await,
        );

        assert!(
            fetched
                .entries
                .into_iter()
                .all(|entry| places.insert(entry.place)),
            "{places:?}"
        );
    }

    places
}

async fn a_leaving_member_hands_over_without_repeats(f: Fixture) {
    f.append(keys(400, 400)).await;
    let mut seen = BTreeMap::new();
    for round in 0..4 {
        let consumer = f.join("g").await;
        // The entries are being handled when the consumer is closed.
        let taken = take(&consumer, 20).await;

        let handle = async {
            tokio::task::yield_now().await;
            consumer.ack_all(&taken)
        };

        let (closed, acked) = tokio::join!(consumer.close(), handle);
        done(closed);
        assert_eq!(acked, taken.len(), "round {round}");
        taken
            .iter()
            .for_each(|delivery| *seen.entry(number(delivery)).or_insert(0) += 1);
    }

    let rest = 400 - seen.len();
    for numbers in handle(&f.join("g").await, rest).await.into_values() {
        numbers
            .into_iter()
            .for_each(|number| *seen.entry(number).or_insert(0) += 1);
    }

    assert!(
        seen.len() == 400 && seen.values().all(|count| *count == 1),
        "some came twice: {seen:?}"
    );
}

async fn an_entry_that_kills_goes_to_the_dead_letters_alone(f: Fixture) {
    const KILLER: usize = 17;

    f.append(keys(60, 60)).await;
    let options = || options().attempts(3).dead_letters(Arc::clone(&f.dead));
    let mut handled = Vec::new();

    let mut deaths = 0;
    while handled.len() < 59 {
        let consumer = f.join_with("g", options()).await;
        'life: while handled.len() < 59 {
            for delivery in take(&consumer, 60).await {
                if number(&delivery) == KILLER {
                    deaths += 1;
                    break 'life;
                }

                handled.push(number(&delivery));
                consumer.ack(&delivery);
                done(consumer.flush().await);
            }
        }

        if handled.len() < 59 {
            consumer.abandon();
        } else {
            done(consumer.close().await);
        }

        assert!(deaths <= 3, "it kills for ever: {handled:?}");
    }

    let doctor = done(Consumer::join(&f.dead, "doctor", super::options()).await);
    assert_eq!(number(&take_one(&doctor).await), KILLER);
    expect_nothing(&doctor).await;
    handled.sort_unstable();
    handled.dedup();
    assert_eq!(handled.len(), 59);
}
