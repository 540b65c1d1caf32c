//! Checks that a service keeps going: its progress, its bounds, and the honesty of its health check.
//!
//! An item *waits* from its acceptance to its *outcome*: it is handled, or becomes a dead letter. A disruption
//! *blocks* the items that it may delay: those of the failing keys, or all. The properties are checked at each
//! observation of the service. All times count from the start of the history.
//!
//! Consumers, handoffs, reactors and sagas are held to these properties:
//!
//! - *Progress:* once a disruption is over, accepted work reaches an outcome in bounded time, and a failing key
//!   blocks no other. The bound is 100 s for a consumer that backs off for up to 40 s, 30 s for a handoff or
//!   a reactor, and 70 s for a saga with a lease of 10 s.
//! - *Bounds:* the server and the process each hold at most twice the waiting and recently finished work,
//!   plus a constant. Events and parked sagas are never removed.
//! - *Health:* if work is due and none succeeds, `health` fails and names the cause, whether calls fail, hang
//!   or are never made. It does so within 30 s plus one retry delay, or 10 s if a consumer's backend fails.
//!   It passes while work progresses or is postponed, even if one key among many keeps failing.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    time::Duration,
};

use super::{
    history::{Item, Outcome},
    steady::Disruption,
    trace::{Event, Receipt},
};

/// After a success, the health check has to pass for this long.
const SUCCESS_TIME: Duration = Duration::from_secs(30);

/// The times and the sizes that a service states for its settings.
#[derive(Clone, Copy, Debug, Default)]
pub struct Limits {
    /// An item that no disruption blocks has its outcome within this time. A restart begins it anew.
    pub progress: Duration,
    /// The health check fails once items have waited for this time, and none has had an outcome.
    pub alarm: Duration,
    /// An item may be kept for this time after its outcome.
    pub clean_up: Duration,
    /// After a crash, the successor may own no items for this time, so it can neither see nor delete them. This
    /// time does not count towards `alarm` and `clean_up`, but `progress` includes it.
    pub takeover: Duration,
    /// Beyond twice the items that wait or may be kept, the server and the process may each have this many.
    pub spare: u64,
}

/// The state of a service at one time.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Observation {
    /// The number of items that the server stores for it.
    pub stored: u64,
    /// The number of items, or of tasks for them, that its process has in memory.
    pub in_memory: u64,
    /// The result of its health check.
    pub health: Result<(), String>,
}

/// What the events so far say about the work that waits.
#[derive(Debug, Default)]
pub(super) struct Liveness {
    /// The keys of all items, by their ids.
    keys: Vec<Option<u64>>,
    /// When each waiting item was accepted, by its id.
    waiting: BTreeMap<usize, Duration>,
    /// Whether each item has an outcome, which may come before its receipt.
    has_outcome: Vec<bool>,
    /// The times of the outcomes whose items may still be kept, the oldest first.
    recent_outcomes: VecDeque<Duration>,
    last_outcome_at: Duration,
    started_at: Duration,
    /// The times of the crashes, the oldest first.
    crashes: Vec<Duration>,
    disruption: Option<Disruption>,
    /// The disruption that has ended, and when.
    past_disruption: Option<(Disruption, Duration)>,
    /// The number of items at the time of the backup.
    backed_up: usize,
    last_success_at: Option<Duration>,
    /// The items that the running process has handled.
    handled: Vec<usize>,
    /// The items whose calls have failed since the last success.
    failed: BTreeSet<usize>,
    /// The items whose calls have ever failed, until they have an outcome.
    retrying: BTreeSet<usize>,
}

