//! A plot of lines through measured points, for pages of other commands: latency against throughput, or a hit
//! rate against a size.

use super::{
    plot::{self, Plot, Point},
    scale::{Axis, Scale},
    text::{escape, shortened},
};

const HEIGHT: f64 = 320.0;
const MAX_NAME_CHARS: usize = 60;
/// The number of colours in the style sheet.
const COLOURS: usize = 7;
/// Their number has no factor in common with that of the colours, so 28 lines all look different.
const MARKS: [&str; 4] = [plot::DOT, plot::DIAMOND, plot::TRIANGLE, "M-3.5-3.5h7v7h-7z"];

/// A figure with a caption, a legend and lines. It needs no script, and fits any width.
///
/// All texts are plain text, and are escaped.
#[derive(Clone, Debug)]
#[must_use]
pub struct LinePlot {
    title: String,
    about: String,
    x: Axis,
    y: Axis,
    lines: Vec<Line>,
    goal: Option<(String, f64)>,
}

/// One line of a [`LinePlot`], with a mark at each point.
#[derive(Clone, Debug)]
#[must_use]
pub struct Line {
    name: String,
    points: Vec<Measured>,
    /// The CSS class that replaces the colour of the line, as HTML.
    class: Option<String>,
}

#[derive(Clone, Copy, Debug)]
struct Measured {
    x: f64,
    y: f64,
    is_hollow: bool,
}

impl LinePlot {
    /// The style sheet that the figure needs. The pages of this module have it already.
    pub const STYLE: &str = include_str!("line_plot.css");

    /// Creates a plot without lines.
    pub fn new(title: &str, x: Axis, y: Axis) -> Self {
        Self {
            title: title.to_owned(),
            about: String::new(),
            x,
            y,
            lines: Vec::new(),
            goal: None,
        }
    }

    /// Sets the text below the title, which says how to read the plot.
    pub fn about(mut self, text: &str) -> Self {
        text.clone_into(&mut self.about);
        self
    }

    /// Adds a line. Points that are negative or not finite are left out.
    pub fn line(mut self, mut line: Line) -> Self {
        line.points
            .retain(|point| is_drawable(point.x) && is_drawable(point.y));
        self.lines.push(line);
        self
    }

    /// Draws a dashed horizontal line at `y`, unless that is negative or not finite.
    pub fn goal(mut self, name: &str, y: f64) -> Self {
        self.goal = is_drawable(y).then(|| (name.to_owned(), y));
        self
    }

    /// Renders the plot as the element `<figure class="line-plot">`.
    #[must_use]
    pub fn render(&self) -> String {
        let mut legend = String::new();
        for (index, line) in self.lines.iter().enumerate() {
            legend += &legend_entry(&line.name, &line.colour(index), MARKS[index % MARKS.len()]);
        }
        if let Some((name, _)) = &self.goal {
            legend += &legend_entry(name, "goal", "M0 0");
        }

        format!(
            "<figure class=\"line-plot\">\n<figcaption><h3>{}</h3><p>{}</p></figcaption>\n\
             <ul class=\"legend\">\n{legend}</ul>\n{}</figure>\n",
            escape(&self.title),
            escape(&self.about),
            self.plot().render()
        )
    }

    fn plot(&self) -> Plot {
        let points = self.lines.iter().flat_map(|line| &line.points);
        let goal = self.goal.as_ref().map(|(_, y)| *y);
        let x_scale = Scale::over(&self.x, points.clone().map(|point| point.x));
        let y_scale = Scale::over(&self.y, points.map(|point| point.y).chain(goal));

        let mut lines = String::new();
        if let Some(goal) = goal {
            let y = pixels_from_top(y_scale.share(goal));
            lines += &plot::line("goal stroke", &[Point { x: 0.0, y }, Point { x: 1.0, y }]);
        }

        let mut marks = String::new();
        for (index, line) in self.lines.iter().enumerate() {
            let mut positions = Vec::new();
            for point in &line.points {
                let position = Point {
                    x: x_scale.share(point.x),
                    y: pixels_from_top(y_scale.share(point.y)),
                };
                marks += &line.mark(index, position, point.is_hollow, &self.describe(line, point));
                positions.push(position);
            }
            lines += &plot::line(&format!("{} stroke line", line.colour(index)), &positions);
        }

        let mut y_ticks = y_scale.ticks();
        for tick in &mut y_ticks {
            tick.position = pixels_from_top(tick.position);
        }

        Plot {
            label: self.title.clone(),
            description: self.describe_ends(),
            height: HEIGHT,
            x_ticks: x_scale.ticks(),
            x_title: self.x.heading(),
            y_ticks,
            y_title: self.y.heading(),
            lines,
            labels: marks,
            hover_strips: Vec::new(),
        }
    }

