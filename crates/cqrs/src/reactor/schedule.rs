//! Decides which event a free slot takes next. There is no I/O in this file.
//!
//! New events of all shards wait in one queue. The checkpoint of the progress moves past an event when it
//! leaves that queue, in one of three ways:
//!
//! - If its stream is listed in the progress, it is dropped. The stream *catches up* later, by reading its
//!   *missed* events from the log again.
//! - If its stream has a *lane*, it waits there for the earlier events of the stream.
//! - Otherwise it gets a lane and the slot.
//!
//! A lane keeps its slot until it is empty. If busy streams would then starve the others, the lanes *take turns*: the
//! next streams in the queue get lanes too, and each lane gives up its slot after one event.
//!
//! A [snapshot](Schedule::snapshot) lists each lane in the progress, so it can be saved at any time.

use std::{
    collections::{HashMap, VecDeque},
    time::Duration,
};

use hashbrown::HashTable;
use tokio::time::Instant;

use super::register::StoredProgress;
use crate::{
    Position,
    batch::{OwnedEvent, stream_hash},
    follower::AbortOnDrop,
    progress::{CATCHING_UP, IN_PROGRESS, NO_ANSWER, Parked, ParkedUntil, Pass},
};

/// How long a call keeps its slot. It may run for longer.
pub(super) const SLOT_TIMEOUT: Duration = Duration::from_secs(5);
/// No further batch is accepted while the queued events have this size. Each counts as at least
/// [`MIN_EVENT_BYTES`], which limits their number too.
const MAX_QUEUED_BYTES: usize = 8 << 20;
const MIN_EVENT_BYTES: usize = 2 << 10;
/// A lane may always hold this many events.
const SHORT_LANE: usize = 16;
/// A call that delays this many events of its stream shows up in `Status::last_error`.
const LONG_LANE: usize = 100;
/// A stream with this many queued events is busy.
const BUSY_STREAM: usize = 32;
/// How often to look for starving streams while events wait. A shorter burst starts in the order of the log.
const STARVATION_CHECK: Duration = Duration::from_secs(1);
/// No further lane is opened while this many wait for a slot, because every write of the progress lists them.
const MAX_WAITING_LANES: usize = 16;

pub(super) struct Schedule {
    pub(super) stored: StoredProgress,
    pub(super) change: Change,
    concurrency: usize,
    used_slots: usize,
    /// How many streams the stored progress has room for.
    max_streams: usize,
    new: Queue,
    lanes: HashTable<Lane>,
    /// The current events of the lanes that wait for their turn. They come before `new`.
    turns: VecDeque<OwnedEvent>,
    /// The current events of the lanes that wait for a slot to catch up. They get every second one.
    ready: VecDeque<OwnedEvent>,
    is_turn_of_ready: bool,
    /// Since when events have been waiting for their calls to start.
    pub(super) waiting_since: Option<Instant>,
    /// The time and the result of the latest check for starving streams.
    last_check: Option<(Instant, bool)>,
    /// Whether turns have moved events of the current backlog into lanes.
    pub(super) has_taken_turns: bool,
}

/// The most important change since the last snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Change {
    None,
    /// Callers should see it, but it is not worth a write. For example, an event has failed once more.
    Minor,
    /// A call has started.
    Start,
    /// A call has a result.
    Result,
}

/// The events of one stream that are in memory.
struct Lane {
    current: OwnedEvent,
    later: Queue,
    /// `None` while the lane waits for a slot, for a permit of `max_calls`, or for its admission after crashes.
    started_at: Option<Instant>,
    has_slot: bool,
    /// The events up to this number were missed.
    missed_until: u64,
    /// Where the stream has to catch up from after these events. It is listed in the progress until then.
    resume_at: Option<Position>,
    /// The task that calls the handler.
    task: Option<AbortOnDrop>,
}

#[derive(Default)]
struct Queue {
    events: VecDeque<OwnedEvent>,
    bytes: usize,
}

impl Schedule {
    pub(super) fn new(stored: StoredProgress, concurrency: usize) -> Self {
        Self {
            max_streams: stored.progress.max_streams(),
            stored,
            change: Change::None,
            concurrency,
            used_slots: 0,
            new: Queue::default(),
            lanes: HashTable::new(),
            turns: VecDeque::new(),
            ready: VecDeque::new(),
            is_turn_of_ready: false,
            waiting_since: None,
            last_check: None,
            has_taken_turns: false,
        }
    }

    pub(super) fn mark(&mut self, change: Change) {
        self.change = self.change.max(change);
    }

    fn has_work(&self) -> bool {
        !self.new.events.is_empty() || !self.lanes.is_empty()
    }

