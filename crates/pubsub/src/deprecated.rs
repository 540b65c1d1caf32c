//! The names of 0.1.0 that have been replaced. They keep working, but the documentation hides them.

#[doc(hidden)]
pub use crate::backend::SubscriptionHook as Link;
use crate::{
    Cause, Pattern,
    backend::{DeliveryBatch, Hub, MessageBuilder},
};

#[doc(hidden)]
#[deprecated(since = "0.1.1", note = "use `backend::DeliveryBatch`")]
pub type Lot = DeliveryBatch;

#[doc(hidden)]
#[deprecated(since = "0.1.1", note = "use `backend::MessageBuilder`")]
pub type Received = MessageBuilder;

impl Hub {
    #[doc(hidden)]
    #[deprecated(since = "0.1.1", note = "use `gap_where`")]
    pub fn gap_of(&self, cause: Cause, concerns: impl Fn(&Pattern) -> bool) {
        self.gap_where(cause, concerns);
    }
}

#[cfg(test)]
#[expect(deprecated, reason = "the old names are what is tested")]
mod tests {
    use crate::{
        Cause, Event, Options, Origin, Topic, frame,
        hub::{Hub, Link, Lot, Received},
    };

    #[derive(Debug)]
    struct NoHook;

    impl Link for NoHook {}

    #[test]
    fn the_old_names_work() {
        let topic: Topic = "orders".parse().unwrap();
        let hub = Hub::new("test");
        let mut orders = hub
            .subscribe(&topic.clone().into(), &Options::new(), Some(Box::new(NoHook)))
            .unwrap();

        let message = Received::new(topic, "7".into(), Origin::default()).build();
        assert_eq!(frame::len(&message), 27);
        hub.try_deliver(message, &mut Lot::default()).unwrap();
        hub.gap_of(Cause::Moved, |_| true);

        assert!(matches!(orders.try_next(), Some(Event::Message(_))));
        assert!(matches!(orders.try_next(), Some(Event::Gap(Cause::Moved))));
    }
}
