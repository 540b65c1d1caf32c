//! Checks the events of a history against the guarantees of a service.
//!
//! A *history* is one test run, in which items are submitted and the service calls a handler for each, again
//! after a failure. The model replays the recorded events in order, and counts the calls of each item. An
//! item that the service gives up is a *dead letter*. All times count from the start of the history.
//!
//! A crash may lose what a process has not stored yet, so each one lets the counts of the items before it be
//! off by one. A fault of the server does so at its beginning and at its end. Without either, every count is
//! exact. The permitted deviation of an item is its *slack*.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use super::{
    history::{Outcome, Time},
    steady::Disruption,
    trace::{DeadLetter, Event, Receipt},
};

/// Stored times are rounded, and a server has a clock of its own.
const CLOCK_TOLERANCE: Duration = Duration::from_millis(5);
/// On the paused clock, the time of a retry survives a crash that comes this long after the failure.
const STORE_TIME: Duration = Duration::from_secs(1);

/// The slack of items whose counts a restore or a release may have changed in any way.
const ANY_SLACK: u32 = 1 << 20;

/// What a service promises beyond handling every accepted item, and repeating none after clean stops.
#[derive(Clone, Copy, Debug, Default)]
pub struct Guarantees {
    /// The items of a key are handled in order, and one at a time.
    pub is_ordered: bool,
    /// An item becomes a dead letter after this many attempts; `None` if it never does.
    pub max_attempts: Option<u32>,
    /// The pause after the first failure, which doubles with each further one.
    pub first_pause: Duration,
    /// The longest pause.
    pub max_pause: Duration,
    /// The count of attempts and the time of the next one survive a crash.
    pub is_durable: bool,
    /// An item becomes a dead letter this long after its submission; `None` if it never does.
    pub max_age: Option<Duration>,
}

/// Checks a whole history. Returns the first violation.
pub(super) fn check(events: &[(Duration, Event)], guarantees: &Guarantees, time: Time) -> Result<(), String> {
    let mut model = Model {
        guarantees,
        time,
        has_faults: events.iter().any(|(_, event)| {
            matches!(
                event,
                Event::Injected(_) | Event::Began(Disruption::FullServer | Disruption::Restore)
            )
        }),
        has_crashed: false,
        interrupting: BTreeSet::new(),
        accepted: accepted_ids(events),
        items: BTreeMap::new(),
        ids_by_key: BTreeMap::new(),
    };

    for (at, event) in events {
        model
            .apply(*at, event)
            .map_err(|reason| format!("{reason}, at {:.3} {event:?}", at.as_secs_f64()))?;
    }

    check_complete(events)
}

/// Checks that every accepted item is handled or dead.
pub(super) fn check_complete(events: &[(Duration, Event)]) -> Result<(), String> {
    let mut missing = accepted_ids(events);
    for (_, event) in events {
        match event {
            Event::Returned {
                id,
                outcome: Some(Outcome::Done),
                ..
            } => _ = missing.remove(id),
            Event::DeadLetterFound(letter) => _ = missing.remove(&letter.id),
            _ => {}
        }
    }

    if missing.is_empty() {
        Ok(())
    } else {
        Err(format!("lost: the items {missing:?} were never handled"))
    }
}

/// The accepted items, without those that a restore has lost.
fn accepted_ids(events: &[(Duration, Event)]) -> BTreeSet<usize> {
    let mut accepted = BTreeSet::new();
    let mut backup = BTreeSet::new();

    for (_, event) in events {
        match event {
            Event::Acknowledged {
                id,
                receipt: Receipt::Accepted,
            } => _ = accepted.insert(*id),
            Event::BackedUp => backup.clone_from(&accepted),
            Event::Began(Disruption::Restore) => accepted.clone_from(&backup),
            _ => {}
        }
    }

    accepted
}

struct Model<'a> {
    guarantees: &'a Guarantees,
    time: Time,
    /// Whether the history has any fault of the server. A process may then lose its lease, the right to its
    /// work, and go on beside its successor.
    has_faults: bool,
    /// Whether a process has crashed so far.
    has_crashed: bool,
    /// The processes whose stop has interrupted a call.
    interrupting: BTreeSet<usize>,
    /// The ids of the items whose submission was confirmed at any time of the history.
    accepted: BTreeSet<usize>,
    items: BTreeMap<usize, ItemState>,
    ids_by_key: BTreeMap<u64, Vec<usize>>,
}

