//! The logic of a fleet member: a pure function of its own circuit, the answers of the fleet, and the time.

use std::collections::VecDeque;

use crate::{Answer, Ask, Cause, Event, Mode, Outcome, State};

/// The relation of a process to its fleet. Times are microseconds.
#[derive(Debug)]
pub(super) struct MemberState {
    /// The last answer of the fleet, and how long it is valid.
    fleet: Answer,
    until: u64,
    /// The epoch of the fleet's probe, if this process makes it.
    probing: Option<u64>,
    /// The number of the last event of the own circuit that was processed.
    pub(super) seen: u64,
    /// Requests that have to be sent.
    requests: VecDeque<Ask>,
}

/// An instruction to the own circuit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Instruction {
    Nothing,
    /// Let no call through for this many microseconds.
    Hold(u64),
    /// Let one call through.
    Probe,
    Release,
}

/// A circuit that is held open continues on its own if there was no answer for this long after its time.
const GRACE: u64 = 500_000;

impl MemberState {
    pub(super) fn new() -> Self {
        let fleet = Answer {
            state: State::Closed,
            epoch: 0,
            is_probe: false,
            rest: 0,
        };

        Self {
            fleet,
            until: 0,
            probing: None,
            seen: 0,
            requests: VecDeque::new(),
        }
    }

    /// Processes changes of the own circuit.
    pub(super) fn note(&mut self, events: &[Event]) {
        for event in events {
            self.seen = event.number;
            if event.mode != Mode::Automatic {
                continue;
            }

            let ended = |epoch, outcome| Some(Ask::Ended { epoch, outcome });
            let news = match (event.cause, self.probing) {
                (Cause::Fleet | Cause::ByHand, _) => None,
                (Cause::ProbesPassed, Some(epoch)) => ended(epoch, Outcome::Success),
                (Cause::ProbeFailed, Some(epoch)) => ended(epoch, Outcome::Failure),
                _ if event.to == State::Open => Some(Ask::Open {
                    epoch: self.fleet.epoch,
                }),
                _ => None,
            };

            if let Some(Ask::Ended { .. }) = news {
                self.probing = None;
            }
            self.requests.extend(news);
        }
    }

    /// The next request to the fleet. `has_calls` tells whether there were calls since the last one.
    pub(super) fn next(&self, now: u64, has_calls: bool) -> Option<Ask> {
        if let Some(news) = self.requests.front() {
            return Some(*news);
        }

        match self.fleet.state {
            // Without calls, the state is not needed.
            State::Closed => has_calls.then_some(Ask::Look),
            State::Open if now < self.until => Some(Ask::Look),
            // Only a process with pending calls can make the probe.
            _ if has_calls && self.probing.is_none() => Some(Ask::Probe),
            _ => Some(Ask::Look),
        }
    }

    /// Processes an answer of the fleet.
    pub(super) fn apply_answer(&mut self, now: u64, asked: Ask, answer: Answer) -> Instruction {
        if self.requests.front() == Some(&asked) {
            self.requests.pop_front();
        }

        if let Ask::Open { epoch } = asked
            && answer.state == State::Closed
            && answer.epoch != epoch
        {
            // The fleet's circuit was closed since the last answer, but the service still fails for this
            // process.
            self.requests.push_front(Ask::Open { epoch: answer.epoch });
        }

        let before = std::mem::replace(&mut self.fleet, answer);
        self.until = now.saturating_add(answer.rest);

        if answer.is_probe {
            self.probing = Some(answer.epoch);
            return Instruction::Probe;
        }

        if self.probing == Some(answer.epoch) {
            return Instruction::Nothing;
        }

        // Another process makes the probe now.
        self.probing = None;

        match (before.state, answer.state) {
            (State::Closed, State::Closed) => Instruction::Nothing,
            (_, State::Closed) => Instruction::Release,
            _ => Instruction::Hold(answer.rest.saturating_add(GRACE)),
        }
    }

    /// Microseconds until the next request, at most `look`.
    pub(super) fn pause(&self, now: u64, look: u64) -> u64 {
        let rest = self.until.saturating_sub(now);
        if self.fleet.state == State::Open && rest > 0 {
            rest.min(look)
        } else {
            look
        }
    }
}

