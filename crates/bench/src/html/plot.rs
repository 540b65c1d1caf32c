//! Draws the plots of the HTML page as SVG: the frame with its axes, lines, areas, and the styles of curves.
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
    /// As HTML.
    pub(super) x_title: String,
    pub(super) y_ticks: Vec<Tick>,
    /// As HTML.
    pub(super) y_title: String,
    /// Lines and areas, in the coordinates of the stretched SVG.
    pub(super) lines: String,
    /// Marks and labels that are drawn over the lines, in the coordinates of the outer SVG.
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
                y = tick.position,
            );
        }

        for tick in &self.x_ticks {
            let minor = if tick.is_minor { " minor" } else { "" };
            grid += &format!(
                "<line class=\"grid\" x1=\"{x:.2}%\" x2=\"{x:.2}%\" y1=\"0\" y2=\"{height}\"/>\
                 <text class=\"tick{minor}\" x=\"{x:.2}%\" y=\"{below}\" text-anchor=\"middle\">{}</text>\n",
                tick.label,
                x = 100.0 * tick.position,
                // The labels of the ticks are one line of text below the axis.
                below = height + 18.0,
            );
        }

        let hover_strips: String = self
            .hover_strips
            .iter()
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
            // The title of the axis is one line below the labels of its ticks.
            below = height + 36.0,
        )
    }
}

/// A position in a plot.
#[derive(Clone, Copy, Debug)]
pub(super) struct Point {
    /// A share of the width.
    pub(super) x: f64,
    /// Pixels from the top.
    pub(super) y: f64,
}

/// Draws a line through `points`.
pub(super) fn line(style: &str, points: &[Point]) -> String {
    let mut data = String::new();
    for (index, Point { x, y }) in points.iter().enumerate() {
        let command = if index == 0 { 'M' } else { 'L' };
        data += &format!("{command}{} {y:.1}", svg_x(*x));
    }

    path(style, &data)
}

/// A horizontal line: its ends as shares of the width, and its height in pixels from the top.
#[derive(Clone, Copy, Debug)]
pub(super) struct Segment {
    pub(super) from: f64,
    pub(super) to: f64,
    pub(super) y: f64,
}

/// Draws `segments`, and joins adjacent ones by a vertical line.
pub(super) fn step_line(style: &str, segments: &[Segment]) -> String {
    let mut data = String::new();
    let mut previous_end = None;
    for &Segment { from, to, y } in segments {
        if previous_end == Some(from) {
            data += &format!("V{y:.1}");
        } else {
            data += &format!("M{} {y:.1}", svg_x(from));
        }

        data += &format!("H{}", svg_x(to));
        previous_end = Some(to);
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

/// The style that distinguishes a curve: a colour and, for a class of outcomes such as `allowed`, a mark.
#[derive(Clone, Debug)]
pub(super) struct Style {
    /// The CSS classes that set the colour and the dashes.
    pub(super) css: String,
    /// The SVG path of the mark; empty if there is none.
    shape: &'static str,
}

pub(super) const DOT: &str = "M-4 0a4 4 0 1 0 8 0a4 4 0 1 0-8 0";
pub(super) const DIAMOND: &str = "M-5 0L0-5 5 0 0 5z";
pub(super) const TRIANGLE: &str = "M-4.5 4L0-4.5 4.5 4z";

impl Style {
    pub(super) fn named(css: &str) -> Self {
        Self {
            css: css.to_owned(),
            shape: "",
        }
    }

    /// The styles of all classes. Each kind has its own colours and mark, so errors are recognisable.
    pub(super) fn of_classes(classes: &[ClassReport]) -> Vec<Self> {
        const COLOURS_PER_KIND: usize = 3;

        let mut styles = Vec::new();
        for (index, class) in classes.iter().enumerate() {
            let (css_prefix, shape) = match class.kind {
                ClassKind::Success => ("success", DOT),
                ClassKind::Rejected => ("rejected", DIAMOND),
                ClassKind::Error => ("error", TRIANGLE),
            };

            // A class without operations is not drawn, and uses up no colour.
            let earlier_of_kind = classes[..index]
                .iter()
                .filter(|earlier| earlier.kind == class.kind && earlier.count > 0)
                .count();

            // The colours are used for solid lines first, and then again for dashed ones.
            let colour = earlier_of_kind % COLOURS_PER_KIND;
            let round = earlier_of_kind / COLOURS_PER_KIND;
            let dashed = if round % 2 == 1 { " dashed" } else { "" };

            styles.push(Self {
                css: format!("{css_prefix}-{colour}{dashed}"),
                shape,
            });
        }

        styles
    }

    /// Draws the mark at a position of the page.
    pub(super) fn mark(&self, Point { x, y }: Point) -> String {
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
    pub(super) fn legend_entry(&self, name: &str) -> String {
        format!(
            "<li><svg class=\"key\" viewBox=\"-14 -6 28 12\" aria-hidden=\"true\"><path class=\"{css} line\" d=\"M-14 0H14\"/>\
             <path class=\"{css} dot\" d=\"{}\"/></svg>{}</li>\n",
            self.shape,
            shortened(name, 60),
            css = self.css
        )
    }
}

/// The name of a curve, beside its end.
pub(super) struct CurveLabel {
    pub(super) position: Point,
    /// As HTML.
    pub(super) text: String,
}

/// The least vertical distance between two labels, in pixels.
const MIN_LABEL_DISTANCE: f64 = 15.0;

impl CurveLabel {
    fn overlaps(&self, other: &Self) -> bool {
        /// The width of a label as a share of the plot's width.
        const WIDTH: f64 = 0.25;

        let horizontal_distance = (self.position.x - other.position.x).abs();
        let vertical_distance = (self.position.y - other.position.y).abs();
        // The tolerance keeps a label that was just moved from overlapping by a rounding error.
        horizontal_distance < WIDTH && vertical_distance < MIN_LABEL_DISTANCE - 1e-6
    }
}

/// Moves overlapping labels apart vertically, within a plot of this `height`.
pub(super) fn spread_labels(labels: &mut [CurveLabel], height: f64) {
    labels.sort_by(|a, b| a.position.y.total_cmp(&b.position.y));

    for index in 1..labels.len() {
        let (settled, unsettled) = labels.split_at_mut(index);
        let label = &mut unsettled[0];

        // Each step moves the label below another one, so there are at most as many steps as labels.
        while let Some(other) = settled.iter().find(|other| label.overlaps(other)) {
            label.position.y = other.position.y + MIN_LABEL_DISTANCE;
        }
    }

    // Labels that were pushed beyond the bottom push the others back up.
    let mut bottom = height;
    for label in labels.iter_mut().rev() {
        if label.position.y > bottom {
            label.position.y = bottom;
            bottom -= MIN_LABEL_DISTANCE;
        }
    }
}