#[derive(Default)]
struct ItemState {
    key: Option<u64>,
    submitted_at: Duration,
    /// Calls that have used an attempt, including those in progress.
    attempts: u32,
    /// The attempt number that the service passed to the last call, or `attempts` if it passed none. 0 before
    /// the first call.
    last_attempt: u32,
    /// Calls that failed or were dropped.
    failures: u32,
    /// By how much the service's counts may differ from ours. It starts at 1 in a history with faults, and
    /// otherwise at 0.
    slack: u32,
    /// Whether a process crashed before the submission. Its successor may suspect that it had fetched the
    /// item, and skip one number.
    follows_crash: bool,
    /// Whether a stop has interrupted a call. To tell the handler so, the service may skip one number, however
    /// many stops there were.
    was_interrupted: bool,
    /// The processes with a call in progress.
    callers: Vec<usize>,
    /// The pause that the next call has to respect.
    retry: Option<Retry>,
    is_done: bool,
    is_refused: bool,
    is_dead: bool,
}

#[derive(Clone, Copy)]
struct Retry {
    failed_at: Duration,
    not_before: Duration,
}

impl Model<'_> {
    fn apply(&mut self, at: Duration, event: &Event) -> Result<(), String> {
        match *event {
            Event::Submitted(item) => {
                let state = ItemState {
                    key: item.key,
                    submitted_at: at,
                    slack: self.has_faults.into(),
                    follows_crash: self.has_crashed,
                    ..ItemState::default()
                };
                self.items.insert(item.id, state);
                if let Some(key) = item.key {
                    self.ids_by_key.entry(key).or_default().push(item.id);
                }
            }
            Event::Called { id, process, attempt } => {
                self.check_order(at, id)?;
                self.begin_call(at, id, process, attempt)?;
            }
            Event::Returned { id, process, outcome } => self.end_call(at, id, process, outcome)?,
            Event::Interrupted { id, process } => {
                self.interrupting.insert(process);
                let item = self.item(id)?;
                item.callers.retain(|caller| *caller != process);
                item.attempts -= 1;
                item.was_interrupted = true;
            }
            Event::DeadLetterFound(letter) => self.record_dead_letter(at, letter)?,
            // A stop may report the calls that it has interrupted.
            Event::Stopped {
                process,
                error: Some(_),
            } if self.interrupting.contains(&process) && !self.has_faults => {}
            // Only a fault of the server excuses a stop that fails. Such a stop then counts as a crash.
            Event::Stopped { error: Some(_), .. } if !self.has_faults => {
                return Err("unclean stop: nothing was wrong with the server".to_owned());
            }
            Event::Killed { process }
            | Event::Stopped {
                process,
                error: Some(_),
            } => self.crash(at, process),
            Event::Stopped { process, error: None } => {
                let has_call = self.items.values().any(|item| item.callers.contains(&process));
                if has_call && !self.has_faults {
                    return Err("unclean stop: a call is still in progress".to_owned());
                }
            }
            Event::Injected(_)
            | Event::Healed(_)
            | Event::Began(Disruption::FullServer)
            | Event::Ended(Disruption::FullServer) => self.add_slack(1),
            Event::Began(Disruption::Restore) | Event::Ended(Disruption::Release) => {
                self.add_slack(ANY_SLACK);
            }
            Event::Acknowledged { .. }
            | Event::Started { .. }
            | Event::Stopping { .. }
            | Event::Began(_)
            | Event::Ended(_)
            | Event::BackedUp
            | Event::Observed(_) => {}
        }

        Ok(())
    }

    fn add_slack(&mut self, slack: u32) {
        self.items.values_mut().for_each(|item| item.slack += slack);
    }

    /// Checks that a call of item `id` may begin: no call of it is in progress and, if the service keeps
    /// order, none of its key either, and all earlier items of its key are finished.
    fn check_order(&self, at: Duration, id: usize) -> Result<(), String> {
        let ordered_key = match self.items.get(&id) {
            Some(item) if self.guarantees.is_ordered => item.key,
            _ => None,
        };

        let alone = [id];
        let ids = ordered_key.map_or(&alone[..], |key| &self.ids_by_key[&key]);

        for &other_id in ids {
            let Some(other) = self.items.get(&other_id) else {
                continue;
            };

            if !other.callers.is_empty() && !self.has_faults {
                return Err(format!("overlap: a call of item {other_id} is in progress"));
            }

            // Ids follow the order of submission. An item that was never confirmed may not have been stored.
            let must_be_finished = other_id < id && self.accepted.contains(&other_id);
            let may_be_finished = other.is_done || other.may_be_dead(at, self.guarantees, self.time);
            if must_be_finished && !may_be_finished {
                return Err(format!(
                    "out of order: item {other_id} of the same key is not handled"
                ));
            }
        }

        Ok(())
    }

    /// Counts the start of a call, and checks its attempt number and its time.
    fn begin_call(
        &mut self,
        at: Duration,
        id: usize,
        process: usize,
        attempt: Option<u32>,
    ) -> Result<(), String> {
        let Self {
            guarantees,
            has_faults,
            ..
        } = *self;

        let item = self.item(id)?;
        item.attempts += 1;
        item.last_attempt = attempt.unwrap_or(item.attempts);
        item.callers.push(process);

        if (item.is_done || item.is_refused) && item.slack == 0 {
            return Err("handled twice: there was no crash".to_owned());
        }

        // A service that does not store its counts may start again from 1 after a crash.
        let has_reliable_count = guarantees.is_durable || item.slack == 0;
        if has_reliable_count && !item.is_plausible_attempt(item.last_attempt) {
            return Err(format!("wrong attempt: this is call {}", item.attempts));
        }

        let exceeds_max = guarantees
            .max_attempts
            .is_some_and(|max| item.attempts > max + item.slack);
        if has_reliable_count && exceeds_max {
            return Err(format!("too many attempts: this is call {}", item.attempts));
        }

        match item.retry.take() {
            Some(retry) if at + CLOCK_TOLERANCE < retry.not_before && !has_faults => Err(format!(
                "early retry: it is due at {:.3}",
                retry.not_before.as_secs_f64()
            )),
            _ => Ok(()),
        }
    }

    /// Records how a call ended, and when the next one is due. `outcome` is `None` if the call was dropped.
    fn end_call(
        &mut self,
        at: Duration,
        id: usize,
        process: usize,
        outcome: Option<Outcome>,
    ) -> Result<(), String> {
        let guarantees = self.guarantees;
        let item = self.item(id)?;
        item.callers.retain(|caller| *caller != process);

        match outcome {
            Some(Outcome::Done) => item.is_done = true,
            Some(Outcome::Refused) => item.is_refused = true,
            Some(Outcome::Failed) => {
                item.failures += 1;
                // The fewest failures that the service may know of, which gives the shortest pause that is
                // correct.
                let known_failures = item.failures.saturating_sub(item.slack).min(item.last_attempt);
                item.retry = Some(Retry {
                    failed_at: at,
                    not_before: at + guarantees.pause(known_failures),
                });
            }
            Some(Outcome::Deferred(pause)) => {
                // A deferred call uses no attempt, so take back the one that `begin_call` has counted.
                item.attempts -= 1;
                item.retry = Some(Retry {
                    failed_at: at,
                    not_before: at + pause,
                });
            }
            // A dropped call has timed out. Its pause began at the timeout, which may be earlier than the
            // drop, so no due time is checked.
            None => item.failures += 1,
        }

        Ok(())
    }

    fn record_dead_letter(&mut self, at: Duration, letter: DeadLetter) -> Result<(), String> {
        let Self { guarantees, time, .. } = *self;
        let item = self.item(letter.id)?;

        if !item.may_be_dead(at, guarantees, time) {
            return Err(format!("early dead letter: there were {} calls", item.attempts));
        }

        if (item.is_done || item.is_dead) && item.slack == 0 {
            return Err("needless dead letter: the item was handled or dead already".to_owned());
        }

        if letter
            .attempts
            .is_some_and(|attempts| !item.is_plausible_attempt(attempts))
        {
            return Err(format!("wrong attempt: there were {} calls", item.attempts));
        }

        item.is_dead = true;
        Ok(())
    }

    /// Applies the crash of a process: its calls end, every item gets more slack, and pauses that may not
    /// have been stored are forgotten.
    fn crash(&mut self, at: Duration, process: usize) {
        self.has_crashed = true;
        // In real time, nothing bounds how long a write takes.
        let keeps_pauses = self.guarantees.is_durable && self.time == Time::Paused;

        for item in self.items.values_mut() {
            item.slack += 1;
            item.callers.retain(|caller| *caller != process);

            let was_stored = item.retry.is_some_and(|retry| at >= retry.failed_at + STORE_TIME);
            if !keeps_pauses || !was_stored {
                item.retry = None;
            }
        }
    }

    fn item(&mut self, id: usize) -> Result<&mut ItemState, String> {
        self.items
            .get_mut(&id)
            .ok_or_else(|| "unknown item: it was never submitted".to_owned())
    }
}

