//! The plot of latency by percentile, on an axis of nines: p90, p99, p99.9 and so on have equal distances.
//!
//! The position of a quantile `q` is `-log10(1 - q)` *nines*: p90 is at 1, and p99 at 2. The `spectrum` of a
//! latency is its list of quantiles for plotting. Horizontal positions are shares of the width, and vertical
//! ones pixels from the top.
//!
//! The `service` time of an operation counts from its start. In an open loop, operations are due at planned
//! times, and also have a `response` time, which counts from then. A *class* is one outcome of operations,
//! such as `allowed`.

use super::{
    axis::{LatencyAxis, nines_ticks},
    plot::{CurveLabel, HoverStrip, Plot, Point, Style, line, spread_labels},
    text::{escape, latency_ns, nines, quantile_name, shortened, shown_classes},
};
use crate::{Latency, Report};

const HEIGHT: f64 = 340.0;
/// The longest label that fits into the right margin.
const MAX_LABEL_CHARS: usize = 16;

/// The CSS classes of the curves of stages.
const STAGE_STYLES: [&str; 3] = ["success-1 dashed", "success-2 dashed", "rejected-0 dashed"];

/// One line of the plot.
pub(super) struct Curve<'a> {
    pub(super) name: String,
    pub(super) latency: &'a Latency,
    pub(super) style: Style,
}

/// The curves to draw: the whole distribution first, then each class of outcomes if there are several, and
/// then up to three stages (parts of an operation that were timed separately), and the time until the work took
/// effect.
pub(super) fn curves(report: &Report) -> Vec<Curve<'_>> {
    let is_open_loop = report.response.is_some();
    let mut curves = Vec::new();
    if let Some(latency) = &report.response {
        curves.push(Curve {
            name: "response, all".to_owned(),
            latency,
            style: Style::named("all"),
        });
    }

    if let Some(latency) = &report.service {
        let (name, css) = if is_open_loop {
            ("service, all", "service")
        } else if report.completed.latency.is_some() {
            ("call only", "all")
        } else {
            ("all", "all")
        };

        curves.push(Curve {
            name: name.to_owned(),
            latency,
            style: Style::named(css),
        });
    }

    curves.extend(class_curves(report));

    for (stage, css) in report.stages.iter().zip(STAGE_STYLES) {
        curves.push(Curve {
            name: stage.name.clone(),
            latency: &stage.latency,
            style: Style::named(css),
        });
    }

    // The time to the effect may be one of the stages.
    if let Some(latency) = &report.completed.latency
        && !curves.iter().any(|curve| curve.latency == latency)
    {
        curves.push(Curve {
            name: "to the effect".to_owned(),
            latency,
            style: Style::named("rejected-2"),
        });
    }

    curves
}

/// The curves of the most frequent classes of outcomes. A single class has none: it would repeat the whole
/// distribution.
fn class_curves(report: &Report) -> Vec<Curve<'_>> {
    let shown = shown_classes(&report.classes);
    if shown.len() < 2 {
        return Vec::new();
    }

    let is_open_loop = report.response.is_some();
    let styles = Style::of_classes(&report.classes);

    let mut curves = Vec::new();
    for index in shown {
        let class = &report.classes[index];
        let latency = if is_open_loop {
            &class.response
        } else {
            &class.service
        };
        if let Some(latency) = latency {
            curves.push(Curve {
                name: class.label.clone(),
                latency,
                style: styles[index].clone(),
            });
        }
    }
    curves
}

/// The plot with its legend, or a sentence if no operation was timed.
pub(super) fn section(report: &Report) -> String {
    let curves = curves(report);
    let is_open_loop = report.response.is_some();
    let title = if is_open_loop {
        "Response time by percentile"
    } else {
        "Service time by percentile"
    };

    if curves.is_empty() {
        return format!("<section>\n<h2>{title}</h2>\n<p>No operation was timed.</p>\n</section>\n");
    }

    let explanation = if is_open_loop {
        "Open loop: response time counts from when an operation was due, service time from its start. The gap between \
         the two is waiting."
    } else {
        "Closed loop: service time only. It excludes the time that an operation would have waited for a free worker."
    };

    let y_title = if is_open_loop {
        "response time"
    } else {
        "service time"
    };
    let plot = plot(&curves, format!("{title} of {}", report.benchmark), y_title);

    let legend: String = curves
        .iter()
        .map(|curve| curve.style.legend_entry(&curve.name))
        .collect();

    format!(
        "<section>\n<figure class=\"percentiles\">\n<figcaption>\n<h2>{title}</h2>\n<p>{explanation}</p>\n\
         <p class=\"how\">How to read it: at p99, 99 of 100 operations took no longer than the height of the line. \
         The end of a line is its slowest operation.</p>\n</figcaption>\n<ul class=\"legend\">\n{legend}</ul>\n{}\
         <p class=\"read-out\"></p>\n</figure>\n</section>\n",
        plot.render(),
    )
}

