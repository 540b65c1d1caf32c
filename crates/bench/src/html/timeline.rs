//! The plots of throughput and latency over time.
//!
//! Both draw [`Span`]s: stretches of time with their figures. A *pause* is a span in which no operation
//! ended. Horizontal positions are shares of the run's `seconds`, and vertical ones pixels from the top.
//!
//! A *class* is one outcome of operations, such as `allowed`. A run may follow a *script* of named *phases*,
//! such as a failure and the recovery from it; the plots then mark these.

use super::{
    axis::{LatencyAxis, RateAxis, time_ticks},
    plot::{Band, HoverStrip, Plot, Style, bands, levels},
    text::{duration, escape, latency, number, quantity, shortened, shown_classes},
};
use crate::{ExtendedReport, Report};

mod span;

use span::{Span, spans};

const RATES_HEIGHT: f64 = 160.0;
const LATENCIES_HEIGHT: f64 = 200.0;

/// Both plots, one above the other, or a sentence if the run was too short.
pub(super) fn section(report: &ExtendedReport) -> String {
    let (mut spans, pauses) = spans(&report.timeline);
    // Pauses are found by whole operations, but the plot counts in the unit of the work.
    for span in &mut spans {
        span.ops_per_s *= report.work_per_operation();
    }

    let Some(seconds) = spans.last().map(|span| span.to) else {
        return "<section>\n<h2>Over time</h2>\n<p>The run was too short for a timeline.</p>\n</section>\n"
            .to_owned();
    };

    let kind = match &report.script {
        Some(script) => script.latency.as_str(),
        None if report.response.is_some() => "response time",
        None => "service time",
    };

    let axis = if report.script.is_some() {
        "the clock of the script"
    } else {
        "one axis of time"
    };

    let merged = if spans.len() < report.timeline.len() {
        " Intervals are merged for this plot: p50 is a mean of theirs, p99 and max are their highest."
    } else {
        ""
    };

    let of_batch = if report.work().batch > 1 {
        " of a batch"
    } else {
        ""
    };
    let pause = pauses.first().map_or(String::new(), |pause| {
        format!(
            " Shaded: no operation ended, for at least {} from {}.",
            duration(pause.seconds()),
            duration(pause.from)
        )
    });

    format!(
        "<section>\n<figure class=\"timeline\">\n<figcaption>\n<h2>Over time</h2>\n\
         <p>{} a second by outcome, and below them the {}{of_batch}, on {axis}.{pause}{merged}</p>\n</figcaption>\n\
         {}{}<p class=\"read-out\"></p>\n</figure>\n</section>\n",
        super::sentence(&unit(report)),
        escape(kind),
        rates(report, &spans, &pauses, seconds),
        latencies(report, &spans, &pauses, seconds, kind),
    )
}

/// The unit of the work, as HTML.
fn unit(report: &ExtendedReport) -> String {
    shortened(&report.work().unit, 40)
}

/// The upper plot: the throughput as stacked areas, one for each class, and in an open loop the offered rate.
fn rates(report: &ExtendedReport, spans: &[Span], pauses: &[Span], seconds: f64) -> String {
    let offered = report
        .summary
        .offered_per_s
        .map(|rate| report.in_units(rate))
        .filter(|rate| rate.is_finite());
    let max_rate = spans
        .iter()
        .map(|span| span.ops_per_s)
        .fold(offered.unwrap_or(0.0), f64::max);
    let axis = RateAxis::up_to(max_rate, RATES_HEIGHT);
    let styles = Style::of_classes(&report.classes);
    let shown = shown_classes(&report.classes);

    let phases = phases(report, seconds);
    let mut lines = shade_phases(&phases, RATES_HEIGHT) + &shade(pauses, seconds, RATES_HEIGHT);

    // Stack the classes from the bottom; those without a colour of their own are on top.
    let mut stacked = vec![0.0; spans.len()];
    for &class in &shown {
        let mut areas = Vec::new();
        for (span, stacked) in spans.iter().zip(&mut stacked) {
            let bottom = axis.y(*stacked);
            *stacked += span.share(class) * span.ops_per_s;
            areas.push(band(span, seconds, axis.y(*stacked), bottom));
        }

        lines += &bands(&format!("{} area", styles[class].css), &areas);
    }

    let rest: Vec<Band> = (spans.iter().zip(&stacked))
        .map(|(span, stacked)| band(span, seconds, axis.y(span.ops_per_s), axis.y(*stacked)))
        // Thinner bands, in pixels, would be invisible.
        .filter(|band| band.bottom - band.top > 0.05)
        .collect();
    lines += &bands("rest area", &rest);

    let outline: Vec<_> = spans
        .iter()
        .map(|span| (span.from / seconds, span.to / seconds, axis.y(span.ops_per_s)))
        .collect();

    lines += &levels("outline", &outline);
    let mut legend: String = shown
        .iter()
        .map(|index| styles[*index].entry(&report.classes[*index].name))
        .collect();

    if !rest.is_empty() {
        legend += &Style::named("rest").entry("other outcomes");
    }

    let mut labels = label_of_pause(pauses, seconds, RATES_HEIGHT) + &labels_of_phases(&phases);
    if let Some(offered) = offered {
        let y = axis.y(offered);
        lines += &levels("offered line", &[(0.0, 1.0, y)]);
        labels +=
            &format!("<text class=\"name\" x=\"100%\" dx=\"8\" y=\"{y:.1}\" dy=\".32em\">offered</text>\n");
        legend += &Style::named("offered").entry("offered");
    }

    let plot = Plot {
        label: format!("{} a second over time", super::sentence(&report.work().unit)),
        description: describe(report, spans, pauses),
        height: RATES_HEIGHT,
        x_ticks: time_ticks(seconds),
        x_title: "",
        y_ticks: axis.ticks(),
        y_title: format!("{} a second", unit(report)),
        lines,
        labels,
        hover_strips: hover_strips(spans, seconds, &phases, |span| rates_of(span, report, &shown)),
    };

    format!("<ul class=\"legend\">\n{legend}</ul>\n{}", plot.render())
}

