//! The *script*: how the simulated service behind the circuit responds, as a function of time and a random
//! number. Times are microseconds.

/// The length of the script.
pub(crate) const SCRIPT_MICROS: u64 = 100_000_000;

/// The state of the dependency.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Health {
    Healthy,
    Slow,
    Failing,
    /// It fails for half of each second.
    Flapping,
    /// It fails less and less often.
    Recovering,
}

/// A part of the script.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Phase {
    pub(crate) health: Health,
    pub(crate) from: u64,
    pub(crate) to: u64,
}

/// A phase from and to these seconds.
const fn phase(health: Health, from: u64, to: u64) -> Phase {
    Phase {
        health,
        from: from * 1_000_000,
        to: to * 1_000_000,
    }
}

pub(crate) const PHASES: [Phase; 8] = [
    phase(Health::Healthy, 0, 12),
    phase(Health::Slow, 12, 24),
    phase(Health::Healthy, 24, 36),
    phase(Health::Failing, 36, 50),
    phase(Health::Healthy, 50, 62),
    phase(Health::Flapping, 62, 76),
    phase(Health::Recovering, 76, 88),
    phase(Health::Healthy, 88, 100),
];

impl Health {
    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::Healthy => "healthy",
            Self::Slow => "slow",
            Self::Failing => "failing",
            Self::Flapping => "flapping",
            Self::Recovering => "recovering",
        }
    }
}

/// The result of a call to the dependency.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Response {
    pub(crate) duration: u64,
    pub(crate) fails: bool,
}

/// The phase at this time. The last one continues after the end of the script.
pub(crate) fn phase_at(at: u64) -> Phase {
    *PHASES
        .iter()
        .find(|phase| at < phase.to)
        .unwrap_or(&PHASES[PHASES.len() - 1])
}

/// The result of a call at this time.
pub(crate) fn response_at(at: u64, random: u64) -> Response {
    let Phase { health, from, to } = phase_at(at);
    // Two draws from 0 to 999: `chance` selects the kind of response, and `spread` varies its duration.
    let chance = random % 1_000;
    let spread = (random >> 32) % 1_000;
    // 1 to 5 ms, and one call in a thousand fails.
    let healthy = Response {
        duration: 1_000 + 4 * spread,
        fails: chance == 0,
    };

    // A service that is down hangs, times out after 1 s, or refuses at once.
    let down = match chance {
        // Long enough to end after any recovery.
        0 => Response {
            duration: 20_000_000,
            fails: true,
        },
        1..=499 => Response {
            duration: 1_000_000,
            fails: true,
        },
        _ => Response {
            duration: 500 + spread,
            fails: true,
        },
    };

    match health {
        Health::Healthy => healthy,
        Health::Slow => Response {
            duration: 300_000 + 500 * spread,
            fails: false,
        },
        Health::Failing => down,
        Health::Flapping if at % 1_000_000 < 500_000 => down,
        Health::Flapping => healthy,
        // The probability of a failure falls from 1 to 0 over the phase. The draw is shifted, so that it does
        // not follow `chance`.
        Health::Recovering if (random >> 16) % (to - from) >= at - from => down,
        Health::Recovering => healthy,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_phases_are_the_whole_script() {
        assert_eq!((PHASES[0].from, PHASES[PHASES.len() - 1].to), (0, SCRIPT_MICROS));
        assert!(PHASES.windows(2).all(|pair| pair[0].to == pair[1].from));
    }

    #[test]
    fn the_dependency_is_as_its_phases_say() {
        let share = |second: u64, is: fn(Response) -> bool| {
            let mut rng = bench::Rng::new(1, second);
            let count = (0..1_000)
                .filter(|_| is(response_at(second * 1_000_000, rng.next_u64())))
                .count();
            count / 10
        };

        for (second, failures, slow) in [
            (5, 0, 0),
            (20, 0, 100),
            (40, 100, 50),
            (80, 66, 33),
            (95, 0, 0),
            (200, 0, 0),
        ] {
            assert!(
                share(second, |response| response.fails).abs_diff(failures) <= 6,
                "{second} s"
            );
            assert!(
                share(second, |response| response.duration > 200_000).abs_diff(slow) <= 6,
                "{second} s"
            );
        }
    }
}
