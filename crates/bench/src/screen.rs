//! The terminal or pipe that shows a report: its size, and whether it supports color and Unicode.

use std::env;

/// Where a text report is shown. The default is 80 x 24, without color, in ASCII.
///
/// ```
/// let mut screen = bench::Screen::default();
/// screen.columns = 120;
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Screen {
    /// Longer lines are wrapped. Values below 40 count as 40.
    pub columns: usize,
    /// The short report shrinks its histogram to fit into this many lines, and leaves one for the prompt.
    pub rows: usize,
    /// Whether to use ANSI colors.
    pub color: bool,
    /// Whether to draw bars with Unicode blocks instead of ASCII.
    pub unicode: bool,
}

/// The ANSI codes of a style.
pub(crate) type Style = &'static str;

pub(crate) const BOLD: Style = "1";
pub(crate) const RED: Style = "1;31";
pub(crate) const GREEN: Style = "1;32";
pub(crate) const YELLOW: Style = "1;33";
pub(crate) const CYAN: Style = "36";

impl Default for Screen {
    fn default() -> Self {
        Self {
            columns: 80,
            rows: 24,
            color: false,
            unicode: false,
        }
    }
}

impl Screen {
    /// Describes a stream that `is_terminal` or not, based on the environment.
    ///
    /// A terminal gets color unless `TERM` is `dumb`. `CLICOLOR_FORCE` turns color on, and `NO_COLOR` turns it
    /// off in any case. Unicode needs a UTF-8 locale. The width comes from `COLUMNS`, or else from the terminal
    /// that the process is attached to. The height is always 24.
    #[must_use]
    pub fn detect(is_terminal: bool) -> Self {
        let size = terminal_size::terminal_size();
        let columns = size.map(|(width, _)| usize::from(width.0));
        Self::from_variables(is_terminal, columns, |name| env::var(name).ok())
    }

    fn from_variables(
        is_terminal: bool,
        columns: Option<usize>,
        lookup: impl Fn(&str) -> Option<String>,
    ) -> Self {
        let variable = |name: &str| lookup(name).filter(|value| !value.is_empty());

        let supports_color = is_terminal && variable("TERM").is_none_or(|name| name != "dumb");
        let is_forced = variable("CLICOLOR_FORCE").is_some_and(|value| value != "0");

        // Windows has no locale variables, and its console always accepts Unicode.
        let locale = ["LC_ALL", "LC_CTYPE", "LANG"].into_iter().find_map(variable);
        let unicode = locale.map_or(cfg!(windows), |locale| {
            locale.to_lowercase().replace('-', "").contains("utf8")
        });

        let requested_columns = variable("COLUMNS").and_then(|columns| columns.parse().ok());
        let default = Self::default();
        Self {
            columns: requested_columns.or(columns).unwrap_or(default.columns),
            color: (supports_color || is_forced) && variable("NO_COLOR").is_none(),
            unicode,
            ..default
        }
    }

    /// The width of a line. The tables of a report need at least 40 columns.
    #[must_use]
    pub fn width(&self) -> usize {
        self.columns.max(40)
    }

    pub(crate) fn paint(&self, style: Style, text: &str) -> String {
        if self.color {
            format!("\x1b[{style}m{text}\x1b[0m")
        } else {
            text.to_owned()
        }
    }

    /// Wraps `text` at spaces, and ends it with a newline. Further lines start at the column `indent`.
    #[must_use]
    pub fn wrap(&self, text: &str, indent: usize) -> String {
        let indent = indent.min(self.width() / 2);
        let mut lines = Vec::new();
        let mut line = String::new();

        for word in text.split_inclusive([' ', '\n']) {
            let word_width = visible_width(word.trim_end());
            let is_full = word_width > 0 && visible_width(&line) + word_width > self.width();
            if line.ends_with('\n') || (is_full && visible_width(&line) > indent) {
                lines.push(std::mem::replace(&mut line, " ".repeat(indent)));
            }

            // Only a word that is wider than a whole line is split.
            for character in word.chars() {
                let is_too_wide = indent + word_width > self.width() && !character.is_whitespace();
                if is_too_wide && visible_width(&line) >= self.width() {
                    lines.push(std::mem::replace(&mut line, " ".repeat(indent)));
                }
                line.push(character);
            }
        }

        lines.push(line);
        lines
            .iter()
            .map(|line| line.trim_end().to_owned() + "\n")
            .collect()
    }
}

/// The number of characters in `text`, not counting the codes that [`Screen::paint`] adds.
fn visible_width(text: &str) -> usize {
    let mut parts = text.split('\x1b');
    let first = parts.next().unwrap_or_default();
    let others = parts.map(|part| part.split_once('m').map_or("", |(_code, visible)| visible));
    others.chain([first]).map(|part| part.chars().count()).sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn detect(is_terminal: bool, variables: &str) -> Screen {
        Screen::from_variables(is_terminal, is_terminal.then_some(100), |name| {
            let mut pairs = variables.split(' ').filter_map(|pair| pair.split_once('='));
            pairs.find_map(|(key, value)| (key == name).then(|| value.to_owned()))
        })
    }

    #[test]
    fn only_a_terminal_gets_color_unless_the_environment_says_otherwise() {
        for (is_terminal, variables, color) in [
            (true, "TERM=xterm", true),
            (true, "NO_COLOR=", true),
            (true, "NO_COLOR=1", false),
            (true, "TERM=dumb", false),
            (false, "TERM=xterm", false),
            (false, "CLICOLOR_FORCE=1", true),
            (false, "CLICOLOR_FORCE=0", false),
            (true, "CLICOLOR_FORCE=1 NO_COLOR=1", false),
        ] {
            assert_eq!(detect(is_terminal, variables).color, color, "{variables}");
        }
    }

    #[test]
    fn unicode_needs_a_utf8_locale() {
        for (variables, unicode) in [
            ("LANG=en_US.UTF-8", true),
            ("LC_ALL= LC_CTYPE=C.utf8 LANG=C", true),
            ("LC_ALL=C LANG=en_US.UTF-8", false),
            ("LANG=de_DE.ISO-8859-1", false),
            ("", cfg!(windows)),
        ] {
            assert_eq!(detect(true, variables).unicode, unicode, "{variables}");
        }
    }

    #[test]
    fn the_width_comes_from_the_variable_or_the_terminal() {
        assert_eq!(detect(true, "COLUMNS=60").columns, 60);
        assert_eq!(detect(true, "COLUMNS=wide").columns, 100);
        assert_eq!(detect(false, "").columns, 80);
    }
}