impl Liveness {
    pub(super) fn apply(&mut self, at: Duration, event: &Event) {
        match *event {
            Event::Submitted(Item { key, .. }) => {
                self.keys.push(key);
                self.has_outcome.push(false);
            }
            Event::Acknowledged {
                id,
                receipt: Receipt::Accepted,
            } if !self.has_outcome[id] => {
                self.waiting.insert(id, at);
            }
            Event::Returned {
                id,
                outcome: Some(Outcome::Done),
                ..
            } => {
                self.last_success_at = Some(at);
                self.handled.push(id);
                self.failed.clear();
                self.finish(at, id);
            }
            Event::Returned {
                id,
                outcome: None | Some(Outcome::Failed | Outcome::Refused),
                ..
            } => {
                self.failed.insert(id);
                self.retrying.insert(id);
            }
            Event::DeadLetterFound(letter) => self.finish(at, letter.id),
            Event::Started { .. } => {
                self.started_at = at;
                self.handled.clear();
            }
            Event::Killed { .. } => self.crashes.push(at),
            Event::BackedUp => self.backed_up = self.keys.len(),
            Event::Began(disruption) => {
                self.disruption = Some(disruption);
                if disruption == Disruption::Restore {
                    // Later items are lost. Earlier ones may be stored again.
                    self.waiting.retain(|id, _| *id < self.backed_up);
                    self.recent_outcomes.extend((0..self.backed_up).map(|_| at));
                }
            }
            Event::Ended(disruption) => {
                self.disruption = None;
                self.past_disruption = Some((disruption, at));
                if disruption == Disruption::Outage {
                    // The time for deleting them begins only now.
                    self.recent_outcomes
                        .iter_mut()
                        .for_each(|ended_at| *ended_at = at);
                }
            }
            _ => {}
        }
    }

    /// Checks an observation at the time `now`, and names each property that it breaks. After `max_age`, even
    /// an item of a failing key has to have an outcome.
    pub(super) fn check(
        &mut self,
        now: Duration,
        observation: &Observation,
        limits: &Limits,
        max_age: Option<Duration>,
    ) -> Result<(), String> {
        let results = [
            self.check_progress(now, observation, limits, max_age),
            self.check_bounds(now, observation, limits),
            self.check_health(now, observation, limits),
        ];

        let broken: Vec<String> = results.into_iter().filter_map(Result::err).collect();
        if broken.is_empty() {
            Ok(())
        } else {
            Err(broken.join("; "))
        }
    }

    /// Checks that a failed health check, which states no fact, has a reason. If the service keeps no order,
    /// each item counts as a key of its own.
    pub(super) fn check_alarm(&self, now: Duration, alarm: &str, is_ordered: bool) -> Result<(), String> {
        // `check_health` bounds how long an alarm may outlast a disruption of the server.
        let disruption = self
            .disruption
            .or(self.past_disruption.map(|(disruption, _)| disruption));
        if disruption.is_some_and(Disruption::is_of_server) {
            return Ok(());
        }

        let key_of = |id: &usize| {
            let key = self.keys.get(*id).copied().flatten();
            key.filter(|_| is_ordered).ok_or(*id)
        };
        let failing_keys: BTreeSet<_> = self.failed.iter().map(key_of).collect();
        let has_other_key = self.handled.iter().any(|id| !failing_keys.contains(&key_of(id)));

        let state = if self.last_success_at.is_some_and(|at| now < at + SUCCESS_TIME) {
            "work moves"
        } else if self.failed.is_empty() || self.retrying.is_empty() {
            "nothing fails"
        } else if failing_keys.len() == 1 && has_other_key {
            "one key fails among others"
        } else {
            return Ok(());
        };
        Err(format!("false alarm while {state}: {alarm}"))
    }

    fn finish(&mut self, at: Duration, id: usize) {
        // The model of the guarantees reports an item that was never submitted.
        let Some(has_outcome) = self.has_outcome.get_mut(id) else {
            return;
        };

        *has_outcome = true;
        self.waiting.remove(&id);
        self.retrying.remove(&id);
        self.recent_outcomes.push_back(at);
        self.last_outcome_at = at;
    }

    fn check_progress(
        &self,
        now: Duration,
        observation: &Observation,
        limits: &Limits,
        max_age: Option<Duration>,
    ) -> Result<(), String> {
        // A restore blocks nothing, unless the service reports that it has lost data.
        let reports_loss =
            matches!(&observation.health, Err(text) if text.contains(Disruption::Restore.cause()));
        let disruption = self
            .disruption
            .filter(|disruption| *disruption != Disruption::Restore || reports_loss);

        for (&id, &accepted_at) in &self.waiting {
            let is_blocked_by =
                |disruption: Disruption| !disruption.is_of_keys() || disruption.fails(self.keys[id]);

            let due_since = match (disruption, self.past_disruption) {
                (Some(disruption), _) if is_blocked_by(disruption) => match max_age {
                    Some(max_age) if disruption.is_of_keys() => accepted_at + max_age,
                    _ => continue,
                },
                (_, Some((disruption, ended_at))) if is_blocked_by(disruption) => accepted_at.max(ended_at),
                _ => accepted_at,
            };

            let waited = now.saturating_sub(due_since.max(self.started_at));
            if waited > limits.progress {
                return Err(format!("no progress: item {id} has been due for {waited:?}"));
            }
        }

        Ok(())
    }

