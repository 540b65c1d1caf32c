//! The plots of throughput and latency over time.
//!
//! Both draw [`Span`]s: stretches of time with their figures. A *pause* is a span in which no operation
//! ended. Horizontal positions are shares of the run's `seconds`, and vertical ones pixels from the top.
//!
//! A *class* is one outcome of operations, such as `allowed`. A run may follow a *script* of named *phases*,
//! such as a failure and the recovery from it; the plots then mark these.

use super::{
    axis::{LatencyAxis, RateAxis, time_ticks},
    capitalized,
    plot::{Band, CurveLabel, HoverStrip, Plot, Point, Segment, Style, bands, spread_labels, step_line},
    text::{duration, escape, latency_ns, quantity, shortened, shown_classes},
};
use crate::Report;

mod span;

use span::{Span, spans};

const RATES_HEIGHT: f64 = 160.0;
const LATENCIES_HEIGHT: f64 = 200.0;

/// The lines of the lower plot, by their names.
const LATENCY_LINES: [(&str, LatencyOf); 3] = [
    ("max", |span| span.max),
    ("p99", |span| span.p99),
    ("p50", |span| span.p50),
];

type LatencyOf = fn(&Span) -> u64;

/// Both plots, one above the other, or a sentence if the run was too short.
pub(super) fn section(report: &Report) -> String {
    let (mut spans, pauses) = spans(&report.timeline);
    // The plot shows what the user counts, of which one operation may have a whole batch.
    for span in &mut spans {
        span.ops_per_s *= report.work_per_operation();
    }

    let Some(seconds) = spans.last().map(|span| span.to) else {
        return "<section>\n<h2>Over time</h2>\n<p>The run was too short for a timeline.</p>\n</section>\n"
            .to_owned();
    };

    let latency_name = match &report.script {
        Some(script) => script.latency.as_str(),
        None if report.response.is_some() => "response time",
        None => "service time",
    };

    let time_axis = if report.script.is_some() {
        "the clock of the script"
    } else {
        "one axis of time"
    };

    // The report has figures for each *interval* of time. In a long run, several intervals are merged into
    // one span.
    let merge_note = if spans.len() < report.timeline.len() {
        " Intervals are merged for this plot: p50 is a mean of theirs, p99 and max are their highest."
    } else {
        ""
    };

    let of_batch = if report.work.batch > 1 { " of a batch" } else { "" };
    let pause_note = pauses.first().map_or(String::new(), |pause| {
        format!(
            " Shaded: no operation ended, for at least {} from {}.",
            duration(pause.seconds()),
            duration(pause.from)
        )
    });

    let timeline = Timeline {
        report,
        spans,
        pauses,
        phases: phases(report, seconds),
        seconds,
    };

    format!(
        "<section>\n<figure class=\"timeline\">\n<figcaption>\n<h2>Over time</h2>\n\
         <p>{} a second by outcome, and below them the {}{of_batch}, on {time_axis}.{pause_note}{merge_note}</p>\n</figcaption>\n\
         {}{}<p class=\"read-out\"></p>\n</figure>\n</section>\n",
        capitalized(&unit(report)),
        escape(latency_name),
        timeline.throughput_plot(),
        timeline.latency_plot(latency_name),
    )
}

/// What the user counts, such as `decisions`, as HTML.
fn unit(report: &Report) -> String {
    shortened(&report.work.unit, 40)
}

/// A phase of the script, with its start and its end as shares of the width.
struct Phase<'a> {
    name: &'a str,
    from: f64,
    to: f64,
}

/// The phases of the script, if there is one, in a run of `seconds`.
fn phases(report: &Report, seconds: f64) -> Vec<Phase<'_>> {
    let phases = report.script.iter().flat_map(|script| &script.phases);
    phases
        .map(|phase| Phase {
            name: &phase.name,
            from: (phase.from_s / seconds).clamp(0.0, 1.0),
            to: (phase.to_s / seconds).clamp(0.0, 1.0),
        })
        // This also removes phases whose times are not numbers.
        .filter(|phase| phase.from < phase.to)
        .collect()
}