/// The lower plot: p50, p99 and the maximum of each span. `kind` names the latency, such as `service time`.
fn latencies(report: &Report, spans: &[Span], pauses: &[Span], seconds: f64, kind: &str) -> String {
    let phases = phases(report, seconds);
    let timed: Vec<&Span> = spans.iter().filter(|span| span.is_timed()).collect();
    let axis = LatencyAxis::over(
        timed.iter().flat_map(|span| [span.p50, span.p99, span.max]),
        LATENCIES_HEIGHT,
    );

    let levels_of_figure = |figure: Figure| -> Vec<(f64, f64, f64)> {
        timed
            .iter()
            .map(|span| (span.from / seconds, span.to / seconds, axis.y(figure(span))))
            .collect()
    };

    let p50_to_p99: Vec<Band> = timed
        .iter()
        .map(|span| band(span, seconds, axis.y(span.p99), axis.y(span.p50)))
        .collect();

    let series: [(&str, Figure); 3] = [
        ("max", |span| span.max),
        ("p99", |span| span.p99),
        ("p50", |span| span.p50),
    ];

    let mut lines = shade_phases(&phases, LATENCIES_HEIGHT)
        + &shade(pauses, seconds, LATENCIES_HEIGHT)
        + &bands("spread area", &p50_to_p99);

    let mut names = Vec::new();
    for (name, figure) in series {
        let levels_of = levels_of_figure(figure);
        lines += &levels(&format!("{name} line"), &levels_of);
        names.extend(levels_of.last().map(|(_, _, y)| ((1.0, *y), name)));
    }

    super::plot::spread(&mut names, LATENCIES_HEIGHT);

    let labels: String = (names.iter())
        .map(|((_, y), name)| {
            format!("<text class=\"name\" x=\"100%\" dx=\"8\" y=\"{y:.1}\" dy=\".32em\">{name}</text>\n")
        })
        .collect();

    let plot = Plot {
        label: format!("{kind} over time: p50, p99 and maximum"),
        description: describe_latency(spans),
        height: LATENCIES_HEIGHT,
        x_ticks: time_ticks(seconds),
        x_title: "time since the start",
        y_ticks: axis.ticks(),
        y_title: escape(kind),
        lines,
        labels,
        hover_strips: hover_strips(spans, seconds, &phases, latencies_of),
    };

    let legend: String = series
        .iter()
        .rev()
        .map(|(name, _)| Style::named(name).entry(name))
        .collect();
    format!("<ul class=\"legend\">\n{legend}</ul>\n{}", plot.render())
}

/// Selects a figure of a span.
type Figure = fn(&Span) -> u64;

/// The rectangle over `span`, between two heights.
fn band(span: &Span, seconds: f64, top: f64, bottom: f64) -> Band {
    Band {
        from: span.from / seconds,
        to: span.to / seconds,
        top,
        bottom,
    }
}

/// Shades the pauses.
fn shade(pauses: &[Span], seconds: f64, height: f64) -> String {
    let spans: Vec<_> = pauses
        .iter()
        .map(|pause| band(pause, seconds, 0.0, height))
        .collect();
    bands("pause", &spans)
}

/// The label of the longest pause, if that is wide enough.
fn label_of_pause(pauses: &[Span], seconds: f64, height: f64) -> String {
    let Some(pause) = pauses.first().filter(|pause| pause.seconds() > 0.03 * seconds) else {
        return String::new();
    };

    // The label stands left of the pause, unless that begins in the first quarter of the plot.
    let (x, anchor, dx) = if pause.from > 0.25 * seconds {
        (pause.from, "end", -6)
    } else {
        (pause.to, "start", 6)
    };

    format!(
        "<text class=\"name pause-name\" x=\"{:.2}%\" dx=\"{dx}\" y=\"{:.0}\" text-anchor=\"{anchor}\">nothing ended for at least {}</text>\n",
        100.0 * x / seconds,
        0.3 * height,
        duration(pause.seconds())
    )
}

