//! A plot of clicks over time as SVG. It is as wide as the page: horizontal positions are percentages, so
//! text has the same size on a phone.

use maud::{Html, html};

use crate::{Clicks, system::utc_minute};

/// The period that a plot shows. It ends with the current hour, and is divided into bars.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Period {
    pub(super) name: &'static str,
    pub(super) bars: u32,
    pub(super) hours_per_bar: u32,
    /// The length of a bar in words.
    pub(super) bar_name: &'static str,
}

const DAY: Period = Period {
    name: "day",
    bars: 24,
    hours_per_bar: 1,
    bar_name: "an hour",
};
pub(super) const WEEK: Period = Period {
    name: "week",
    bars: 28,
    hours_per_bar: 6,
    bar_name: "six hours",
};
const MONTH: Period = Period {
    name: "month",
    bars: 30,
    hours_per_bar: 24,
    bar_name: "a day",
};
const YEAR: Period = Period {
    name: "year",
    bars: 52,
    hours_per_bar: 168,
    bar_name: "a week",
};

pub(super) const PERIODS: [Period; 4] = [DAY, WEEK, MONTH, YEAR];

/// The height of the highest grid line, in pixels.
const HEIGHT: f64 = 170.0;
/// The space above that line for its label, in pixels.
const TOP_MARGIN: f64 = 16.0;
/// The space below the bars for their labels, in pixels.
const BOTTOM_MARGIN: f64 = 24.0;
/// The space to the left of the bars for the labels of grid lines, in percent.
const LEFT_MARGIN: f64 = 7.0;

impl Period {
    /// The clicks in each bar; the last bar ends with `current_hour`, in hours since 1970.
    pub(super) fn sum_by_bar(self, rows: &[Clicks], current_hour: u32) -> Vec<u64> {
        let mut sums = vec![0; self.bars as usize];
        for row in rows {
            let bars_ago = current_hour.saturating_sub(row.hour) / self.hours_per_bar;
            // Clicks from before the first bar are left out.
            if let Some(index) = (self.bars - 1).checked_sub(bars_ago) {
                sums[index as usize] += row.clicks;
            }
        }

        sums
    }

    /// Draws the bars of [`sum_by_bar`](Self::sum_by_bar), with grid lines and labels.
    pub(super) fn plot(self, sums: &[u64], current_hour: u32) -> Html {
        let peak = sums.iter().copied().max().unwrap_or(0);
        let step = grid_step(peak);
        let grid_lines = peak.max(1).div_ceil(step);
        let axis_max = grid_lines * step;

        html! {
            svg role="img" aria-label={ "Clicks in the last " (self.name) } width="100%"
                height=(TOP_MARGIN + HEIGHT + BOTTOM_MARGIN) {
                @for clicks in (0..=grid_lines).map(|line| line * step) {
                    @let y = y_of(clicks, axis_max);
                    line x1="0" x2="100%" y1=(pixels(y)) y2=(pixels(y)) style="stroke:var(--line)" {}
                    // The label stands just above its line.
                    text x="0" y=(pixels(y - 4.0)) { (clicks) }
                }
                @for (index, &clicks) in (0..).zip(sums) {
                    // The last bar ends with the current hour, which is at the start of `current_hour + 1`.
                    @let first_hour = (current_hour + 1).saturating_sub((self.bars - index) * self.hours_per_bar);
                    (self.bar(index, first_hour, clicks, y_of(clicks, axis_max)))
                }
            }
        }
    }

    /// Draws a bar up to `y`, with a tooltip and, for four of the bars, a label.
    fn bar(self, index: u32, first_hour: u32, clicks: u64, y: f64) -> Html {
        let width = (100.0 - LEFT_MARGIN) / f64::from(self.bars);
        let x = LEFT_MARGIN + width * f64::from(index);
        let start = utc_minute(u64::from(first_hour) * 3_600);
        let end = utc_minute(u64::from(first_hour + self.hours_per_bar) * 3_600);

        // A label in the last eighth of the plot could reach beyond its edge.
        let is_near_right_edge = index + self.bars / 8 >= self.bars;
        let starts_quarter = index.is_multiple_of(self.bars / 4);
        // `start` is like `2026-12-21 13:30`. Four labels must fit on a phone, so each shows a part of it: the
        // time, the year and month, or the month and day.
        let label = match self {
            DAY => &start[11..],
            YEAR => &start[..7],
            _ => &start[5..10],
        };

        html! {
            g {
                title { (start) " to " (end) " UTC: " (clicks) }
                // The transparent rectangle shows the tooltip above a low bar too.
                rect x=(percent(x)) width=(percent(width)) y=(TOP_MARGIN) height=(HEIGHT) fill="transparent" {}
                // The visible bar leaves a gap of a tenth of the width on each side.
                rect x=(percent(x + 0.1 * width)) width=(percent(0.8 * width)) y=(pixels(y))
                    height=(pixels(TOP_MARGIN + HEIGHT - y)) rx="2" style="fill:var(--accent)" {}
            }
            @if starts_quarter && !is_near_right_edge {
                text x=(percent(x)) y=(pixels(TOP_MARGIN + HEIGHT + 18.0)) { (label) }
            }
        }
    }
}

fn percent(length: f64) -> String {
    format!("{length:.2}%")
}

fn pixels(length: f64) -> String {
    format!("{length:.1}")
}

/// The vertical position of a number of clicks, if the highest grid line stands for `axis_max`.
fn y_of(clicks: u64, axis_max: u64) -> f64 {
    TOP_MARGIN + HEIGHT * (1.0 - clicks as f64 / axis_max as f64)
}

/// The distance between grid lines: 1, 2 or 5 times a power of ten, chosen to give two to five lines.
fn grid_step(peak: u64) -> u64 {
    let mut power = 1_u64;
    loop {
        for factor in [1, 2, 5] {
            // Four steps must reach the peak.
            if peak <= power.saturating_mul(4 * factor) {
                return factor * power;
            }
        }
        power *= 10;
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

        // A week has 28 bars of 6 hours. The hours 995 to 1,000 are the last bar, and 994 is in the one
        // before it. The row with 9 clicks is an hour too old, and the one with 7 is just in the first bar.
        let clicks = [
            row(1_000, 5),
            row(995, 1),
            row(994, 2),
            row(1_000 - 28 * 6, 9),
            row(1_000 - 28 * 6 + 1, 7),
        ];

        let sums = WEEK.sum_by_bar(&clicks, 1_000);
        assert_eq!(
            (sums[27], sums[26], sums[0], sums.iter().sum::<u64>()),
            (6, 2, 7, 15)
        );

        assert!(
            WEEK.plot(&sums, 1_000)
                .into_string()
                .contains("<title>1970-02-11 11:00 to 1970-02-11 17:00 UTC: 6</title>")
        );
    }

    #[test]
    fn lines_are_at_round_numbers() {
        assert_eq!(
            [0, 1, 4, 5, 8, 9, 20, 21, 400, 401].map(grid_step),
            [1, 1, 1, 2, 2, 5, 5, 10, 100, 200]
        );
        assert_eq!(grid_step(u64::MAX / 100), 50_000_000_000_000_000);
    }
}