    fn check_bounds(
        &mut self,
        now: Duration,
        observation: &Observation,
        limits: &Limits,
    ) -> Result<(), String> {
        // Nothing can be deleted while the server is down.
        if self.disruption != Some(Disruption::Outage) {
            self.recent_outcomes
                .retain(|at| clean_up_deadline(*at, &self.crashes, limits) >= now);
        }

        let (waiting, recent) = (self.waiting.len(), self.recent_outcomes.len());
        let bound = 2 * (waiting + recent) as u64 + limits.spare;
        let Observation {
            stored, in_memory, ..
        } = *observation;

        if stored.max(in_memory) > bound {
            return Err(format!(
                "out of bounds: {stored} items are stored and {in_memory} in memory, \
                 while {waiting} wait and {recent} have just ended"
            ));
        }
        Ok(())
    }

    fn check_health(&self, now: Duration, observation: &Observation, limits: &Limits) -> Result<(), String> {
        let Some(disruption) = self.disruption else {
            // A check that always fails would say nothing.
            let calm_since = self.past_disruption.map(|(_, ended_at)| ended_at);
            let has_recovered =
                calm_since.is_none_or(|since| now >= since + limits.progress.max(limits.alarm));
            return match &observation.health {
                Err(text) if has_recovered => Err(format!("false alarm: {text}")),
                _ => Ok(()),
            };
        };

        // Ids follow the order of submission, so the first item has waited longest.
        let Some((_, &oldest)) = self.waiting.first_key_value() else {
            return Ok(());
        };
        let owned_since = match self.crashes.last() {
            Some(crashed_at) => self.started_at.max(*crashed_at + limits.takeover),
            None => self.started_at,
        };
        let stalled_for = now.saturating_sub(oldest.max(self.last_outcome_at).max(owned_since));
        if disruption.is_of_keys() || disruption == Disruption::Postponement || stalled_for <= limits.alarm {
            return Ok(());
        }

        match &observation.health {
            Ok(()) => Err(format!(
                "silent stall: nothing has had an outcome for {stalled_for:?}"
            )),
            Err(text) if !text.contains(disruption.cause()) => {
                Err(format!("unnamed cause: {text:?} lacks {:?}", disruption.cause()))
            }
            Err(_) => Ok(()),
        }
    }
}