/// The phases of the script, if there is one: the name, and the start and end as shares of the width.
fn phases(report: &Report, seconds: f64) -> Vec<(&str, f64, f64)> {
    let phases = report.script.iter().flat_map(|script| &script.phases);
    phases
        .map(|phase| {
            let x_of = |at: f64| (at / seconds).clamp(0.0, 1.0);
            (phase.name.as_str(), x_of(phase.from_s), x_of(phase.to_s))
        })
        // This also removes phases whose times are not numbers.
        .filter(|(_, from, to)| from < to)
        .collect()
}

/// Shades every other phase, so that the phases are distinguishable.
fn shade_phases(phases: &[(&str, f64, f64)], height: f64) -> String {
    let every_other = phases.iter().skip(1).step_by(2);
    bands(
        "phase",
        &every_other
            .map(|&(_, from, to)| Band {
                from,
                to,
                top: 0.0,
                bottom: height,
            })
            .collect::<Vec<_>>(),
    )
}

/// The names of the phases that are wide enough.
fn labels_of_phases(phases: &[(&str, f64, f64)]) -> String {
    let wide = phases.iter().filter(|(_, from, to)| to - from > 0.07);
    wide.map(|(name, from, to)| {
        format!(
            "<text class=\"name\" x=\"{:.2}%\" y=\"14\" text-anchor=\"middle\">{}</text>\n",
            // The middle of the phase, in percent.
            50.0 * (from + to),
            shortened(name, 12)
        )
    })
    .collect()
}

/// The text of each span: its time, its phase, and its `figures`.
fn hover_strips(
    spans: &[Span],
    seconds: f64,
    phases: &[(&str, f64, f64)],
    figures: impl Fn(&Span) -> String,
) -> Vec<HoverStrip> {
    let strip = |span: &Span| {
        let middle = f64::midpoint(span.from, span.to) / seconds;
        let phase = phases.iter().find(|(_, from, to)| (*from..*to).contains(&middle));
        let phase = phase.map_or(String::new(), |(name, ..)| format!(", {}", shortened(name, 60)));

        let text = format!(
            "{} to {}{phase}{}",
            duration(span.from),
            duration(span.to),
            figures(span)
        );

        HoverStrip {
            from: span.from / seconds,
            to: span.to / seconds,
            text,
        }
    };

    spans.iter().map(strip).collect()
}

/// The rates of a span for its hover strip. `shown` are the indices of the classes that have a colour.
fn rates_of(span: &Span, report: &ExtendedReport, shown: &[usize]) -> String {
    let mut text = format!("\n{} {}/s", quantity(span.ops_per_s), unit(report));
    for index in shown.iter().filter(|_| shown.len() > 1 && span.ops_per_s > 0.0) {
        text += &format!(
            "\n{} {}/s",
            shortened(&report.classes[*index].name, 24),
            quantity(span.share(*index) * span.ops_per_s)
        );
    }

    text
}

fn latencies_of(span: &Span) -> String {
    if span.is_timed() {
        let [p50, p99, max] = [span.p50, span.p99, span.max].map(|ns| latency(number(ns)));
        format!("\np50 {p50}\np99 {p99}\nmax {max}")
    } else {
        "\nno operation was timed".to_owned()
    }
}

/// Describes the plot of rates for screen readers.
fn describe(report: &ExtendedReport, spans: &[Span], pauses: &[Span]) -> String {
    let min_rate = spans
        .iter()
        .map(|span| span.ops_per_s)
        .fold(f64::INFINITY, f64::min);
    let max_rate = spans.iter().map(|span| span.ops_per_s).fold(0.0, f64::max);

    let pauses: String = (pauses.iter().take(5))
        .map(|pause| {
            format!(
                " No operation ended from {} to {}.",
                duration(pause.from),
                duration(pause.to)
            )
        })
        .collect();

    format!(
        "Between {} and {} {} a second, {} over the whole run of {}.{pauses}",
        quantity(min_rate),
        quantity(max_rate),
        unit(report),
        quantity(report.work().per_s),
        escape(&report.benchmark)
    )
}

fn describe_latency(spans: &[Span]) -> String {
    let worst = spans
        .iter()
        .max_by_key(|span| span.max)
        .filter(|span| span.is_timed());

    worst.map_or_else(
        || "No operation was timed.".to_owned(),
        |span| {
            let from = duration(span.from);
            let to = duration(span.to);
            format!(
                "The slowest operation, {}, ended between {from} and {to}.",
                latency(number(span.max))
            )
        },
    )
}