#[cfg(test)]
mod tests {
    use clock::Time;

    use super::*;

    const SECOND: u64 = 1_000_000;

    fn event(number: u64, to: State, cause: Cause) -> Event {
        Event {
            number,
            at: Time::ZERO,
            epoch: number,
            from: State::Closed,
            to,
            mode: Mode::Automatic,
            cause,
        }
    }

    fn answer(state: State, epoch: u64, rest: u64) -> Answer {
        Answer {
            state,
            epoch,
            is_probe: false,
            rest,
        }
    }

    #[test]
    fn an_opened_circuit_is_reported_until_the_fleet_has_received_it() {
        let mut member = MemberState::new();
        assert_eq!(
            (member.next(0, false), member.next(0, true)),
            (None, Some(Ask::Look))
        );
        member.note(&[event(1, State::Open, Cause::ConsecutiveFailures(5))]);

        let open = Ask::Open { epoch: 0 };
        assert_eq!([member.next(0, false), member.next(0, true)], [Some(open); 2]);

        // The fleet's circuit has opened and closed since the last answer.
        assert_eq!(
            member.apply_answer(0, open, answer(State::Closed, 7, 0)),
            Instruction::Nothing
        );

        let open = Ask::Open { epoch: 7 };
        assert_eq!(member.next(0, false), Some(open));
        assert_eq!(
            member.apply_answer(0, open, answer(State::Open, 8, SECOND)),
            Instruction::Hold(SECOND + GRACE)
        );
        assert_eq!(member.next(0, true), Some(Ask::Look));
        assert_eq!([member.pause(0, 2 * SECOND), member.pause(0, 10)], [SECOND, 10]);
    }

    #[test]
    fn a_probe_is_made_by_leave_alone_and_told() {
        let mut member = MemberState::new();
        member.apply_answer(0, Ask::Look, answer(State::Open, 1, SECOND));
        assert_eq!(member.next(SECOND, false), Some(Ask::Look), "there are no calls");
        assert_eq!(member.next(SECOND, true), Some(Ask::Probe));

        let granted = Answer {
            is_probe: true,
            ..answer(State::HalfOpen, 2, SECOND)
        };
        assert_eq!(
            member.apply_answer(SECOND, Ask::Probe, granted),
            Instruction::Probe
        );
        assert_eq!(member.next(SECOND, true), Some(Ask::Look));
        assert_eq!(
            member.apply_answer(SECOND, Ask::Look, answer(State::HalfOpen, 2, SECOND)),
            Instruction::Nothing
        );

        member.note(&[event(1, State::Closed, Cause::ProbesPassed)]);
        let ended = Ask::Ended {
            epoch: 2,
            outcome: Outcome::Success,
        };

        assert_eq!(member.next(SECOND, false), Some(ended));
        // Other probes have to succeed, too.
        let more = answer(State::HalfOpen, 2, SECOND);
        assert_eq!(
            member.apply_answer(SECOND, ended, more),
            Instruction::Hold(SECOND + GRACE)
        );
        assert_eq!(
            member.apply_answer(SECOND, Ask::Look, answer(State::Closed, 3, 0)),
            Instruction::Release
        );
    }

    #[test]
    fn a_probe_that_was_not_made_in_time_is_reassigned() {
        let mut member = MemberState::new();
        member.apply_answer(0, Ask::Look, answer(State::Open, 1, 0));

        member.apply_answer(
            0,
            Ask::Probe,
            Answer {
                is_probe: true,
                ..answer(State::HalfOpen, 2, SECOND)
            },
        );

        let others = answer(State::HalfOpen, 3, SECOND);
        assert_eq!(
            member.apply_answer(SECOND, Ask::Look, others),
            Instruction::Hold(SECOND + GRACE)
        );
    }

    #[test]
    fn what_a_person_or_the_fleet_did_is_no_news() {
        let mut member = MemberState::new();
        let by_hand = Event {
            mode: Mode::ForcedOpen,
            ..event(2, State::Open, Cause::ByHand)
        };

        member.note(&[event(1, State::Open, Cause::Fleet), by_hand]);
        assert_eq!((member.next(0, false), member.seen), (None, 2));
    }
}
