//! An order: placed, paid, packed, then shipped or cancelled.

use bench::Rng;
use cqrs::{Aggregate, Event, EventError, Kind};

/// The number of products.
pub(crate) const PRODUCTS: usize = 1_000;

#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Order {
    last: Option<Step>,
}

/// The steps of an order, in sequence. The last two exclude each other.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Step {
    Place,
    Pay,
    Pack,
    Ship,
    Cancel,
}

impl Step {
    pub(crate) const ALL: [Self; 5] = [Self::Place, Self::Pay, Self::Pack, Self::Ship, Self::Cancel];

    const fn name(self) -> &'static str {
        match self {
            Self::Place => "placed",
            Self::Pay => "paid",
            Self::Pack => "packed",
            Self::Ship => "shipped",
            Self::Cancel => "cancelled",
        }
    }
}

/// The ordered item. It depends only on the number of the order, so clients and checks can compute it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Item {
    pub(crate) product: u16,
    pub(crate) cents: u32,
}

impl Item {
    pub(crate) fn of_order(order: u64) -> Self {
        let mut rng = Rng::new(order, 0);
        Self {
            product: rng.below(PRODUCTS as u64) as u16,
            cents: rng.below(100_000) as u32 + 1,
        }
    }
}

/// A step of an order, with the item.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct OrderEvent {
    pub(crate) step: Step,
    pub(crate) item: Item,
}

/// The error for a step that is out of sequence.
#[derive(Debug, PartialEq)]
pub(crate) struct OutOfSequence;

impl Event for OrderEvent {
    fn kind(&self) -> Kind {
        Kind::new(self.step.name(), 1)
    }

    /// The payload is the product (2 bytes) and the cents (4 bytes), little-endian.
    fn encode(&self, payload: &mut Vec<u8>) -> Result<(), EventError> {
        payload.extend_from_slice(&self.item.product.to_le_bytes());
        payload.extend_from_slice(&self.item.cents.to_le_bytes());
        Ok(())
    }

    fn decode(name: &str, version: u32, payload: &[u8]) -> Result<Self, EventError> {
        let step = Step::ALL
            .into_iter()
            .find(|step| step.name() == name && version == 1);

        let (Some(step), &[p0, p1, c0, c1, c2, c3]) = (step, payload) else {
            return Err(EventError::unknown(name, version));
        };

        let item = Item {
            product: u16::from_le_bytes([p0, p1]),
            cents: u32::from_le_bytes([c0, c1, c2, c3]),
        };
        Ok(Self { step, item })
    }
}

impl Aggregate for Order {
    const CATEGORY: &'static str = "order";
    type Command = OrderEvent;
    type Event = OrderEvent;
    type Error = OutOfSequence;

    fn handle(&self, command: &OrderEvent) -> Result<Vec<OrderEvent>, OutOfSequence> {
        match (self.last, command.step) {
            (None, Step::Place)
            | (Some(Step::Place), Step::Pay | Step::Cancel)
            | (Some(Step::Pay), Step::Pack | Step::Cancel)
            | (Some(Step::Pack), Step::Ship | Step::Cancel) => Ok(vec![*command]),
            _ => Err(OutOfSequence),
        }
    }

    fn apply(&mut self, event: &OrderEvent) {
        self.last = Some(event.step);
    }
}

#[test]
fn an_order_accepts_steps_only_in_sequence() {
    use cqrs::Scenario;

    let event = |step| OrderEvent {
        step,
        item: Item::of_order(7),
    };

    let given = |steps: &[Step]| Scenario::<Order>::given(steps.iter().copied().map(event));
    given(&[]).when(event(Step::Place)).then([event(Step::Place)]);
    given(&[Step::Place, Step::Pay])
        .when(event(Step::Ship))
        .then_refused(OutOfSequence);
    given(&[Step::Place, Step::Pay, Step::Pack])
        .when(event(Step::Cancel))
        .then([event(Step::Cancel)]);
    given(&[Step::Place, Step::Cancel])
        .when(event(Step::Pay))
        .then_refused(OutOfSequence);
}
