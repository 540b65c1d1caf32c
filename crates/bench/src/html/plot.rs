//! The common parts of both plots.
//!
//! A plot is an SVG as wide as the page, without a view box. Horizontal positions are in percent and vertical
//! ones in pixels, so text has the same size on a phone and on a large screen. Lines are in an inner SVG that
//! is 1000 units wide and stretched.

use super::{
    axis::Tick,
    text::{escape, shortened},
};
use crate::{ClassKind, ClassReport};

/// A plot that is ready to be rendered.
pub(super) struct Plot {
    /// A short title, for screen readers.
    pub(super) label: String,
    /// A description of the contents for screen readers, as HTML.
    pub(super) description: String,
    pub(super) height: f64,
    pub(super) x_ticks: Vec<Tick>,
    pub(super) x_title: &'static str,
    pub(super) y_ticks: Vec<Tick>,
    /// As HTML.
    pub(super) y_title: String,
    /// Lines and areas, in the coordinates of the stretched SVG.
    pub(super) lines: String,
    /// Marks and labels above them, in the coordinates of the page.
    pub(super) labels: String,
    pub(super) hover_strips: Vec<HoverStrip>,
}

/// A vertical strip of the plot that shows its figures when selected. `from` and `to` are shares of the
/// width.
pub(super) struct HoverStrip {
    pub(super) from: f64,
    pub(super) to: f64,
    /// As HTML, with one line for each figure.
    pub(super) text: String,
}

impl Plot {
    pub(super) fn render(&self) -> String {
        let Self {
            height,
            lines,
            labels,
            ..
        } = self;

        let mut grid = String::new();
        for tick in &self.y_ticks {
            grid += &format!(
                "<line class=\"grid\" x1=\"0\" x2=\"100%\" y1=\"{y:.1}\" y2=\"{y:.1}\"/>\
                 <text class=\"tick\" x=\"0\" dx=\"-8\" y=\"{y:.1}\" dy=\".32em\" text-anchor=\"end\">{}</text>\n",
                tick.label,
                y = tick.at,
            );
        }

        for tick in &self.x_ticks {
            let minor = if tick.minor { " minor" } else { "" };
            grid += &format!(
                "<line class=\"grid\" x1=\"{x:.2}%\" x2=\"{x:.2}%\" y1=\"0\" y2=\"{height}\"/>\
                 <text class=\"tick{minor}\" x=\"{x:.2}%\" y=\"{below}\" text-anchor=\"middle\">{}</text>\n",
                tick.label,
                x = 100.0 * tick.at,
                below = height + 18.0,
            );
        }

        let hover_strips: String = (self.hover_strips.iter())
            .map(|strip| {
                format!(
                    "<rect x=\"{:.2}%\" width=\"{:.2}%\" height=\"{height}\"><title>{}</title></rect>\n",
                    100.0 * strip.from,
                    100.0 * (strip.to - strip.from).max(0.0),
                    strip.text
                )
            })
            .collect();

        format!(
            "<div class=\"chart\"><svg role=\"img\" aria-label=\"{label}\" height=\"{height}\">\n\
             <desc>{description}</desc>\n{grid}\
             <line class=\"axis\" x1=\"0\" x2=\"100%\" y1=\"{height}\" y2=\"{height}\"/>\n\
             <text class=\"title\" x=\"0\" dx=\"-8\" y=\"-12\">{y_title}</text>\n\
             <text class=\"title\" x=\"100%\" y=\"{below}\" text-anchor=\"end\">{x_title}</text>\n\
             <svg class=\"lines\" width=\"100%\" height=\"{height}\" viewBox=\"0 0 1000 {height}\" \
             preserveAspectRatio=\"none\">\n{lines}</svg>\n{labels}<g class=\"spots\">\n{hover_strips}</g>\n</svg></div>\n",
            label = escape(&self.label),
            description = self.description,
            y_title = self.y_title,
            x_title = self.x_title,
            below = height + 36.0,
        )
    }
}

/// A point of a line: its position as a share of the width, and in pixels from the top.
pub(super) type Point = (f64, f64);

/// A line through `points`.
pub(super) fn line(style: &str, points: &[Point]) -> String {
    path(style, &straight(points))
}

/// Draws a step line. Each of `spans` is a horizontal segment `(from, to, y)`: two shares of the width, and
/// pixels from the top. Spans that are not adjacent leave a gap.
pub(super) fn levels(style: &str, spans: &[(f64, f64, f64)]) -> String {
    let mut data = String::new();
    let mut end = None;
    for (from, to, y) in spans {
        let join = if end == Some(*from) {
            format!("V{y:.1}")
        } else {
            format!("M{} {y:.1}", svg_x(*from))
        };

        data += &format!("{join}H{}", svg_x(*to));
        end = Some(*to);
    }

    path(style, &data)
}

/// A rectangle: its sides as shares of the width, and its top and bottom in pixels from the top.
#[derive(Clone, Copy, Debug)]
pub(super) struct Band {
    pub(super) from: f64,
    pub(super) to: f64,
    pub(super) top: f64,
    pub(super) bottom: f64,
}