fn plot(curves: &[Curve<'_>], label: String, y_title: &str) -> Plot {
    // The horizontal axis is as long as the longest curve, and at least one nine.
    let axis_nines = curves
        .iter()
        .map(|curve| nines_covered(curve.latency))
        .fold(1.0, f64::max);
    let all_points = curves.iter().flat_map(|curve| &curve.latency.spectrum);
    let axis = LatencyAxis::over(all_points.map(|point| point.ns), HEIGHT);

    let mut lines = String::new();
    // `lines` and `labels` are SVG. The names are collected first, because their places depend on each other.
    let mut labels = String::new();
    let mut names = Vec::new();
    for curve in curves {
        let points = line_points(curve.latency, &axis, axis_nines);
        lines += &line(&format!("{} line", curve.style.css), &points);

        if let [.., next_to_last, last] = points.as_slice() {
            labels += &curve.style.mark(*last);
            // The last point is the maximum, which is often the same for all curves. So the name takes the
            // height of the point before it.
            names.push(CurveLabel {
                position: Point {
                    x: last.x,
                    y: next_to_last.y,
                },
                text: shortened(&curve.name, MAX_LABEL_CHARS),
            });
        }
    }

    // Move apart the names that would overlap.
    spread_labels(&mut names, HEIGHT);
    for CurveLabel { position, text } in names {
        labels += &format!(
            "<text class=\"name\" x=\"{:.2}%\" dx=\"10\" y=\"{:.1}\" dy=\".32em\">{text}</text>\n",
            100.0 * position.x,
            position.y
        );
    }

    Plot {
        label,
        description: describe(curves),
        height: HEIGHT,
        x_ticks: nines_ticks(axis_nines),
        x_title: "percentile (logarithmic scale)".to_owned(),
        y_ticks: axis.ticks(),
        y_title: y_title.to_owned(),
        lines,
        labels,
        hover_strips: hover_strips(curves, axis_nines),
    }
}

/// How far along the axis a distribution reaches, in nines: 3 for a thousand operations. It is from 1 to 12.
fn nines_covered(latency: &Latency) -> f64 {
    // n operations resolve quantiles up to 1 - 1/n, which is log10(n) nines.
    let mut covered = (latency.count.max(10) as f64).log10();
    for point in &latency.spectrum {
        if point.quantile < 1.0 {
            covered = covered.max(nines(point.quantile));
        }
    }

    covered.min(12.0)
}

/// The points of the curve of `latency`, in a plot that is `axis_nines` wide.
fn line_points(latency: &Latency, axis: &LatencyAxis, axis_nines: f64) -> Vec<Point> {
    let curve_nines = nines_covered(latency);
    let points = latency.spectrum.iter().filter(|point| point.quantile.is_finite());

    points
        .map(|point| Point {
            x: nines_up_to(point.quantile, curve_nines) / axis_nines,
            y: axis.y(point.ns),
        })
        .collect()
}

/// The nines of a quantile, but at most `max_nines`. The quantile 1 would have infinitely many.
fn nines_up_to(quantile: f64, max_nines: f64) -> f64 {
    if quantile < 1.0 {
        nines(quantile.max(0.0)).min(max_nines)
    } else {
        max_nines
    }
}

/// The latency at a quantile; `None` if there are too few operations for it.
fn spectrum_at(latency: &Latency, quantile: f64) -> Option<u64> {
    // The small terms allow for rounding errors.
    let is_covered = quantile >= 1.0 || nines(quantile) <= nines_covered(latency) + 1e-6;
    if !is_covered {
        return None;
    }

    let point = latency
        .spectrum
        .iter()
        .find(|point| point.quantile >= quantile - 1e-12)?;
    Some(point.ns)
}

/// One vertical strip for each quantile of the longest curve, which shows the latencies of all curves there.
/// A strip reaches halfway to its neighbours, and the last one slightly beyond the edge of the plot.
fn hover_strips(curves: &[Curve<'_>], axis_nines: f64) -> Vec<HoverStrip> {
    let Some(longest) = curves
        .iter()
        .max_by(|a, b| nines_covered(a.latency).total_cmp(&nines_covered(b.latency)))
    else {
        return Vec::new();
    };

    let quantiles = longest.latency.spectrum.iter().map(|point| point.quantile);
    let quantiles: Vec<f64> = quantiles.filter(|quantile| quantile.is_finite()).collect();
    let positions: Vec<f64> = quantiles
        .iter()
        .map(|quantile| nines_up_to(*quantile, axis_nines) / axis_nines)
        .collect();

    let mut strips = Vec::new();
    let mut from = 0.0;
    for (index, quantile) in quantiles.into_iter().enumerate() {
        let to = match positions.get(index + 1) {
            Some(next) => f64::midpoint(positions[index], *next),
            None => 1.02,
        };

        strips.push(HoverStrip {
            from,
            to,
            text: hover_text(curves, quantile),
        });
        from = to;
    }
    strips
}

/// The name of the quantile, and a line for each curve that reaches it.
fn hover_text(curves: &[Curve<'_>], quantile: f64) -> String {
    let mut text = quantile_name(quantile);
    for curve in curves {
        if let Some(ns) = spectrum_at(curve.latency, quantile) {
            text += &format!("\n{} {}", shortened(&curve.name, MAX_LABEL_CHARS), latency_ns(ns));
        }
    }
    text
}

/// Describes the curves for screen readers.
fn describe(curves: &[Curve<'_>]) -> String {
    let mut text = String::new();
    for curve in curves {
        let values = [0.5, 0.99, 1.0].map(|quantile| curve.latency.at(quantile));
        let [p50, p99, max] = values.map(|ns| ns.map(latency_ns).unwrap_or_default());
        text += &format!("{}: p50 {p50}, p99 {p99}, max {max}. ", escape(&curve.name));
    }
    text
}
