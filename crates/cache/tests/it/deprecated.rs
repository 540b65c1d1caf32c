//! The names of earlier releases keep working.
#![expect(deprecated, unused_qualifications, reason = "the old names are the subject")]

use std::{num::NonZeroU64, time::Duration};

use cache::{
    Ack, Cache, Fill, Filled, Gap, Leased, Memory, ReadOnly, Reads, Row, Store, Token, Version, Wish, slot,
};

#[test]
fn old_names_lead_to_the_new_ones() {
    let memory = Memory::builder()
        .capacity(7)
        .build_weighed(100, |_: &u64, _: &u64| 1)
        .unwrap();
    assert_eq!(memory.capacity(), 7);
    assert!(
        Memory::builder()
            .build_with_weigher(0, |_: &u64, _: &u64| 1)
            .is_err()
    );
    assert!(memory.capability().gives(Ack::None));

    let token: slot::Token = Token(NonZeroU64::MIN);
    let ttl = Duration::from_secs(600);
    let leased: slot::Leased<_> = memory.lease_now(
        &1,
        Wish {
            token,
            ttl,
            seen: None,
        },
    );
    assert_eq!(leased, Leased::Granted);

    let fill = Fill {
        value: Some(1),
        version: Version::MAX,
        fresh: ttl,
        keep: ttl,
        load_time: Duration::ZERO,
    };
    let filled: slot::Filled = memory.fill_now(&1, token, fill);
    assert_eq!(filled, Filled::Stored);

    let source = ReadOnly::new(Reads::MayLag, async |key: u64| Ok(Row::new(key, Version::MAX)));
    let cache = Cache::builder(source, memory).ttl(ttl).build().unwrap();
    assert_eq!(cache.gaps(), [Gap::ReplicaLag]);
    assert_eq!(cache.not_kept(), None);
}

#[cfg(feature = "redis")]
#[test]
fn old_names_on_redis_lead_to_the_new_ones() {
    use cache::{Announce, Announcement, Announcements, RedisStore, Tiered, redis::decode_announcement};

    type Shared = RedisStore<u64, String>;

    let _: fn(&Tiered<u64, String, Shared>) -> bool = Tiered::is_linked;
    let _: fn(&Tiered<u64, String, Shared>) -> u64 = Tiered::links_lost;
    let _: fn(&Shared) -> cache::Result<Box<dyn Announcements<u64>>> = Announce::listen;
    assert_eq!(Announcement::<u64>::Lost, cache::backend::InvalidationEvent::Lost);

    assert!(format!("{:?}", Shared::builder().announce(false)).contains("publishes: false"));
    assert_eq!(
        decode_announcement::<u64>(b"\x01\0\0\0\0\0\0\0\x007").unwrap().0,
        7
    );
}
