//! The plot of latency by percentile, on an axis of nines: p90, p99, p99.9 and so on have equal distances.
//!
//! The position of a quantile `q` is `-log10(1 - q)` *nines*: p90 is at 1, and p99 at 2. The `spectrum` of a
//! latency is its list of quantiles for plotting. Horizontal positions are shares of the width, and vertical
//! ones pixels from the top.

use super::{
    axis::{LatencyAxis, nines_ticks},
    plot::{HoverStrip, Plot, Point, Style, line, spread},
    text::{escape, latency, nines, number, quantile_name, shortened, shown_classes},
};
use crate::{Latency, Report};

const HEIGHT: f64 = 340.0;
/// The longest label that fits into the right margin.
const MAX_LABEL_CHARS: usize = 16;

/// One line of the plot.
pub(super) struct Curve<'a> {
    pub(super) name: String,
    pub(super) latency: &'a Latency,
    pub(super) style: Style,
}

/// The curves to draw: the whole distribution first, then each class of outcomes if there are several, and
/// then up to three stages (parts of an operation that were timed separately).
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
        } else {
            ("all", "all")
        };

        curves.push(Curve {
            name: name.to_owned(),
            latency,
            style: Style::named(css),
        });
    }

    let styles = Style::of_classes(&report.classes);
    let occurring = report.classes.iter().filter(|class| class.count > 0).count();

    for index in shown_classes(&report.classes)
        .into_iter()
        .filter(|_| occurring > 1)
    {
        let class = &report.classes[index];
        let latency = if is_open_loop {
            &class.response
        } else {
            &class.service
        };
        if let Some(latency) = latency {
            curves.push(Curve {
                name: class.name.clone(),
                latency,
                style: styles[index].clone(),
            });
        }
    }

    for (stage, css) in
        report
            .stages
            .iter()
            .zip(["success-1 dashed", "success-2 dashed", "rejected-0 dashed"])
    {
        curves.push(Curve {
            name: stage.name.clone(),
            latency: &stage.latency,
            style: Style::named(css),
        });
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

    let nines_covered = curves
        .iter()
        .map(|curve| nines_covered(curve.latency))
        .fold(1.0, f64::max);

    let points = |curve: &Curve<'_>| {
        curve
            .latency
            .spectrum
            .iter()
            .map(|point| point.ns)
            .collect::<Vec<_>>()
    };

    let axis = LatencyAxis::over(curves.iter().flat_map(points), HEIGHT);
    let mut lines = String::new();
    let mut labels = String::new();

    let mut names = Vec::new();
    for curve in &curves {
        let points = line_points(curve.latency, &axis, nines_covered);
        lines += &line(&format!("{} line", curve.style.css), &points);

        if let [.., (_, before), (x, y)] = points.as_slice() {
            labels += &curve.style.mark(*x, *y);
            // The label goes at the height of the point before the maximum, which is often the same for all
            // curves.
            names.push(((*x, *before), shortened(&curve.name, MAX_LABEL_CHARS)));
        }
    }

    spread(&mut names, HEIGHT);

    for ((x, y), name) in names {
        labels += &format!(
            "<text class=\"name\" x=\"{:.2}%\" dx=\"10\" y=\"{y:.1}\" dy=\".32em\">{name}</text>\n",
            100.0 * x
        );
    }

    let plot = Plot {
        label: format!("{title} of {}", report.benchmark),
        description: describe(&curves),
        height: HEIGHT,
        x_ticks: nines_ticks(nines_covered),
        x_title: "percentile, each nine ten times rarer",
        y_ticks: axis.ticks(),
        y_title: if is_open_loop {
            "response time"
        } else {
            "service time"
        }
        .to_owned(),
        lines,
        labels,
        hover_strips: hover_strips(&curves, nines_covered),
    };

    let legend: String = curves
        .iter()
        .map(|curve| curve.style.entry(&curve.name))
        .collect();

    format!(
        "<section>\n<figure class=\"percentiles\">\n<figcaption>\n<h2>{title}</h2>\n<p>{explanation}</p>\n\
         <p class=\"how\">How to read it: at p99, 99 of 100 operations took no longer than the height of the line. \
         The end of a line is its slowest operation.</p>\n</figcaption>\n<ul class=\"legend\">\n{legend}</ul>\n{}\
         <p class=\"read-out\"></p>\n</figure>\n</section>\n",
        plot.render(),
    )
}

/// How far along the axis a distribution reaches, in nines: 3 for a thousand operations. It is from 1 to 12.
fn nines_covered(latency: &Latency) -> f64 {
    let last = latency
        .spectrum
        .iter()
        .map(|point| point.quantile)
        .filter(|quantile| *quantile < 1.0)
        .map(nines);

    last.fold(number(latency.count.max(10)).log10(), f64::max)
        .min(12.0)
}

/// The points of the curve of `latency`, in a plot that is `axis_nines` wide.
fn line_points(latency: &Latency, axis: &LatencyAxis, axis_nines: f64) -> Vec<Point> {
    let end = nines_covered(latency);
    let points = latency.spectrum.iter().filter(|point| point.quantile.is_finite());

    let nines_of = |quantile: f64| {
        if quantile < 1.0 {
            nines(quantile.max(0.0)).min(end)
        } else {
            end
        }
    };

    points
        .map(|point| (nines_of(point.quantile) / axis_nines, axis.y(point.ns)))
        .collect()
}

/// The latency at a quantile; `None` if there are too few operations for it.
fn at(latency: &Latency, quantile: f64) -> Option<u64> {
    let known = quantile >= 1.0 || nines(quantile) <= nines_covered(latency) + 1e-6;
    let mut points = latency.spectrum.iter().filter(|_| known);
    points
        .find(|point| point.quantile >= quantile - 1e-12)
        .map(|point| point.ns)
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
    let x_of = |quantile: f64| {
        if quantile < 1.0 {
            nines(quantile.max(0.0)).min(axis_nines) / axis_nines
        } else {
            1.0
        }
    };

    let middle = |a: usize, b: usize| f64::midpoint(x_of(quantiles[a]), x_of(quantiles[b]));
    let last = quantiles.len().saturating_sub(1);

    let strip = |(index, quantile): (usize, &f64)| {
        let figures: String = (curves.iter())
            .filter_map(|curve| Some((curve, at(curve.latency, *quantile)?)))
            .map(|(curve, ns)| {
                format!(
                    "\n{} {}",
                    shortened(&curve.name, MAX_LABEL_CHARS),
                    latency(number(ns))
                )
            })
            .collect();

        HoverStrip {
            from: if index == 0 { 0.0 } else { middle(index - 1, index) },
            to: if index == last {
                1.02
            } else {
                middle(index, index + 1)
            },
            text: format!("{}{figures}", quantile_name(*quantile)),
        }
    };

    quantiles.iter().enumerate().map(strip).collect()
}

fn describe(curves: &[Curve<'_>]) -> String {
    let figures = |curve: &Curve<'_>| {
        let latency = |quantile| {
            curve
                .latency
                .at(quantile)
                .map_or(String::new(), |ns| latency(number(ns)))
        };

        format!(
            "{}: p50 {}, p99 {}, max {}. ",
            escape(&curve.name),
            latency(0.5),
            latency(0.99),
            latency(1.0)
        )
    };

    curves.iter().map(figures).collect()
}
