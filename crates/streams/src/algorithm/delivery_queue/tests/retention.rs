//! Entries that their backend is about to delete.

use super::*;

const GRACE: Duration = Duration::from_secs(1);
const MONTH: Outcome = Outcome::Postponed(Duration::from_hours(30 * 24));

/// A queue with its driver and a handler. Attempts never run out.
struct World {
    queue: DeliveryQueue,
    now: Time,
    keys: Vec<&'static str>,
    /// The offsets of the attempts, and of each write of letters.
    attempts: Vec<u64>,
    writes: Vec<Vec<u64>>,
}

impl World {
    fn new() -> Self {
        Self {
            queue: queue(u32::MAX),
            now: at(1),
            keys: Vec::new(),
            attempts: Vec::new(),
            writes: Vec::new(),
        }
    }

    fn append(&mut self, key: &'static str, count: usize) {
        for _ in 0..count {
            push(&mut self.queue, key, self.keys.len() as u64, 0);
            self.keys.push(key);
        }
    }

    fn expire_before(&mut self, offset: u64) {
        let ends = vec![EntryId::at_offset(0, offset)];
        self.queue.set_expiring(Expiring { ends, grace: GRACE });
    }

    /// Takes a turn every 10 ms. The handler returns `None` for a success.
    fn run(&mut self, time: Duration, handle: impl Fn(u64, u32) -> Option<Outcome>) {
        let end = self.now + time;
        while self.now < end {
            self.now = self.now + 10 * MILLI;
            self.queue.tick(self.now);
            self.drive();

            for delivery in take(&mut self.queue, self.now, 1) {
                self.attempts.push(delivery.id.offset());
                match handle(delivery.id.offset(), delivery.attempt) {
                    Some(outcome) => _ = self.queue.fail(delivery.ticket, self.now, outcome, "no"),
                    None => _ = self.queue.ack(delivery.ticket),
                }
            }
        }
    }

    fn drive(&mut self) {
        let dead = self.queue.dead();
        for letter in &dead {
            assert_eq!(letter.record().payload(), &letter.id().offset().to_string());
            self.queue.finish_dead(letter.id(), true);
        }
        if !dead.is_empty() {
            self.writes
                .push(dead.iter().map(|letter| letter.id().offset()).collect());
        }

        self.queue.start_retries();
        self.queue.retries_stored();

        let found = self.queue.wanted_records().into_iter().map(|id| {
            let record = Record::new(id.offset().to_string()).with_key(self.keys[id.offset() as usize]);
            (
                id,
                Some(Loaded {
                    record,
                    expires: NEVER,
                }),
            )
        });
        self.queue.reload(found.collect());
    }

    fn letters(&self) -> Vec<u64> {
        self.writes.concat()
    }
}

#[test]
fn a_failing_or_postponed_entry_becomes_a_letter_only_once_it_is_expiring() {
    for (outcome, key) in [
        (Outcome::Failed, "a"),
        (Outcome::Failed, ""),
        (MONTH, "a"),
        (MONTH, ""),
    ] {
        let mut world = World::new();
        world.append(key, 1);
        world.append("b", 1);

        let ends = vec![EntryId::at_offset(0, 0), EntryId::at_offset(1, 9)];
        world.queue.set_expiring(Expiring { ends, grace: GRACE });
        world.run(5 * GRACE, |_, _| Some(outcome));
        assert_eq!(world.letters(), [0; 0]);

        world.expire_before(1);
        world.run(5 * GRACE, |_, _| Some(outcome));
        assert_eq!((world.letters(), world.queue.len()), (vec![0], 1));
    }
}

#[test]
fn the_backlog_of_a_failing_key_leaves_in_order_and_in_few_writes() {
    // The smaller buffers drop the records of the backlog, and the last one also that of a long pause.
    for (entries, bytes) in [(10_000, usize::MAX), (1_000, usize::MAX), (10_000, 200_000)] {
        for outcome in [Outcome::Failed, MONTH] {
            let mut world = World::new();
            (
                world.queue.rules.max_buffered,
                world.queue.rules.max_buffered_bytes,
            ) = (entries, bytes);
            world.append("a", 3_000);

            for _ in 0..6 {
                world.expire_before(2_990);
                world.run(GRACE, |_, _| Some(outcome));
            }
            assert!(
                world.letters().into_iter().eq(0..2_990),
                "{entries} {bytes} {outcome:?}"
            );
            assert!(world.writes.len() < 50, "{} writes", world.writes.len());

            // The key goes on with its recent entries.
            world.attempts.dedup();
            assert!(
                world.attempts.iter().copied().eq((0..10).chain([2_990])),
                "{:?}",
                world.attempts
            );
        }
    }
}

#[test]
fn an_old_backlog_that_waits_for_a_healthy_handler_becomes_no_letter() {
    let mut world = World::new();
    world.append("a", 200);
    world.append("", 200);
    // An earlier consumer has crashed with these.
    (400..600).for_each(|offset| push(&mut world.queue, "", offset, 1));

    // Some fail once, and their retries then wait for the handler for longer than the grace time.
    for _ in 0..10 {
        world.expire_before(600);
        world.run(GRACE, |offset, attempt| {
            (offset % 50 == 0 && attempt == 1 + u32::from(offset >= 400)).then_some(Outcome::Failed)
        });
    }
    assert_eq!((world.letters(), world.queue.len()), (vec![], 0));
}

#[test]
fn entries_that_always_fail_cost_the_others_of_their_key_nothing() {
    let mut world = World::new();
    world.append("a", 40);
    world.expire_before(40);

    // There are more than ten, but not in a row.
    let poisoned = || (0..9).chain(10..19).chain([30]);
    world.run(10 * GRACE, |offset, attempt| {
        let fails = poisoned().any(|poisoned| poisoned == offset) || (offset == 31 && attempt == 1);
        fails.then_some(Outcome::Failed)
    });
    assert_eq!((world.letters(), world.queue.len()), (poisoned().collect(), 0));
}

#[test]
fn a_longer_retention_keeps_a_postponement_whole() {
    let mut world = World::new();
    world.queue.rules.max_buffered_bytes = 1;
    world.append("a", 1);
    world.run(2 * GRACE, |_, _| Some(MONTH));

    // The record is not in memory, so its letter has to wait for a read.
    world.expire_before(1);
    world.expire_before(0);
    world.run(2 * GRACE, |_, _| None);
    assert_eq!((world.letters(), world.attempts), (vec![], vec![0]));
}
