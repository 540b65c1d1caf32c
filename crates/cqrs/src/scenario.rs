//! Tests of an aggregate that read like its rules.

use std::fmt::Debug;

use crate::{Aggregate, read_event};

/// A given-when-then test of an aggregate: the past events, a command, and the expected result.
///
/// ```
/// # use cqrs::{Aggregate, Event, EventError, Kind};
/// # #[derive(Clone, Default)] struct Door { is_open: bool }
/// # #[derive(Debug, PartialEq)] enum DoorEvent { Opened, Closed }
/// # #[derive(Debug, PartialEq)] struct IsOpen;
/// # enum DoorCommand { Open }
/// # impl Event for DoorEvent {
/// #     fn kind(&self) -> Kind { Kind::new(if *self == Self::Opened { "opened" } else { "closed" }, 1) }
/// #     fn encode(&self, _: &mut Vec<u8>) -> Result<(), EventError> { Ok(()) }
/// #     fn decode(name: &str, _: u32, _: &[u8]) -> Result<Self, EventError> {
/// #         Ok(if name == "opened" { Self::Opened } else { Self::Closed })
/// #     }
/// # }
/// # impl Aggregate for Door {
/// #     const CATEGORY: &'static str = "door"; type Command = DoorCommand; type Event = DoorEvent; type Error = IsOpen;
/// #     fn handle(&self, _: &DoorCommand) -> Result<Vec<DoorEvent>, IsOpen> {
/// #         if self.is_open { Err(IsOpen) } else { Ok(vec![DoorEvent::Opened]) }
/// #     }
/// #     fn apply(&mut self, event: &DoorEvent) { self.is_open = *event == DoorEvent::Opened; }
/// # }
/// use cqrs::Scenario;
///
/// Scenario::<Door>::given([DoorEvent::Opened, DoorEvent::Closed]).when(DoorCommand::Open).then([DoorEvent::Opened]);
/// Scenario::<Door>::given([DoorEvent::Opened]).when(DoorCommand::Open).then_refused(IsOpen);
/// ```
///
/// Each event is also encoded and decoded, so a scenario catches events that could not be read back.
#[derive(Debug)]
#[must_use = "a scenario does nothing until you call `when`"]
pub struct Scenario<A> {
    state: A,
}

/// The result of the command in a [`Scenario`]. Check it with one of the `then` methods.
///
/// ```
/// # #[derive(Debug, PartialEq)] struct Added;
/// # impl cqrs::Event for Added {
/// #     fn kind(&self) -> cqrs::Kind { cqrs::Kind::new("added", 1) }
/// #     fn encode(&self, _: &mut Vec<u8>) -> Result<(), cqrs::EventError> { Ok(()) }
/// #     fn decode(_: &str, _: u32, _: &[u8]) -> Result<Self, cqrs::EventError> { Ok(Self) }
/// # }
/// # #[derive(Clone, Debug, Default)] struct Counter(u32);
/// # impl cqrs::Aggregate for Counter {
/// #     const CATEGORY: &'static str = "counter"; type Command = (); type Event = Added; type Error = ();
/// #     fn handle(&self, _: &()) -> Result<Vec<Added>, ()> { Ok(vec![Added]) }
/// #     fn apply(&mut self, _: &Added) { self.0 += 1 }
/// # }
/// let outcome = cqrs::Scenario::<Counter>::given([Added]).when(());
/// outcome.then_state(|counter| counter.0 == 2);
/// ```
#[derive(Debug)]
#[must_use = "check the outcome with `then`, `then_refused` or `then_state`"]
pub struct Outcome<A: Aggregate> {
    state: A,
    decision: Result<Vec<A::Event>, A::Error>,
}

impl<A: Aggregate> Scenario<A>
where
    A::Event: Debug + PartialEq,
{
    /// Starts a scenario with an aggregate whose history consists of `events`.
    ///
    /// # Panics
    ///
    /// Panics if encoding and decoding an event fails or changes the event.
    #[track_caller]
    pub fn given(events: impl IntoIterator<Item = A::Event>) -> Self {
        let mut state = A::default();
        for event in events {
            assert_round_trip(&event);
            state.apply(&event);
        }
        Self { state }
    }

    /// Executes a command on the aggregate, and returns the outcome for you to check.
    #[expect(
        clippy::needless_pass_by_value,
        reason = "a scenario reads without a reference sign"
    )]
    pub fn when(self, command: A::Command) -> Outcome<A> {
        let mut state = self.state;
        let decision = state.handle(&command);
        // The new events are applied for `then_state`. A refused command has none.
        for event in decision.iter().flatten() {
            state.apply(event);
        }
        Outcome { state, decision }
    }
}

impl<A: Aggregate> Outcome<A>
where
    A::Event: Debug + PartialEq,
    A::Error: Debug,
{
    /// Asserts that the command produced exactly these events.
    ///
    /// # Panics
    ///
    /// Panics if the command was rejected or produced different events, or if encoding and decoding an event fails or
    /// changes the event.
    #[track_caller]
    pub fn then(self, events: impl IntoIterator<Item = A::Event>) {
        let expected: Vec<_> = events.into_iter().collect();
        match &self.decision {
            Ok(events) => {
                assert_eq!(*events, expected, "the command produced unexpected events");
                for event in events {
                    assert_round_trip(event);
                }
            }
            Err(error) => panic!("expected {expected:?}, but the command was refused: {error:?}"),
        }
    }

    /// Asserts that the aggregate rejected the command with `error`.
    ///
    /// # Panics
    ///
    /// Panics if the command was accepted, or was rejected with a different error.
    #[track_caller]
    #[expect(
        clippy::needless_pass_by_value,
        reason = "a scenario reads without a reference sign"
    )]
    pub fn then_refused(self, error: A::Error)
    where
        A::Error: PartialEq,
    {
        match &self.decision {
            Ok(events) => panic!("expected the refusal {error:?}, but the command produced {events:?}"),
            Err(found) => assert_eq!(*found, error, "the command was refused with a different error"),
        }
    }

    /// Asserts that the aggregate's state after the command satisfies `condition`.
    ///
    /// # Panics
    ///
    /// Panics if `condition` returns `false`.
    #[track_caller]
    pub fn then_state(self, condition: impl FnOnce(&A) -> bool)
    where
        A: Debug,
    {
        assert!(
            condition(&self.state),
            "the state is not as expected: {:?}",
            self.state
        );
    }
}

#[track_caller]
fn assert_round_trip<E: crate::Event + Debug + PartialEq>(event: &E) {
    let mut payload = Vec::new();
    let kind = event.kind();
    let decoded = event
        .encode(&mut payload)
        .and_then(|()| read_event::<E>(kind.name(), kind.version(), &payload));

    match decoded {
        Ok(decoded) => assert_eq!(
            decoded, *event,
            "the event changed when it was encoded and decoded"
        ),
        Err(error) => panic!("cannot encode and decode {event:?}: {error}"),
    }
}