    /// The figures of a point, as HTML.
    fn describe(&self, line: &Line, point: &Measured) -> String {
        format!(
            "{}: {}, {}",
            shortened(&line.name, MAX_NAME_CHARS),
            self.x.describe(point.x),
            self.y.describe(point.y)
        )
    }

    /// The first and the last point of each line, for screen readers.
    fn describe_ends(&self) -> String {
        let mut text = String::new();
        for line in &self.lines {
            for point in [line.points.first(), line.points.last()].into_iter().flatten() {
                text += &format!("{}. ", self.describe(line, point));
            }
        }
        text
    }
}

impl Line {
    /// Creates a line through `points`, which are pairs of x and y, in their order.
    pub fn new(name: &str, points: impl IntoIterator<Item = (f64, f64)>) -> Self {
        let is_hollow = false;
        let points = points.into_iter().map(|(x, y)| Measured { x, y, is_hollow });

        Self {
            name: name.to_owned(),
            points: points.collect(),
            class: None,
        }
    }

    /// Gives a hollow mark to each point whose index `is_hollow` accepts, such as one that missed a goal.
    pub fn hollow_where(mut self, is_hollow: impl Fn(usize) -> bool) -> Self {
        for (index, point) in self.points.iter_mut().enumerate() {
            point.is_hollow = is_hollow(index);
        }
        self
    }

    /// Takes the colour from a CSS class of the page, which must set the property `--colour`.
    pub fn coloured_by(mut self, class: &str) -> Self {
        self.class = Some(escape(class));
        self
    }

    /// The CSS class of this line, which has this index in its plot.
    fn colour(&self, index: usize) -> String {
        let class = self.class.clone();
        class.unwrap_or_else(|| format!("colour-{}", index % COLOURS))
    }

    /// The mark of one point. `title` is HTML.
    fn mark(&self, index: usize, Point { x, y }: Point, is_hollow: bool, title: &str) -> String {
        format!(
            "<svg x=\"{:.2}%\" y=\"{y:.1}\"><path class=\"{} symbol point{}\" d=\"{}\"><title>{title}</title></path></svg>\n",
            100.0 * x,
            self.colour(index),
            if is_hollow { " hollow" } else { "" },
            MARKS[index % MARKS.len()]
        )
    }
}

fn is_drawable(value: f64) -> bool {
    value.is_finite() && value >= 0.0
}

fn pixels_from_top(share: f64) -> f64 {
    HEIGHT * (1.0 - share)
}

fn legend_entry(name: &str, class: &str, mark: &str) -> String {
    format!(
        "<li><svg class=\"key\" viewBox=\"-14 -6 28 12\" aria-hidden=\"true\"><path class=\"{class} stroke\" d=\"M-14 0H14\"/>\
         <path class=\"{class} symbol\" d=\"{mark}\"/></svg>{}</li>\n",
        shortened(name, MAX_NAME_CHARS)
    )
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    fn plot_of(line: Line) -> String {
        let plot = LinePlot::new("<b>", Axis::count("<b>").logarithmic(), Axis::share("<b>"));
        plot.about("<b>").goal("<b>", 1.0).line(line).render()
    }

    #[test]
    fn points_are_placed_by_their_values() {
        let line = Line::new("lru", [(10.0, 0.0), (f64::NAN, 0.1), (100.0, 0.5), (1e3, 1.0)]);
        let html = plot_of(line.hollow_where(|index| index == 3));

        assert!(html.contains("d=\"M0 320.0L500 160.0L1000 0.0\""), "{html}");
        let hollow: Vec<_> = html.lines().filter(|line| line.contains("hollow")).collect();
        assert_matches!(hollow[..], [mark] if mark.contains("x=\"100.00%\""),
            "{hollow:?}");
    }

    #[test]
    fn no_text_becomes_markup() {
        let html = plot_of(Line::new("<b>", [(1.0, 1.0)]));
        assert!(!html.contains("<b>"), "{html}");
    }
}
