//! Formats figures and texts for the HTML page of a report. Missing and invalid figures appear as a dash.

use crate::{ClassReport, format};

/// A no-break space.
pub(super) const NO_BREAK: &str = "\u{a0}";
/// The dash for missing figures.
pub(super) const MISSING: &str = "\u{2013}";

/// Escapes the special characters of HTML in `text`; control characters become spaces.
#[must_use]
pub fn escape(text: &str) -> String {
    let mut escaped = String::with_capacity(text.len());
    for c in text.chars() {
        match c {
            '&' => escaped.push_str("&amp;"),
            '<' => escaped.push_str("&lt;"),
            '>' => escaped.push_str("&gt;"),
            '"' => escaped.push_str("&quot;"),
            '\'' => escaped.push_str("&#39;"),
            c if c.is_control() || changes_text_direction(c) => escaped.push(' '),
            c => escaped.push(c),
        }
    }

    escaped
}

/// Whether the character would change the direction of the text after it.
fn changes_text_direction(c: char) -> bool {
    matches!(c, '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

/// The first `max_chars` characters of `text`, escaped. This bounds the size of the page.
pub(super) fn shortened(text: &str, max_chars: usize) -> String {
    match text.char_indices().nth(max_chars) {
        Some((end, _)) => format!("{}\u{2026}", escape(&text[..end])),
        None => escape(text),
    }
}

/// Formats nanoseconds, such as `812 ns` or `1.25 us`.
pub(super) fn latency(nanos: f64) -> String {
    if nanos.is_finite() && nanos >= 0.0 {
        with_exponent_if_huge(nanos, format::nanos)
    } else {
        MISSING.to_owned()
    }
}

/// Formats whole nanoseconds as [`latency`] does.
pub(super) fn latency_ns(nanos: u64) -> String {
    latency(nanos as f64)
}

/// Formats a quantity, such as `2.38 M` or `0.0025`.
pub(super) fn quantity(value: f64) -> String {
    if (1e-10..0.1).contains(&value) {
        // Keep two significant digits. With two decimals, the labels of an axis would repeat.
        let decimals = (1.0 - value.log10().floor()) as usize;
        format!("{value:.decimals$}").trim_end_matches('0').to_owned()
    } else if value.is_finite() && value >= 0.0 {
        with_exponent_if_huge(value, format::quantity)
    } else {
        MISSING.to_owned()
    }
}

/// Uses exponential notation for huge numbers.
fn with_exponent_if_huge(value: f64, show: fn(f64) -> String) -> String {
    let text = if value < 1e15 {
        show(value)
    } else {
        format!("{value:.2e}")
    };

    // Keep a figure and its unit on one line.
    text.replace(' ', NO_BREAK)
}

/// Formats a duration, such as `12.3 s`, `4 min 30 s` or `2 h 5 min`.
pub(super) fn duration(seconds: f64) -> String {
    if seconds.is_finite() && (120.0..1e12).contains(&seconds) {
        // Round first, so that 60 seconds become a minute.
        let rounded = seconds.round();
        let hours = (rounded / 3600.0).floor();
        let seconds_of_hour = rounded % 3600.0;
        let minutes = (seconds_of_hour / 60.0).floor();
        let seconds = seconds_of_hour % 60.0;

        if hours > 0.0 {
            format!("{hours} h {minutes} min")
        } else {
            format!("{minutes} min {seconds} s")
        }
    } else {
        latency(seconds * 1e9)
    }
}

/// Formats a share in percent with two decimals. A small share never appears as nothing, and an incomplete
/// one never as everything.
pub(super) fn percent(share: f64) -> String {
    let percent = 100.0 * share;
    if !percent.is_finite() {
        MISSING.to_owned()
    } else if percent > 0.0 && percent < 0.005 {
        "&lt; 0.01 %".to_owned()
    } else if (99.995..100.0).contains(&percent) {
        "&gt; 99.99 %".to_owned()
    } else if percent == percent.trunc() {
        format!("{percent:.0} %")
    } else {
        format!("{percent:.2} %")
    }
}

/// `part` as a share of `whole`; zero if both are zero.
pub(super) fn share(part: u64, whole: u64) -> f64 {
    part as f64 / whole.max(1) as f64
}

/// Formats a count with its noun, such as `1 worker` or `8 workers`.
pub(super) fn plural(count: u64, singular: &str) -> String {
    format!(
        "{} {singular}{}",
        format::grouped(count),
        if count == 1 { "" } else { "s" }
    )
}

/// Names a quantile, such as `min`, `p99.9` or `max`.
pub(crate) fn quantile_name(quantile: f64) -> String {
    if !quantile.is_finite() {
        return MISSING.to_owned();
    }

    if quantile <= 0.0 {
        return "min".to_owned();
    }

    if quantile >= 1.0 {
        return "max".to_owned();
    }

    // Each further nine needs one more decimal: p99.9, p99.99.
    let whole_nines = nines(quantile).ceil().clamp(2.0, 12.0) as usize;
    let decimals = whole_nines - 1;

    let percent = format!("{:.decimals$}", 100.0 * quantile);
    format!("p{}", percent.trim_end_matches('0').trim_end_matches('.'))
}

/// The number of nines of a quantile: 1 for 0.9, 2 for 0.99, and fractions in between.
pub(super) fn nines(quantile: f64) -> f64 {
    let nines = -(1.0 - quantile).log10();

    // Round off the binary error of decimal fractions, which could push a quantile over a whole number.
    (nines * 1e6).round() / 1e6
}

/// The maximum number of classes of outcomes, such as `allowed`, with a curve and a column of their own.
pub(super) const MAX_CLASSES: usize = 6;

/// The indices of the most frequent classes, in the order of the report.
pub(super) fn shown_classes(classes: &[ClassReport]) -> Vec<usize> {
    let mut indices: Vec<usize> = (0..classes.len())
        .filter(|index| classes[*index].count > 0)
        .collect();
    indices.sort_by_key(|index| std::cmp::Reverse(classes[*index].count));
    indices.truncate(MAX_CLASSES);
    indices.sort_unstable();
    indices
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn non_finite_figures_are_shown_as_dashes() {
        // These values are no figures. A huge but finite value, below, is one.
        for none in [f64::NAN, f64::INFINITY, f64::NEG_INFINITY] {
            assert_eq!(
                [latency(none), quantity(none), percent(none), duration(none)],
                [MISSING; 4]
            );
        }

        assert_eq!(quantity(1e300), "1.00e300");
    }

    #[test]
    fn a_share_is_never_rounded_to_all_or_nothing() {
        for (share, shown) in [
            (0.0, "0 %"),
            (1e-9, "&lt; 0.01 %"),
            (0.125, "12.50 %"),
            (0.899_97, "90.00 %"),
            (0.999_999, "&gt; 99.99 %"),
            (1.0, "100 %"),
        ] {
            assert_eq!(percent(share), shown);
        }
    }

    #[test]
    fn quantiles_have_the_digits_that_tell_them_apart() {
        for (quantile, name) in [
            (0.0, "min"),
            (0.5, "p50"),
            (0.9, "p90"),
            (0.99, "p99"),
            (0.999_9, "p99.99"),
            (1.0 - 10_f64.powf(-3.5), "p99.968"),
            (0.999_999_999, "p99.9999999"),
            (1.0, "max"),
        ] {
            assert_eq!(quantile_name(quantile), name);
        }
    }

    #[test]
    fn long_durations_are_read_in_minutes_and_hours() {
        for (seconds, text) in [
            (0.25, "250\u{a0}ms"),
            (12.34, "12.3\u{a0}s"),
            (179.9, "3 min 0 s"),
            (7_500.0, "2 h 5 min"),
            // This overflows in nanoseconds.
            (f64::MAX, MISSING),
        ] {
            assert_eq!(duration(seconds), text);
        }
    }

    #[test]
    fn text_cannot_become_markup() {
        assert_eq!(
            escape("<a b='c' d=\"e\">&\u{202e}\n"),
            "&lt;a b=&#39;c&#39; d=&quot;e&quot;&gt;&amp;  "
        );
        assert_eq!(shortened("\u{e9}\u{e9}\u{e9}", 2), "\u{e9}\u{e9}\u{2026}");
    }
}
