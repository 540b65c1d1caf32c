//! Derives from a seed what happens to the members.

use testkit::SplitMix64;

use crate::member::SEATS;

/// No round starts after this many seconds.
const DURATION: u64 = 65;
/// In seconds. A member of a pub/sub group pauses its partitions only after a stall of 10 s.
const LONG_STALL: u64 = 16;

/// An operation names a member by its seat. The first member has seat 0.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Operation {
    Join(u64),
    Leave(u64),
    Kill(u64),
    Freeze(u64),
    Thaw(u64),
    /// The member's handlers hang, so that its buffers fill, and the target of its handoffs is down.
    Stall(u64),
    Resume(u64),
    /// In seconds.
    Wait(u64),
    /// The first member sends its last items, and takes over the hints of the others.
    Finish,
}

/// In each round, one member comes or goes. Another may be stalled meanwhile, and may freeze during the handover.
/// In the end, only the first member is left.
pub(crate) fn generate(seed: u64) -> Vec<Operation> {
    use Operation::{Freeze, Join, Kill, Leave, Resume, Stall, Thaw, Wait};

    let mut random = SplitMix64(seed);
    let mut plan = Vec::new();
    let mut seats = vec![0];

    while seconds(&plan) < DURATION {
        let seat = 1 + random.below(SEATS - 1);
        let is_taken = seats.contains(&seat);
        seats.retain(|&other| other != seat);
        let victim = random.of(&seats);

        let stall = random.of(&[0, 0, 4, 8, LONG_STALL]);
        let stalls = stall > 0 && seconds(&plan) + stall < DURATION;
        if stalls {
            plan.extend([Stall(victim), Wait(stall)]);
        }

        if is_taken {
            plan.extend([random.of(&[Leave(seat), Kill(seat)]), Wait(random.below(5))]);
        } else {
            plan.extend([Join(seat), Wait(2 + random.below(7))]);
            seats.push(seat);
        }

        if random.below(3) == 0 {
            // Longer than every lease and session.
            plan.extend([Freeze(victim), Wait(11 + random.below(4)), Thaw(victim), Wait(2)]);
        }
        if stalls {
            plan.extend([Resume(victim), Wait(random.below(5))]);
        }
    }

    plan.extend(
        seats[1..]
            .iter()
            .map(|&seat| random.of(&[Leave(seat), Kill(seat)])),
    );
    plan
}

fn seconds(plan: &[Operation]) -> u64 {
    let waits = plan.iter().map(|operation| match operation {
        Operation::Wait(seconds) => *seconds,
        _ => 0,
    });
    waits.sum()
}
