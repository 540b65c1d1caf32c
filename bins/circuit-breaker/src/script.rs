//! The *script*: how the *dependency*, the simulated service behind the circuit, responds as a function of
//! time and a random number. Times are microseconds.

const SECOND: u64 = 1_000_000;

/// The length of the script.
pub(crate) const SCRIPT_MICROS: u64 = 100 * SECOND;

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
        from: from * SECOND,
        to: to * SECOND,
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

    let is_down = match health {
        Health::Healthy => false,
        Health::Slow => return slow_response(spread),
        Health::Failing => true,
        Health::Flapping => at % SECOND < SECOND / 2,
        Health::Recovering => {
            // The probability of a failure falls from 1 to 0 over the phase. The draw is shifted, so that it
            // does not follow `chance`.
            let recovers_after = (random >> 16) % (to - from);
            at - from <= recovers_after
        }
    };

    if is_down {
        failed_response(chance, spread)
    } else {
        healthy_response(chance, spread)
    }
}

/// Takes 1 to 5 ms. One call in a thousand fails.
const fn healthy_response(chance: u64, spread: u64) -> Response {
    Response {
        duration: 1_000 + 4 * spread,
        fails: chance == 0,
    }
}

/// Takes 300 to 800 ms.
const fn slow_response(spread: u64) -> Response {
    Response {
        duration: 300_000 + 500 * spread,
        fails: false,
    }
}

const fn failed_response(chance: u64, spread: u64) -> Response {
    let duration = match chance {
        // It hangs, long enough to end after any recovery.
        0 => 20 * SECOND,
        // It times out.
        1..=499 => SECOND,
        // It is refused at once.
        _ => 500 + spread,
    };
    Response {
        duration,
        fails: true,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_phases_cover_the_script_without_gaps() {
        assert_eq!((PHASES[0].from, PHASES[PHASES.len() - 1].to), (0, SCRIPT_MICROS));
        assert!(PHASES.array_windows().all(|[phase, next]| phase.to == next.from));
    }

    #[test]
    fn failure_and_slow_rates_match_the_phase() {
        let percent_of = |second: u64, matches: fn(Response) -> bool| {
            let mut rng = bench::Rng::new(1, second);
            let count = (0..1_000)
                .filter(|_| matches(response_at(second * 1_000_000, rng.next_u64())))
                .count();
            count / 10
        };

        // A time, and the expected percentages of failed and of slow calls. Half of all failures time out,
        // and so are slow too.
        for (second, failures, slow) in [
            (5, 0, 0),
            (20, 0, 100),
            (40, 100, 50),
            (80, 66, 33),
            (95, 0, 0),
            (200, 0, 0),
        ] {
            assert!(
                percent_of(second, |response| response.fails).abs_diff(failures) <= 6,
                "{second} s"
            );
            assert!(
                percent_of(second, |response| response.duration > 200_000).abs_diff(slow) <= 6,
                "{second} s"
            );
        }
    }
}
