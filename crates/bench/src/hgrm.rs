//! The percentile distribution as text, in the `.hgrm` format that the `HdrHistogram` plotters read.
//!
//! The output is identical, byte for byte, to `outputPercentileDistribution(out, 5, unit_scale)` of the Java
//! class [`Histogram`](https://github.com/HdrHistogram/HdrHistogram), for a histogram with the same bounds,
//! precision and values. The golden files in the repository verify this; `scripts/checks/hgrm-golden` creates them
//! with the Java class.
//!
//! Two details differ from the `hdrhistogram` crate and `format!`:
//!
//! * The mean is one sum of `median × count`, divided once; the crate divides each term.
//! * Decimals are rounded half up on the shortest decimal form of the number, as `java.util.Formatter`
//!   does, and not half to even on its binary value: the level 0.9999755859375 is printed as
//!   `0.999975585938`. JDKs before 21 sometimes take a digit more than the shortest form has, which shows
//!   in numbers printed with 17 digits or more.

use std::io;

use hdrhistogram::Histogram;

/// The number of lines for each halving of the distance to 100 %.
const TICKS_PER_HALF_DISTANCE: f64 = 5.0;

/// Writes the percentile distribution of `histogram`, with each value divided by `unit_scale`. For example,
/// 1,000,000 shows a histogram of nanoseconds in milliseconds.
///
/// # Errors
///
/// The errors of `out`, and [`io::ErrorKind::InvalidInput`] if `unit_scale` is not a finite number above
/// zero.
pub fn write_hgrm(out: &mut impl io::Write, histogram: &Histogram<u64>, unit_scale: f64) -> io::Result<()> {
    if !(unit_scale.is_finite() && unit_scale > 0.0) {
        return Err(io::Error::new(
            io::ErrorKind::InvalidInput,
            "the unit scale must be finite and positive",
        ));
    }

    let digits = usize::from(histogram.sigfig());
    let scaled = |value: f64| fixed_point(value / unit_scale, digits);

    write!(
        out,
        "{:>12} {:>14} {:>10} {:>14}\n\n",
        "Value", "Percentile", "TotalCount", "1/(1-Percentile)"
    )?;
    write_percentiles(out, histogram, scaled)?;
    write_footer(out, histogram, scaled)
}

/// Writes a line for each percentile. `scaled` formats a value of the histogram.
fn write_percentiles(
    out: &mut impl io::Write,
    histogram: &Histogram<u64>,
    scaled: impl Fn(f64) -> String,
) -> io::Result<()> {
    let mut value = 0;
    let mut cumulative_count = 0;
    let mut next_percent = 0.0;

    for bucket in histogram.iter_recorded() {
        value = bucket.value_iterated_to();
        cumulative_count += bucket.count_at_value();

        // One value may reach several percentiles, and gets a line for each.
        let reached_percent = 100.0 * cumulative_count as f64 / histogram.len() as f64;
        while next_percent <= reached_percent && next_percent < 100.0 {
            let quantile = next_percent / 100.0;
            writeln!(
                out,
                "{:>12} {} {cumulative_count:>10} {:>14}",
                scaled(value as f64),
                fixed_point(quantile, 12),
                fixed_point(1.0 / (1.0 - quantile), 2)
            )?;

            next_percent = percent_after(next_percent);
            // All values are written: only the line for 100 % remains.
            if cumulative_count == histogram.len() {
                break;
            }
        }
    }

    if !histogram.is_empty() {
        writeln!(
            out,
            "{:>12} {} {cumulative_count:>10}",
            scaled(value as f64),
            fixed_point(1.0, 12)
        )?;
    }
    Ok(())
}

fn write_footer(
    out: &mut impl io::Write,
    histogram: &Histogram<u64>,
    scaled: impl Fn(f64) -> String,
) -> io::Result<()> {
    let (mean, deviation) = mean_and_deviation(histogram);
    writeln!(
        out,
        "#[Mean    = {:>12}, StdDeviation   = {:>12}]",
        scaled(mean),
        scaled(deviation)
    )?;

    // If only zeros were recorded, the maximum is 0, although the value of the last line may be higher.
    let highest = scaled(histogram.max() as f64);
    writeln!(
        out,
        "#[Max     = {highest:>12}, Total count    = {:>12}]",
        histogram.len()
    )?;

    // The formula by which `HdrHistogram` derives this number from the significant digits.
    let sub_buckets = (2 * 10_u32.pow(u32::from(histogram.sigfig()))).next_power_of_two();
    writeln!(
        out,
        "#[Buckets = {:>12}, SubBuckets     = {sub_buckets:>12}]",
        histogram.buckets()
    )
}