/// Until when an item may be kept. Each crash that interrupts its clean-up adds a takeover.
fn clean_up_deadline(outcome_at: Duration, crashes: &[Duration], limits: &Limits) -> Duration {
    let mut deadline = outcome_at + limits.clean_up;
    for crashed_at in crashes {
        if (outcome_at..=deadline).contains(crashed_at) {
            deadline += limits.takeover;
        }
    }
    deadline
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::operations::HANDLER_FAILURE;

    const LIMITS: Limits = Limits {
        progress: Duration::from_secs(15),
        alarm: Duration::from_secs(15),
        clean_up: Duration::from_secs(15),
        takeover: Duration::from_secs(10),
        spare: 0,
    };

    /// The state and the time after these events. `a` accepts an item of the failing key and `b` one of
    /// another; `a+` and `b+` handle them, `a-` and `b-` fail, and `a>` is postponed; `key`, `all`, `down` and
    /// `restore` begin disruptions, and `end` ends them; `kill` is a crash; `.` is ten seconds.
    fn replay(text: &str) -> (Liveness, Duration) {
        let mut liveness = Liveness::default();
        let mut now = Duration::ZERO;
        for (id, key) in [Some(0), Some(1)].into_iter().enumerate() {
            liveness.apply(now, &Event::Submitted(Item { id, key }));
        }

        for word in text.split(' ') {
            let id = usize::from(word.starts_with('b'));
            let event = match word {
                "a" | "b" => Event::Acknowledged {
                    id,
                    receipt: Receipt::Accepted,
                },
                "a+" | "b+" => Event::Returned {
                    id,
                    process: 0,
                    outcome: Some(Outcome::Done),
                },
                "a-" | "b-" => Event::Returned {
                    id,
                    process: 0,
                    outcome: Some(Outcome::Failed),
                },
                "a>" => Event::Returned {
                    id,
                    process: 0,
                    outcome: Some(Outcome::Deferred(Duration::ZERO)),
                },
                "key" => Event::Began(Disruption::FailingKey),
                "all" => Event::Began(Disruption::FailingHandler),
                "down" => Event::Began(Disruption::Outage),
                "restore" => Event::Began(Disruption::Restore),
                "kill" => Event::Killed { process: 0 },
                "end" => Event::Ended(liveness.disruption.unwrap()),
                _ => {
                    now += Duration::from_secs(10);
                    continue;
                }
            };
            liveness.apply(now, &event);
        }

        (liveness, now)
    }

    /// The verdict on an observation after the events of `replay`.
    fn verdict(text: &str, stored: u64, health: Result<(), &str>, max_age: Option<Duration>) -> String {
        let (mut liveness, now) = replay(text);
        let observation = Observation {
            stored,
            in_memory: 0,
            health: health.map_err(str::to_owned),
        };
        match liveness.check(now, &observation, &LIMITS, max_age) {
            Ok(()) => "ok".to_owned(),
            Err(reason) => reason.split(':').next().unwrap().to_owned(),
        }
    }

    #[test]
    fn each_broken_property_is_named() {
        let cases = [
            ("a .", 1, Ok(()), "ok"),
            ("a . .", 1, Ok(()), "no progress"),
            ("a+ a . .", 0, Ok(()), "ok"),
            ("key a b b+ . .", 2, Ok(()), "ok"),
            ("key a b . .", 2, Ok(()), "no progress"),
            ("key a . . end .", 1, Ok(()), "ok"),
            ("key a . . end . .", 1, Ok(()), "no progress"),
            ("key a b b+ .", 3, Ok(()), "ok"),
            ("key a b b+ . .", 3, Ok(()), "out of bounds"),
            ("a a+ down . . .", 1, Ok(()), "ok"),
            ("a a+ down . . . end .", 1, Ok(()), "ok"),
            ("a a+ down . . . end . .", 1, Ok(()), "out of bounds"),
            ("a restore . .", 0, Ok(()), "ok"),
            ("restore a . b b+ .", 0, Ok(()), "no progress"),
            ("restore a . .", 1, Err("events were lost"), "ok"),
            ("all a .", 1, Ok(()), "ok"),
            ("all a . .", 1, Ok(()), "silent stall"),
            ("all a . .", 1, Err("unhealthy"), "unnamed cause"),
            ("all a . .", 1, Err(HANDLER_FAILURE), "ok"),
            ("all a . . end a+ .", 0, Err(HANDLER_FAILURE), "ok"),
            ("all a . . end a+ . . .", 0, Err(HANDLER_FAILURE), "false alarm"),
        ];

        for (text, stored, health, expected) in cases {
            assert_eq!(verdict(text, stored, health, None), expected, "{text}");
        }
    }

    #[test]
    fn a_crash_delays_the_alarm_and_the_clean_up_by_one_takeover() {
        let cases = [
            ("all kill a . .", "ok"),
            ("all kill a . . .", "silent stall"),
            ("all kill . a . .", "silent stall"),
            ("a a+ kill . .", "ok"),
            ("a a+ kill . . .", "out of bounds"),
            ("a a+ kill . . kill .", "ok"),
            ("a a+ . . kill", "out of bounds"),
            ("kill . a a+ . .", "out of bounds"),
            ("kill a . .", "no progress"),
        ];

        for (text, expected) in cases {
            assert_eq!(verdict(text, 1, Ok(()), None), expected, "{text}");
        }
    }

    #[test]
    fn an_alarm_needs_a_reason() {
        let cases = [
            ("all a b a- . . . b-", "ok"),
            ("key a a- . . . a-", "ok"),
            ("down a . . .", "ok"),
            ("all a b b+ a- . . b-", "false alarm while work moves"),
            ("all . . .", "false alarm while nothing fails"),
            ("all a a> . . . a>", "false alarm while nothing fails"),
            (
                "key b b+ a a- . . . a-",
                "false alarm while one key fails among others",
            ),
        ];

        for (text, expected) in cases {
            let (liveness, now) = replay(text);
            let verdict = liveness.check_alarm(now, HANDLER_FAILURE, true).err();
            assert_eq!(
                verdict.as_deref().unwrap_or("ok").split(':').next(),
                Some(expected),
                "{text}"
            );
        }
    }

    #[test]
    fn a_failing_key_is_shed_after_the_maximum_age() {
        let max_age = Some(Duration::from_secs(10));
        assert_eq!(verdict("key a . .", 1, Ok(()), max_age), "ok");
        assert_eq!(verdict("key a . . .", 1, Ok(()), max_age), "no progress");
    }
}