impl ItemState {
    /// Whether a number of attempts that the service states fits the calls so far.
    fn is_plausible_attempt(&self, stated: u32) -> bool {
        let max =
            self.attempts + self.slack + u32::from(self.follows_crash) + u32::from(self.was_interrupted);
        (self.attempts.saturating_sub(self.slack)..=max).contains(&stated)
    }

    /// Whether the service may have given up the item: it was refused, it is too old, or its attempts may be
    /// used up. Each crash may have used one attempt without a call.
    ///
    /// The handler must have been called at least once. The exception is real time with two or more crashes,
    /// which may each have come between storing an attempt and making the call. On the paused clock, no time
    /// passes between those two.
    fn may_be_dead(&self, at: Duration, guarantees: &Guarantees, time: Time) -> bool {
        if guarantees
            .max_age
            .is_some_and(|max_age| at + CLOCK_TOLERANCE >= self.submitted_at + max_age)
        {
            return true;
        }

        let Some(max_attempts) = guarantees.max_attempts else {
            return false;
        };
        if self.is_refused {
            return true;
        }

        // A crash before the submission counts only if there is other slack as well.
        let mut crashes = self.slack;
        if self.follows_crash && self.slack > 0 {
            crashes += 1;
        }

        let was_called = self.last_attempt > 0;
        let may_have_missed_calls = time == Time::Real && crashes >= 2;
        let may_be_exhausted = self.attempts + crashes >= max_attempts;
        may_be_exhausted && (was_called || may_have_missed_calls)
    }
}