    /// Starts or clears `waiting_since`.
    pub(super) fn track_waiting(&mut self, now: Instant) {
        let is_waiting =
            !self.new.events.is_empty() || self.lanes.iter().any(|lane| lane.started_at.is_none());
        self.waiting_since = is_waiting.then(|| self.waiting_since.unwrap_or(now));
    }

    pub(super) const fn is_busy(&self) -> bool {
        self.used_slots > 0
    }

    /// Whether new events wait because the list of parked and waiting streams is full.
    pub(super) fn is_stuck(&self) -> bool {
        !self.new.events.is_empty() && !self.is_busy() && self.is_full()
    }

    fn is_full(&self) -> bool {
        self.stored.progress.parked().len() + self.lanes.len() >= self.max_streams
    }

    /// The start times of the running calls.
    pub(super) fn calls(&self) -> impl Iterator<Item = Instant> {
        self.lanes.iter().filter_map(|lane| lane.started_at)
    }

    /// The event that the lane of `stream` is handling, or will handle next.
    pub(super) fn current(&self, stream: &str) -> Option<&OwnedEvent> {
        let lane = self.lanes.find(stream_hash(stream.as_bytes()), |lane| {
            lane.current.stream() == stream
        })?;
        Some(&lane.current)
    }

    /// Returns whether an operator may skip `event`, which is the current event of its lane. A stream that catches up
    /// is listed as waiting, but nothing holds it up until a call times out.
    pub(super) fn may_skip(&self, event: &OwnedEvent) -> bool {
        let lane = self.lanes.find(event.hash, |lane| lane.is_at(event));
        lane.is_some_and(|lane| lane.has_timed_out() || !lane.is_catching_up())
    }

    /// Records when the call for `event` has really started, or that it has not yet.
    pub(super) fn set_started_at(&mut self, event: &OwnedEvent, time: Option<Instant>) {
        if let Some(lane) = self.lanes.find_mut(event.hash, |lane| lane.is_at(event)) {
            lane.started_at = time;
        }
    }

    pub(super) fn has_room_for_new(&self) -> bool {
        let long_lanes = self
            .lanes
            .iter()
            .filter(|lane| lane.later.events.len() > SHORT_LANE);
        self.new.bytes + long_lanes.map(|lane| lane.later.bytes).sum::<usize>() < MAX_QUEUED_BYTES
    }

    pub(super) fn has_room_for_missed(&self) -> bool {
        self.ready.len() < MAX_WAITING_LANES
    }

    /// If all queued events wait for their own streams, drops most of them to make room for other streams.
    pub(super) fn shorten_lanes(&mut self) {
        // Each stream reads the log again to catch up, which is too expensive for a backlog of many.
        let is_many = !self.turns.is_empty() && self.lanes.len() > MAX_WAITING_LANES;
        if !self.new.events.is_empty() || is_many {
            return;
        }

        for lane in &mut self.lanes {
            if let Some(first_dropped) = lane.later.truncate(SHORT_LANE) {
                lane.resume_at = Some(first_dropped);
                let (stream, progress) = (lane.current.stream(), &mut self.stored.progress);
                progress.record_failure(stream, first_dropped, IN_PROGRESS, ParkedUntil::Running);
            }
        }
    }

    pub(super) fn add_new(&mut self, events: Vec<OwnedEvent>) {
        events.into_iter().for_each(|event| self.new.push(event));
    }

    /// Gives lanes to the streams that have missed some of `events`, which were read from `first` on.
    pub(super) fn add_missed(&mut self, first: Position, events: Vec<OwnedEvent>) {
        let progress = &mut self.stored.progress;
        let last = events.last().map_or(0, |event| event.position.number);

        for event in events {
            if !progress.has_missed(first, &event.get()) {
                continue;
            }
            if let Some(lane) = self.lanes.find_mut(event.hash, |lane| lane.is_for(&event)) {
                lane.later.push(event);
            } else {
                self.ready.push_back(event.clone());
                let lane = Lane::new(event, progress.seen().at(first.shard));
                self.lanes.insert_unique(lane.hash(), lane, Lane::hash);
            }
        }
        progress.finish_missed(first, last);

        // A stream that is still behind gets no further events until its lane is empty.
        for lane in &mut self.lanes {
            let stream = lane.current.stream();
            let behind = progress
                .parked()
                .get(stream)
                .filter(|parked| parked.is_catching_up());
            if let Some(next) = behind.map(Parked::position) {
                lane.resume_at = Some(next);
                progress.record_failure(stream, next, IN_PROGRESS, ParkedUntil::Running);
            }
        }
        self.mark(Change::Result);
    }

