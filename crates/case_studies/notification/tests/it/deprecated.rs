//! The names of 0.1.0 keep working.

#![expect(deprecated, reason = "these names are what is tested")]

use std::{sync::Arc, time::Duration};

use notification::{
    Category, Center, Channel, Choices, Letter, Moment, Notice, People, Person, Record, Recording, Register,
    Route, Settled, Staff, Told, Unsent, Zone,
};

#[tokio::test]
async fn the_old_names_still_work() {
    let people = Arc::new(People::new([Category::binding("security")]).unwrap());
    let recording = Arc::new(Recording::new().keeping(1));
    let center = Center::builder(people)
        .provider(Channel::Email, recording.clone(), vec![])
        .staff(
            Channel::Email,
            Staff {
                general: 1,
                reserved: 0,
                lot: 1,
            },
        )
        .patience(Duration::from_secs(1))
        .start()
        .unwrap();

    let past = Moment::on_the_wall("2001-01-01T09:00", Zone::UTC).unwrap();
    center.send(Notice::new(Person(7)).at(past)).await.unwrap();
    crate::world::until("it is sent", || !recording.letters().is_empty()).await;

    let letter: &Letter = &recording.letters()[0];
    let choices: &Choices = center.people().choices();
    assert!(!choices.has_opted_out(letter.to, 0, Channel::Email));
    assert_eq!(Route::all(Channel::Sms.into()).patience(), None);
    assert_eq!(Unsent::Expired.as_str(), "expired");

    let _: Option<(Told, Record, Settled, &dyn Register)> = None;
    #[cfg(feature = "http")]
    let _: (notification::web::Order, notification::web::Reach) = Default::default();
    #[cfg(feature = "redis")]
    let _: (Option<notification::Opening>, _) = (None, notification::ServerQueue::keep);
    #[cfg(feature = "scylla")]
    let _: Option<notification::CqlRegister> = None;
}
