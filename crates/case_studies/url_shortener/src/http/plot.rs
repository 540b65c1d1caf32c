//! A plot of clicks over time as SVG. It is as wide as the page: horizontal positions are percentages, so
//! text has the same size on a phone.

use std::fmt::Write;

use crate::{Clicks, system::utc};

/// The period of a plot: the number of bars, and the hours in each.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Span {
    pub(super) name: &'static str,
    pub(super) bars: u32,
    pub(super) hours: u32,
}

pub(super) const SPANS: [Span; 4] = [
    Span {
        name: "day",
        bars: 24,
        hours: 1,
    },
    Span {
        name: "week",
        bars: 28,
        hours: 6,
    },
    Span {
        name: "month",
        bars: 30,
        hours: 24,
    },
    Span {
        name: "year",
        bars: 52,
        hours: 168,
    },
];

impl Span {
    /// The clicks in each bar; the last bar ends with `hour`.
    pub(super) fn sums(self, clicks: &[Clicks], hour: u32) -> Vec<u64> {
        let mut sums = vec![0; self.bars as usize];
        for row in clicks {
            let back = hour.saturating_sub(row.hour) / self.hours;
            if let Some(place) = (self.bars - 1).checked_sub(back) {
                sums[place as usize] += row.clicks;
            }
        }

        sums
    }

    /// Draws the bars, with labels.
    pub(super) fn plot(self, sums: &[u64], hour: u32) -> String {
        /// In pixels.
        const HEIGHT: f64 = 170.0;

        const ABOVE: f64 = 16.0;

        let step = step(sums.iter().copied().max().unwrap_or(0));
        let top = sums.iter().copied().max().unwrap_or(0).max(1).div_ceil(step) * step;
        let y = |clicks: u64| ABOVE + HEIGHT * (1.0 - clicks as f64 / top as f64);

        let mut svg = format!(
            "<svg role=\"img\" aria-label=\"Clicks in the last {}\" width=\"100%\" height=\"{}\">\n",
            self.name,
            ABOVE + HEIGHT + 24.0
        );

        // Writing to a string cannot fail.
        for line in (0..=top / step).map(|line| line * step) {
            let _ = writeln!(
                svg,
                "<line x1=\"0\" x2=\"100%\" y1=\"{0:.1}\" y2=\"{0:.1}\" style=\"stroke:var(--line)\"/><text x=\"0\" y=\"{1:.1}\">{line}</text>",
                y(line),
                y(line) - 4.0
            );
        }

        // The labels of the grid lines are to the left of the bars.
        let left = 7.0;
        let width = 93.0 / f64::from(self.bars);

        for (place, &clicks) in (0..).zip(sums) {
            let first = (hour + 1).saturating_sub((self.bars - place) * self.hours);
            let x = left + width * f64::from(place);
            let from = moment(first);
            let to = moment(first + self.hours);

            let _ = writeln!(
                svg,
                "<g><title>{from} to {to} UTC: {clicks}</title><rect x=\"{x:.2}%\" width=\"{width:.2}%\" y=\"{ABOVE}\" height=\"{HEIGHT}\" fill=\"transparent\"/><rect x=\"{:.2}%\" width=\"{:.2}%\" y=\"{:.1}\" height=\"{:.1}\" rx=\"2\" style=\"fill:var(--accent)\"/></g>",
                x + 0.1 * width,
                0.8 * width,
                y(clicks),
                ABOVE + HEIGHT - y(clicks),
            );

            if place % (self.bars / 4) == 0 && place + self.bars / 8 < self.bars {
                // Four labels must fit on a phone: show the time, the month and day, or the year and month.
                let label = match self.hours {
                    1 => &from[11..],
                    168 => &from[..7],
                    _ => &from[5..10],
                };

                let _ = writeln!(
                    svg,
                    "<text x=\"{x:.2}%\" y=\"{:.1}\">{label}</text>",
                    ABOVE + HEIGHT + 18.0
                );
            }
        }

        svg + "</svg>"
    }
}

/// Formats an hour as `2026-12-21 13:00`.
fn moment(hour: u32) -> String {
    utc(u64::from(hour) * 3_600)[..16].replace('T', " ")
}

/// The distance between grid lines: 1, 2 or 5 times a power of ten, chosen to give two to five lines.
fn step(most: u64) -> u64 {
    let mut step = 1_u64;
    loop {
        for times in [1, 2, 5] {
            if most <= step.saturating_mul(4 * times) {
                return times * step;
            }
        }
        step *= 10;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Referrer;

    #[test]
    fn each_click_is_in_the_bar_of_its_time() {
        let row = |hour, clicks| Clicks {
            hour,
            referrer: Referrer::direct(),
            clicks,
        };

        let clicks = [
            row(1_000, 5),
            row(995, 1),
            row(994, 2),
            row(1_000 - 28 * 6, 9),
            row(1_000 - 28 * 6 + 1, 7),
        ];

        let sums = SPANS[1].sums(&clicks, 1_000);
        assert_eq!(
            (sums[27], sums[26], sums[0], sums.iter().sum::<u64>()),
            (6, 2, 7, 15)
        );

        assert!(
            SPANS[1]
                .plot(&sums, 1_000)
                .contains("<title>1970-02-11 11:00 to 1970-02-11 17:00 UTC: 6</title>")
        );
    }

    #[test]
    fn lines_are_at_round_numbers() {
        assert_eq!(
            [0, 1, 4, 5, 8, 9, 20, 21, 400, 401].map(step),
            [1, 1, 1, 2, 2, 5, 5, 10, 100, 200]
        );
        assert_eq!(step(u64::MAX / 100), 50_000_000_000_000_000);
    }
}