    /// If a slot is free and an event is due, assigns it to the task that `task` returns.
    pub(super) fn start(
        &mut self,
        now: Instant,
        task: impl FnOnce(&OwnedEvent) -> Option<AbortOnDrop>,
    ) -> Option<OwnedEvent> {
        while self.used_slots < self.concurrency {
            self.is_turn_of_ready = !self.is_turn_of_ready;
            let ready = self.is_turn_of_ready.then(|| self.ready.pop_front()).flatten();
            let event = ready
                .or_else(|| self.turns.pop_front())
                .or_else(|| self.take_new())
                .or_else(|| self.ready.pop_front())?;

            // The lane is gone if an operator has skipped its event.
            if let Some(lane) = self.lanes.find_mut(event.hash, |lane| lane.is_at(&event)) {
                lane.started_at = Some(now);
                lane.has_slot = true;
                lane.task = task(&event);
                self.used_slots += 1;
                return Some(event);
            }
        }
        None
    }

    /// Takes new events from the queue until one gets a lane of its own.
    fn take_new(&mut self) -> Option<OwnedEvent> {
        while !self.is_full() {
            let event = self.new.pop()?;
            let recorded = event.get();
            let is_admitted = self.stored.progress.admits(Pass::New, &recorded);
            self.stored.progress.finish_batch(Pass::New, event.position);
            self.stored.set_stamp(&recorded);
            self.mark(if is_admitted {
                Change::Start
            } else {
                Change::Result
            });

            if !is_admitted {
                continue;
            }
            match self.lanes.find_mut(event.hash, |lane| lane.is_for(&event)) {
                Some(lane) => lane.later.push(event),
                None => {
                    self.lanes
                        .insert_unique(event.hash, Lane::new(event.clone(), 0), Lane::hash);
                    return Some(event);
                }
            }
        }
        None
    }

    /// Records that `event` was handled, and returns the next event for the same task if it `may_continue`.
    pub(super) fn finish(
        &mut self,
        event: &OwnedEvent,
        now: Instant,
        may_continue: bool,
    ) -> Option<OwnedEvent> {
        self.change = Change::Result;
        let takes_turns = may_continue && self.takes_turns(now);
        self.has_taken_turns |= takes_turns && !self.new.events.is_empty();
        while takes_turns
            && self.turns.len() < MAX_WAITING_LANES
            && let Some(next) = self.take_new()
        {
            self.turns.push_back(next);
        }

        let mut entry = self.lanes.find_entry(event.hash, |lane| lane.is_at(event)).ok()?;
        let lane = entry.get_mut();
        let mut has_next = false;

        // A stream that catches up gives its slot back after each event, so that new events do not starve.
        if let Some(next) = lane.later.pop() {
            lane.current = next;
            lane.started_at = (may_continue && !takes_turns && !lane.is_catching_up()).then_some(now);
            if lane.started_at.is_some() {
                return Some(lane.current.clone());
            }
            has_next = true;
        }

        let task = lane.task.take();
        self.used_slots -= usize::from(lane.has_slot);
        lane.has_slot = false;

        if has_next && lane.is_catching_up() {
            self.ready.push_back(lane.current.clone());
        } else if has_next {
            self.turns.push_back(lane.current.clone());
        } else if let Some(next) = entry.remove().0.resume_at {
            self.stored.progress.record_behind(event.stream(), next);
        }
        may_continue.then(|| self.start(now, |_| task))?
    }

    fn takes_turns(&mut self, now: Instant) -> bool {
        if self
            .waiting_since
            .is_none_or(|since| now - since < STARVATION_CHECK)
        {
            return false;
        }
        if self.last_check.is_none_or(|(at, _)| now - at >= STARVATION_CHECK) {
            self.last_check = Some((now, self.has_starving_stream()));
        }
        self.last_check.is_some_and(|(_, is_starving)| is_starving)
    }

    /// Returns whether a stream waits behind enough busy ones to fill all slots, and taking turns would reach it.
    fn has_starving_stream(&self) -> bool {
        let lanes = self.lanes.iter().filter(|lane| !lane.has_timed_out());
        let mut queued: HashMap<_, _> = lanes.map(|lane| (lane.hash(), lane.later.events.len())).collect();
        let mut busy = queued.values().filter(|count| **count >= BUSY_STREAM).count();

        for event in &self.new.events {
            if !queued.contains_key(&event.hash) {
                if busy >= self.concurrency {
                    return true;
                }
                if queued.len().saturating_sub(self.concurrency) >= MAX_WAITING_LANES {
                    return false;
                }
            }
            let count = queued.entry(event.hash).or_default();
            *count += 1;
            busy += usize::from(*count == BUSY_STREAM);
        }

        // If the streams in the slots have filled the queue, nobody else's events can be read.
        let hides_others = queued.len() == self.concurrency && !self.has_room_for_new();
        let has_waiting_lane = !self.turns.is_empty() || !self.ready.is_empty();
        busy >= self.concurrency && (has_waiting_lane || hides_others)
    }

