//! Generated names for participants.

const FIRST: [&str; 32] = [
    "Amber", "Brave", "Calm", "Clever", "Copper", "Crimson", "Daring", "Eager", "Fierce", "Gentle", "Golden",
    "Happy", "Icy", "Jolly", "Keen", "Lively", "Lucky", "Mellow", "Mighty", "Noble", "Olive", "Polar",
    "Quick", "Quiet", "Royal", "Silver", "Sunny", "Swift", "Tidal", "Vivid", "Wild", "Witty",
];
const LAST: [&str; 32] = [
    "Badger", "Bear", "Beaver", "Bison", "Crane", "Dolphin", "Eagle", "Falcon", "Ferret", "Fox", "Gecko",
    "Heron", "Ibex", "Jackal", "Koala", "Lemur", "Lynx", "Marten", "Moose", "Newt", "Ocelot", "Otter", "Owl",
    "Panda", "Puffin", "Raven", "Seal", "Stork", "Tapir", "Tiger", "Walrus", "Wolf",
];

/// A name like `Swift Otter 1234567`, which ends with the number of the participant.
pub(crate) fn name(participant: u32) -> String {
    // Participants with similar numbers get different names.
    let mixed = participant.wrapping_mul(0x9e37_79b1) >> 22;
    format!(
        "{} {} {participant}",
        FIRST[(mixed / 32) as usize],
        LAST[(mixed % 32) as usize]
    )
}
