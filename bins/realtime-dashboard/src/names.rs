//! Generated names for participants.

const ADJECTIVES: [&str; 32] = [
    "Amber", "Brave", "Calm", "Clever", "Copper", "Crimson", "Daring", "Eager", "Fierce", "Gentle", "Golden",
    "Happy", "Icy", "Jolly", "Keen", "Lively", "Lucky", "Mellow", "Mighty", "Noble", "Olive", "Polar",
    "Quick", "Quiet", "Royal", "Silver", "Sunny", "Swift", "Tidal", "Vivid", "Wild", "Witty",
];
const ANIMALS: [&str; 32] = [
    "Badger", "Bear", "Beaver", "Bison", "Crane", "Dolphin", "Eagle", "Falcon", "Ferret", "Fox", "Gecko",
    "Heron", "Ibex", "Jackal", "Koala", "Lemur", "Lynx", "Marten", "Moose", "Newt", "Ocelot", "Otter", "Owl",
    "Panda", "Puffin", "Raven", "Seal", "Stork", "Tapir", "Tiger", "Walrus", "Wolf",
];

/// A name like `Swift Otter 1234567`, which ends with the number of the participant.
pub(crate) fn name(participant: u32) -> String {
    // A multiplicative hash of ten bits, so that participants with similar numbers get different names.
    let mixed = participant.wrapping_mul(0x9e37_79b1) >> 22;
    format!(
        "{} {} {participant}",
        ADJECTIVES[(mixed / 32) as usize],
        ANIMALS[(mixed % 32) as usize]
    )
}