    /// Drops the lane of `event`, and aborts its task. Returns `false` if the lane is not at this event.
    pub(super) fn remove(&mut self, event: &OwnedEvent) -> bool {
        let Ok(entry) = self.lanes.find_entry(event.hash, |lane| lane.is_at(event)) else {
            return false;
        };
        self.used_slots -= usize::from(entry.remove().0.has_slot);
        true
    }

    /// Frees the slots of the calls that have timed out, and returns when the next one will.
    pub(super) fn expire(&mut self, now: Instant) -> Option<Instant> {
        for lane in &mut self.lanes {
            if lane.deadline().is_some_and(|deadline| deadline <= now) {
                let (stream, position) = (lane.current.stream(), lane.current.position);
                let reason = format!("no answer within {SLOT_TIMEOUT:?}");
                self.stored
                    .progress
                    .record_failure(stream, position, &reason, ParkedUntil::Retry);

                lane.later = Queue::default();
                lane.resume_at = Some(position.next());
                lane.has_slot = false;
                self.used_slots -= 1;
                self.change = Change::Result;
            }
        }
        self.next_deadline()
    }

    pub(super) fn next_deadline(&self) -> Option<Instant> {
        self.lanes.iter().filter_map(Lane::deadline).min()
    }

    /// Aborts all calls. Their lanes stay, so a snapshot still lists their events.
    pub(super) fn abort_calls(&mut self) {
        self.lanes.iter_mut().for_each(|lane| lane.task = None);
    }

    /// Returns a progress from which another instance can continue.
    pub(super) fn snapshot(&mut self) -> StoredProgress {
        self.change = Change::None;
        self.max_streams = self.stored.progress.max_streams();
        if self.has_taken_turns && !self.has_work() && self.stored.progress.first_missed().is_empty() {
            self.has_taken_turns = false;
        }

        // A call that has timed out is already listed.
        let mut stored = self.stored.clone();
        for lane in self.lanes.iter().filter(|lane| !lane.has_timed_out()) {
            let (reason, until) = match lane.later.events.len() {
                _ if lane.is_catching_up() => (CATCHING_UP, ParkedUntil::CatchUp),
                LONG_LANE.. if !self.has_taken_turns => (NO_ANSWER, ParkedUntil::Running),
                _ => (IN_PROGRESS, ParkedUntil::Running),
            };
            let event = &lane.current;
            stored
                .progress
                .record_failure(event.stream(), event.position, reason, until);
        }
        stored
    }
}

impl Lane {
    fn new(current: OwnedEvent, missed_until: u64) -> Self {
        Self {
            current,
            later: Queue::default(),
            started_at: None,
            has_slot: false,
            missed_until,
            resume_at: None,
            task: None,
        }
    }

    const fn hash(&self) -> u64 {
        self.current.hash
    }

    fn is_for(&self, event: &OwnedEvent) -> bool {
        self.current.stream_bytes() == event.stream_bytes()
    }

    fn is_at(&self, event: &OwnedEvent) -> bool {
        self.current.position == event.position
    }

    const fn is_catching_up(&self) -> bool {
        self.current.position.number <= self.missed_until
    }

    const fn has_timed_out(&self) -> bool {
        !self.has_slot && self.started_at.is_some()
    }

    fn deadline(&self) -> Option<Instant> {
        self.has_slot.then_some(self.started_at? + SLOT_TIMEOUT)
    }
}

impl Queue {
    fn push(&mut self, event: OwnedEvent) {
        self.bytes += event.bytes.max(MIN_EVENT_BYTES);
        self.events.push_back(event);
    }

    fn pop(&mut self) -> Option<OwnedEvent> {
        let event = self.events.pop_front()?;
        self.bytes -= event.bytes.max(MIN_EVENT_BYTES);
        Some(event)
    }

    /// Keeps `len` events, and returns the position of the first one that was dropped.
    fn truncate(&mut self, len: usize) -> Option<Position> {
        let first_dropped = self.events.get(len)?.position;
        let dropped = self.events.drain(len..);
        self.bytes -= dropped
            .map(|event| event.bytes.max(MIN_EVENT_BYTES))
            .sum::<usize>();
        Some(first_dropped)
    }
}