/// Fills `bands`. Adjacent ones become one shape: along their tops to the right, and along their bottoms
/// back.
pub(super) fn bands(style: &str, bands: &[Band]) -> String {
    let mut data = String::new();
    for adjacent in bands.chunk_by(|left, right| left.to == right.from) {
        for (index, Band { from, to, top, .. }) in adjacent.iter().enumerate() {
            let start = if index == 0 {
                format!("M{} ", svg_x(*from))
            } else {
                "V".to_owned()
            };
            data += &format!("{start}{top:.1}H{}", svg_x(*to));
        }

        for Band { from, bottom, .. } in adjacent.iter().rev() {
            data += &format!("V{bottom:.1}H{}", svg_x(*from));
        }
        data.push('z');
    }

    path(style, &data)
}

fn straight(points: &[Point]) -> String {
    let mut data = String::new();
    for (index, (x, y)) in points.iter().enumerate() {
        data += &format!("{}{} {y:.1}", if index == 0 { 'M' } else { 'L' }, svg_x(*x));
    }
    data
}

fn path(style: &str, data: &str) -> String {
    if data.is_empty() {
        String::new()
    } else {
        format!("<path class=\"{style}\" d=\"{data}\"/>\n")
    }
}

/// A share of the width in the units of the stretched SVG.
fn svg_x(share: f64) -> String {
    let text = format!("{:.1}", 1000.0 * share);
    text.strip_suffix(".0").unwrap_or(&text).to_owned()
}

/// The style that distinguishes a curve: a colour and, for classes only, a mark.
#[derive(Clone, Debug)]
pub(super) struct Style {
    pub(super) css: String,
    /// The SVG path of the mark; empty if there is none.
    shape: &'static str,
}

const DOT: &str = "M-4 0a4 4 0 1 0 8 0a4 4 0 1 0-8 0";
const DIAMOND: &str = "M-5 0L0-5 5 0 0 5z";
const TRIANGLE: &str = "M-4.5 4L0-4.5 4.5 4z";

impl Style {
    pub(super) fn named(css: &str) -> Self {
        Self {
            css: css.to_owned(),
            shape: "",
        }
    }

    /// The styles of all classes. Each kind has its own colours and mark, so errors are recognisable.
    pub(super) fn of_classes(classes: &[ClassReport]) -> Vec<Self> {
        let mut seen = [0_usize; 3];
        let style = |class: &ClassReport| {
            let (kind, family, shape) = match class.kind {
                ClassKind::Success => (0, "success", DOT),
                ClassKind::Rejected => (1, "rejected", DIAMOND),
                ClassKind::Error => (2, "error", TRIANGLE),
            };

            // A class without operations is not drawn, and uses up no colour.
            let member = seen[kind];
            seen[kind] += usize::from(class.count > 0);
            // Each kind has three colours. They are used for solid lines first, and then again for dashed
            // ones.
            let dashed = if member % 6 >= 3 { " dashed" } else { "" };
            Self {
                css: format!("{family}-{}{dashed}", member % 3),
                shape,
            }
        };

        classes.iter().map(style).collect()
    }

    /// Draws the mark at a position of the page.
    pub(super) fn mark(&self, x: f64, y: f64) -> String {
        if self.shape.is_empty() {
            return String::new();
        }

        format!(
            "<svg class=\"mark\" x=\"{:.2}%\" y=\"{y:.1}\"><path class=\"{} dot\" d=\"{}\"/></svg>\n",
            100.0 * x,
            self.css,
            self.shape
        )
    }

    /// A name with its mark, for tables.
    pub(super) fn with_name(&self, name: &str) -> String {
        if self.shape.is_empty() {
            return name.to_owned();
        }

        format!(
            "<span class=\"named\"><svg class=\"swatch\" viewBox=\"-6 -6 12 12\" aria-hidden=\"true\"><path class=\"{} dot\" d=\"{}\"/></svg>\
             <span>{name}</span></span>",
            self.css, self.shape
        )
    }

    /// An entry of the legend: line, mark and name.
    pub(super) fn entry(&self, name: &str) -> String {
        format!(
            "<li><svg class=\"key\" viewBox=\"-14 -6 28 12\" aria-hidden=\"true\"><path class=\"{css} line\" d=\"M-14 0H14\"/>\
             <path class=\"{css} dot\" d=\"{}\"/></svg>{}</li>\n",
            self.shape,
            shortened(name, 60),
            css = self.css
        )
    }
}

/// Moves overlapping labels apart. Each label has its position as a share of the width, and in pixels from
/// the top.
pub(super) fn spread<T>(labels: &mut [(Point, T)], height: f64) {
    /// The least vertical distance between two labels, in pixels.
    const MIN_DISTANCE: f64 = 15.0;
    /// Labels can overlap only if they are horizontally closer than this share of the width.
    const OVERLAP_SHARE: f64 = 0.25;

    labels.sort_by(|a, b| a.0.1.total_cmp(&b.0.1));

    for index in 1..labels.len() {
        let (before, rest) = labels.split_at_mut(index);
        let ((x, y), _) = &mut rest[0];

        // Each step moves the label below another one, so there are at most as many steps as labels.
        let hidden = |y: f64| {
            let near = before
                .iter()
                .filter(|((other, _), _)| (*x - other).abs() < OVERLAP_SHARE);
            near.map(|((_, other), _)| *other)
                .find(|other| (y - other).abs() < MIN_DISTANCE - 1e-6)
        };

        while let Some(other) = hidden(*y) {
            *y = other + MIN_DISTANCE;
        }
    }

    // Labels that were pushed beyond the bottom push the others back up.
    let mut bottom = height;
    for ((_, y), _) in labels.iter_mut().rev() {
        if *y > bottom {
            *y = bottom;
            bottom -= MIN_DISTANCE;
        }
    }
}