/// The percentile of the line after that for `percent`. The step is halved whenever half of the distance to
/// 100 % is covered. Returns 100 if the step is too small to change the number.
fn percent_after(percent: f64) -> f64 {
    let halvings = (100.0 / (100.0 - percent)).log2().floor() + 1.0;
    let next = percent + 100.0 / (TICKS_PER_HALF_DISTANCE * halvings.exp2());
    if next > percent { next } else { 100.0 }
}

/// The mean and the standard deviation, with the middle of each bucket as its value.
fn mean_and_deviation(histogram: &Histogram<u64>) -> (f64, f64) {
    if histogram.is_empty() {
        return (0.0, 0.0);
    }

    let buckets: Vec<(f64, f64)> = histogram
        .iter_recorded()
        .map(|bucket| {
            let middle = histogram.median_equivalent(bucket.value_iterated_to());
            (middle as f64, bucket.count_at_value() as f64)
        })
        .collect();
    let total_count = histogram.len() as f64;

    let sum: f64 = buckets.iter().map(|(middle, count)| middle * count).sum();
    let mean = sum / total_count;

    let squares = buckets
        .iter()
        .map(|(middle, count)| (middle - mean) * (middle - mean) * count);
    let variance = squares.sum::<f64>() / total_count;
    (mean, variance.sqrt())
}

/// Formats `value`, which must not be negative, with `decimals` places, rounded half up on its shortest
/// decimal form.
fn fixed_point(value: f64, decimals: usize) -> String {
    if !value.is_finite() {
        return value.to_string();
    }

    let scientific = shortest_scientific(value);
    // The text always has an exponent, so neither fallback is used.
    let (mantissa, exponent) = scientific.split_once('e').unwrap_or((&scientific, "0"));
    let exponent: isize = exponent.parse().unwrap_or(0);

    // Write the number without an exponent, and with one spare zero in front for a carry: 9.96e-2 has the
    // digits 000996, of which two stand before the point.
    let leading_zeros = 1 + exponent.min(0).unsigned_abs();
    // Before the point stand the spare zero, the digit of the ones, and one more for each positive power.
    let integer_length = 2 + exponent.max(0).unsigned_abs();
    let mut digits = vec![b'0'; leading_zeros];
    digits.extend(mantissa.bytes().filter(u8::is_ascii_digit));

    let length = integer_length + decimals;
    let rounds_up = digits.get(length).is_some_and(|&digit| digit >= b'5');
    digits.resize(length, b'0');
    if rounds_up {
        increment(&mut digits);
    }

    let text: String = digits.into_iter().map(char::from).collect();
    let (integer, fraction) = text.split_at(integer_length);
    // Removes the zero that was added for a carry, if there was none.
    let integer = integer.strip_prefix('0').unwrap_or(integer);

    if decimals == 0 {
        integer.to_owned()
    } else {
        format!("{integer}.{fraction}")
    }
}

/// Adds one to a number in ASCII digits.
fn increment(digits: &mut [u8]) {
    for digit in digits.iter_mut().rev() {
        if *digit < b'9' {
            *digit += 1;
            return;
        }
        *digit = b'0';
    }
}

/// Formats `value` as `d.ddde-x`, with the fewest digits that identify it. If two such numbers are equally
/// close, the last digit is even.
fn shortest_scientific(value: f64) -> String {
    // Without a precision, Rust finds the fewest digits, but rounds ties up. With one, it rounds ties to
    // even.
    let ties_up = format!("{value:e}");
    let decimals = match (ties_up.find('.'), ties_up.find('e')) {
        (Some(point), Some(exponent)) => exponent - point - 1,
        _ => 0,
    };
    let ties_to_even = format!("{value:.decimals$e}");

    // The form with ties to even counts only if it still identifies the value.
    if ties_to_even.parse() == Ok(value) {
        ties_to_even
    } else {
        ties_up
    }
}

#[cfg(test)]
mod tests {
    use super::fixed_point;

    #[test]
    fn decimals_are_rounded_half_up_on_the_shortest_form() {
        for (value, decimals, expected) in [
            (0.0, 3, "0.000"),
            (0.5, 0, "1"),
            (0.4, 0, "0"),
            (9.96, 1, "10.0"),
            (999.9995, 3, "1000.000"),
            (0.000_499, 3, "0.000"),
            (0.000_5, 3, "0.001"),
            (1.005, 2, "1.01"),
            (0.125, 2, "0.13"),
            (1e22, 1, "10000000000000000000000.0"),
            (123.456, 3, "123.456"),
            (1e-300, 12, "0.000000000000"),
            // Halfway between two forms of 16 digits.
            (723_953_640_099_807.0 + 0.25, 3, "723953640099807.200"),
            (723_953_640_099_807.0 + 0.75, 3, "723953640099807.800"),
        ] {
            assert_eq!(
                fixed_point(value, decimals),
                expected,
                "{value} with {decimals} decimals"
            );
        }
    }
}