impl Guarantees {
    /// The pause after this many failures.
    fn pause(&self, failures: u32) -> Duration {
        let factor = 2_u32.saturating_pow(failures.saturating_sub(1));
        self.first_pause.saturating_mul(factor).min(self.max_pause)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::operations::Item;

    const GUARANTEES: Guarantees = Guarantees {
        is_ordered: true,
        max_attempts: Some(2),
        first_pause: Duration::from_secs(10),
        max_pause: Duration::from_secs(10),
        is_durable: true,
        max_age: None,
    };

    /// The verdict on two items of one key. `a1` calls the first with attempt 1; `a+` and `a-` end the call;
    /// `a~` interrupts it; `a!` is its dead letter; `kill` and `stop` end the process; `.` is five seconds.
    fn verdict(text: &str) -> String {
        let mut events = Vec::new();
        let mut at = Duration::ZERO;
        let mut process = 0;

        for id in 0..2 {
            events.push((at, Event::Submitted(Item { id, key: Some(0) })));

            events.push((
                at,
                Event::Acknowledged {
                    id,
                    receipt: Receipt::Accepted,
                },
            ));
        }

        for word in text.split(' ') {
            let id = usize::from(word.starts_with('b'));
            let event = match (word, &word[1..]) {
                (".", _) => {
                    at += Duration::from_secs(5);
                    continue;
                }
                ("kill", _) => Event::Killed { process },
                ("stop", _) => Event::Stopped { process, error: None },
                (_, "+") => Event::Returned {
                    id,
                    process,
                    outcome: Some(Outcome::Done),
                },
                (_, "-") => Event::Returned {
                    id,
                    process,
                    outcome: Some(Outcome::Failed),
                },
                (_, "~") => Event::Interrupted { id, process },
                (_, "!") => Event::DeadLetterFound(DeadLetter { id, attempts: None }),
                (_, attempt) => Event::Called {
                    id,
                    process,
                    attempt: attempt.parse().ok(),
                },
            };

            // Later events belong to the successor of the process.
            process += usize::from(matches!(word, "kill" | "stop"));
            events.push((at, event));
        }

        match check(&events, &GUARANTEES, Time::Paused) {
            Ok(()) => "ok".to_owned(),
            Err(reason) => reason.split(':').next().unwrap().to_owned(),
        }
    }

    #[test]
    fn each_broken_guarantee_is_named() {
        let cases = [
            ("a1 a+ b1 b+", "ok"),
            ("a1 a- . stop . a2 a- b1 b+ a!", "ok"),
            ("a1 a+ kill a2 a+ b1 b+", "ok"),
            // The crash may have lost both the count and the pause.
            ("a1 a- kill a1 a+ b1 b+", "ok"),
            ("a1 a+", "lost"),
            ("b1", "out of order"),
            ("a1 a- b1", "out of order"),
            ("a1 . . a2", "overlap"),
            ("stop a2", "wrong attempt"),
            ("a1 a- . stop . a1", "wrong attempt"),
            ("a1 a- . stop a2", "early retry"),
            // The crash comes more than `STORE_TIME` after the failure, so the pause must survive it.
            ("a1 a- . kill a2", "early retry"),
            ("a1 a- a!", "early dead letter"),
            ("kill kill a!", "early dead letter"),
            ("a1 a- . . a2 a+ a!", "needless dead letter"),
            ("a1 a- . . a2 a- . . a3", "too many attempts"),
            ("a1 a+ stop a2", "handled twice"),
            ("a1 stop", "unclean stop"),
            ("a1 a~ stop a2 a~ stop a2 a+ b1 b+", "ok"),
            ("a1 a~ stop a2 a~ stop a3", "wrong attempt"),
            ("a1 a~ stop a2 a~ stop a!", "early dead letter"),
        ];

        for (history, expected) in cases {
            assert_eq!(verdict(history), expected, "{history}");
        }
    }
}