/// What both plots draw.
struct Timeline<'a> {
    report: &'a Report,
    spans: Vec<Span>,
    /// The longest first.
    pauses: Vec<Span>,
    phases: Vec<Phase<'a>>,
    /// The length of the run.
    seconds: f64,
}

impl Timeline<'_> {
    /// The upper plot: the throughput as stacked areas, one for each class, and in an open loop the offered
    /// rate.
    fn throughput_plot(&self) -> String {
        let report = self.report;
        let offered = report
            .summary
            .offered_per_s
            .map(|rate| report.in_units(rate))
            .filter(|rate| rate.is_finite());
        let max_rate = self.rates().fold(offered.unwrap_or(0.0), f64::max);
        let axis = RateAxis::up_to(max_rate, RATES_HEIGHT);

        let coloured_classes = shown_classes(&report.classes);
        let (areas, mut legend) = self.stacked_areas(&axis, &coloured_classes);
        let outline: Vec<_> = self
            .spans
            .iter()
            .map(|span| self.segment(span, axis.y(span.ops_per_s)))
            .collect();

        // `lines` is the SVG of all shapes, from back to front, and `labels` that of the texts.
        let mut lines = self.background(RATES_HEIGHT) + &areas + &step_line("outline", &outline);
        let mut labels = self.pause_label() + &self.phase_labels();
        if let Some(offered) = offered {
            let y = axis.y(offered);
            lines += &step_line(
                "offered line",
                &[Segment {
                    from: 0.0,
                    to: 1.0,
                    y,
                }],
            );
            labels += &margin_label("offered", y);
            legend += &Style::named("offered").legend_entry("offered");
        }

        let plot = Plot {
            label: format!("{} a second over time", capitalized(&report.work.unit)),
            description: self.describe_throughput(),
            height: RATES_HEIGHT,
            x_ticks: time_ticks(self.seconds),
            x_title: String::new(),
            y_ticks: axis.ticks(),
            y_title: format!("{} a second", unit(report)),
            lines,
            labels,
            hover_strips: self.hover_strips(|span| throughput_text(span, report, &coloured_classes)),
        };

        format!("<ul class=\"legend\">\n{legend}</ul>\n{}", plot.render())
    }

    /// Stacks an area for each of the classes with these indices from the bottom, and one for all other
    /// classes on top. Returns the areas, and their entries for the legend.
    fn stacked_areas(&self, axis: &RateAxis, coloured_classes: &[usize]) -> (String, String) {
        const MIN_VISIBLE_PIXELS: f64 = 0.05;

        let classes = &self.report.classes;
        let styles = Style::of_classes(classes);
        let mut areas = String::new();
        let mut legend = String::new();
        // For each span, the rate of the classes that are drawn so far.
        let mut stacked_rates = vec![0.0; self.spans.len()];

        for &class in coloured_classes {
            let mut class_bands = Vec::new();
            for (span, stacked_rate) in self.spans.iter().zip(&mut stacked_rates) {
                let bottom = axis.y(*stacked_rate);
                *stacked_rate += span.share(class) * span.ops_per_s;
                class_bands.push(self.band(span, axis.y(*stacked_rate), bottom));
            }

            areas += &bands(&format!("{} area", styles[class].css), &class_bands);
            legend += &styles[class].legend_entry(&classes[class].label);
        }

        // What remains between the stack and the total rate belongs to the other classes.
        let mut other_bands = Vec::new();
        for (span, stacked_rate) in self.spans.iter().zip(stacked_rates) {
            let band = self.band(span, axis.y(span.ops_per_s), axis.y(stacked_rate));
            if band.bottom - band.top > MIN_VISIBLE_PIXELS {
                other_bands.push(band);
            }
        }

        if !other_bands.is_empty() {
            areas += &bands("rest area", &other_bands);
            legend += &Style::named("rest").legend_entry("other outcomes");
        }

        (areas, legend)
    }

    /// The lower plot: p50, p99 and the maximum of each span. `latency_name` is, for example, `service time`.
    fn latency_plot(&self, latency_name: &str) -> String {
        let timed_spans: Vec<&Span> = self.spans.iter().filter(|span| span.is_timed()).collect();
        let all_latencies = timed_spans.iter().flat_map(|span| [span.p50, span.p99, span.max]);
        let axis = LatencyAxis::over(all_latencies, LATENCIES_HEIGHT);

        let p50_to_p99: Vec<Band> = timed_spans
            .iter()
            .map(|span| self.band(span, axis.y(span.p99), axis.y(span.p50)))
            .collect();
        let mut lines = self.background(LATENCIES_HEIGHT) + &bands("spread area", &p50_to_p99);

        let mut names = Vec::new();
        for (name, latency_of) in LATENCY_LINES {
            let segments: Vec<_> = timed_spans
                .iter()
                .map(|span| self.segment(span, axis.y(latency_of(span))))
                .collect();
            lines += &step_line(&format!("{name} line"), &segments);

            if let Some(last) = segments.last() {
                names.push(CurveLabel {
                    position: Point { x: 1.0, y: last.y },
                    text: name.to_owned(),
                });
            }
        }

        // Move apart the names that would overlap.
        spread_labels(&mut names, LATENCIES_HEIGHT);
        let labels = names.iter().map(|name| margin_label(&name.text, name.position.y));

        let plot = Plot {
            label: format!("{latency_name} over time: p50, p99 and maximum"),
            description: self.describe_latency(),
            height: LATENCIES_HEIGHT,
            x_ticks: time_ticks(self.seconds),
            x_title: "time since the start".to_owned(),
            y_ticks: axis.ticks(),
            y_title: escape(latency_name),
            lines,
            labels: labels.collect(),
            hover_strips: self.hover_strips(latency_text),
        };

        let legend: String = LATENCY_LINES
            .iter()
            .rev()
            .map(|(name, _)| Style::named(name).legend_entry(name))
            .collect();
        format!("<ul class=\"legend\">\n{legend}</ul>\n{}", plot.render())
    }

    /// Shades every other phase, so that the phases are distinguishable, and the pauses.
    fn background(&self, height: f64) -> String {
        let every_other_phase = self.phases.iter().skip(1).step_by(2);
        let phases: Vec<_> = every_other_phase
            .map(|phase| Band {
                from: phase.from,
                to: phase.to,
                top: 0.0,
                bottom: height,
            })
            .collect();
        let pauses: Vec<_> = self
            .pauses
            .iter()
            .map(|pause| self.band(pause, 0.0, height))
            .collect();

        bands("phase", &phases) + &bands("pause", &pauses)
    }

    /// The label of the longest pause, if that is wide enough.
    fn pause_label(&self) -> String {
        // A pause needs 3 % of the width.
        let min_seconds = 0.03 * self.seconds;
        let Some(pause) = self.pauses.first().filter(|pause| pause.seconds() > min_seconds) else {
            return String::new();
        };

        // The label stands left of the pause, unless that begins in the first quarter of the plot.
        let is_left = pause.from > 0.25 * self.seconds;
        let time = if is_left { pause.from } else { pause.to };
        let (alignment, dx) = if is_left { ("end", -6) } else { ("start", 6) };

        format!(
            "<text class=\"name pause-name\" x=\"{:.2}%\" dx=\"{dx}\" y=\"{:.0}\" text-anchor=\"{alignment}\">nothing ended for at least {}</text>\n",
            100.0 * time / self.seconds,
            0.3 * RATES_HEIGHT,
            duration(pause.seconds())
        )
    }

    /// The names of the phases that are wide enough: more than 7 % of the plot.
    fn phase_labels(&self) -> String {
        let mut labels = String::new();
        for phase in self.phases.iter().filter(|phase| phase.to - phase.from > 0.07) {
            let x_percent = 100.0 * f64::midpoint(phase.from, phase.to);
            let name = shortened(phase.name, 12);
            labels += &format!(
                "<text class=\"name\" x=\"{x_percent:.2}%\" y=\"14\" text-anchor=\"middle\">{name}</text>\n"
            );
        }
        labels
    }

    /// A strip for each span, which shows its time, its phase, and its `figures`.
    fn hover_strips(&self, figures: impl Fn(&Span) -> String) -> Vec<HoverStrip> {
        let mut strips = Vec::new();
        for span in &self.spans {
            let mut text = format!("{} to {}", duration(span.from), duration(span.to));

            let middle = f64::midpoint(span.from, span.to) / self.seconds;
            if let Some(phase) = self
                .phases
                .iter()
                .find(|phase| (phase.from..phase.to).contains(&middle))
            {
                text += &format!(", {}", shortened(phase.name, 60));
            }

            text += &figures(span);
            strips.push(HoverStrip {
                from: span.from / self.seconds,
                to: span.to / self.seconds,
                text,
            });
        }
        strips
    }

    /// Describes the upper plot for screen readers.
    fn describe_throughput(&self) -> String {
        let mut text = format!(
            "Between {} and {} {} a second, {} over the whole run of {}.",
            quantity(self.rates().fold(f64::INFINITY, f64::min)),
            quantity(self.rates().fold(0.0, f64::max)),
            unit(self.report),
            quantity(self.report.work.per_s),
            escape(&self.report.benchmark)
        );

        for pause in self.pauses.iter().take(5) {
            text += &format!(
                " No operation ended from {} to {}.",
                duration(pause.from),
                duration(pause.to)
            );
        }
        text
    }

    /// Describes the lower plot for screen readers.
    fn describe_latency(&self) -> String {
        match self.spans.iter().max_by_key(|span| span.max) {
            Some(slowest) if slowest.is_timed() => format!(
                "The slowest operation, {}, ended between {} and {}.",
                latency_ns(slowest.max),
                duration(slowest.from),
                duration(slowest.to)
            ),
            _ => "No operation was timed.".to_owned(),
        }
    }

    fn rates(&self) -> impl Iterator<Item = f64> {
        self.spans.iter().map(|span| span.ops_per_s)
    }

    /// The horizontal line over `span`.
    fn segment(&self, span: &Span, y: f64) -> Segment {
        Segment {
            from: span.from / self.seconds,
            to: span.to / self.seconds,
            y,
        }
    }

    /// The rectangle over `span`, between two heights.
    fn band(&self, span: &Span, top: f64, bottom: f64) -> Band {
        Band {
            from: span.from / self.seconds,
            to: span.to / self.seconds,
            top,
            bottom,
        }
    }
}

/// A label to the right of the plot.
fn margin_label(text: &str, y: f64) -> String {
    format!("<text class=\"name\" x=\"100%\" dx=\"8\" y=\"{y:.1}\" dy=\".32em\">{text}</text>\n")
}

/// The throughput of a span for its hover strip: in total, and for each class if there are several.
fn throughput_text(span: &Span, report: &Report, coloured_classes: &[usize]) -> String {
    let mut text = format!("\n{} {}/s", quantity(span.ops_per_s), unit(report));
    if coloured_classes.len() > 1 && span.ops_per_s > 0.0 {
        for &class in coloured_classes {
            let name = shortened(&report.classes[class].label, 24);
            text += &format!("\n{name} {}/s", quantity(span.share(class) * span.ops_per_s));
        }
    }

    text
}

/// The latencies of a span for its hover strip.
fn latency_text(span: &Span) -> String {
    if span.is_timed() {
        let [p50, p99, max] = [span.p50, span.p99, span.max].map(latency_ns);
        format!("\np50 {p50}\np99 {p99}\nmax {max}")
    } else {
        "\nno operation was timed".to_owned()
    }
}
