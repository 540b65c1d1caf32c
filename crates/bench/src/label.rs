//! Stable ids, and texts for people, for the entries of a report.

/// Gives an invariant, a fact, a ceiling or a class of outcomes a stable id, and optionally a text for
/// people.
///
/// Scripts look entries up by their id or their name, so neither may change. To reword an entry, change its
/// text: the terminal and the HTML page show that instead of the name.
///
/// ```
/// use bench::Label;
///
/// const LABELS: &[Label] = &[
///     Label::new("good_calls_rejected", "rejected in vain").shown_as("good calls rejected"),
///     Label::new("node_memory", "memory of *"),
/// ];
/// assert!(LABELS[1].matches("memory of 127.0.0.1:6379"));
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Label {
    id: &'static str,
    name: &'static str,
    text: Option<&'static str>,
}

impl Label {
    /// Gives `id` to the entries called `name`, in which `*` stands for any text.
    #[must_use]
    pub const fn new(id: &'static str, name: &'static str) -> Self {
        Self { id, name, text: None }
    }

    /// Shows `text` to people instead of the name.
    #[must_use]
    pub const fn shown_as(self, text: &'static str) -> Self {
        Self {
            text: Some(text),
            ..self
        }
    }

    /// The id.
    #[must_use]
    pub const fn id(&self) -> &'static str {
        self.id
    }

    /// The name, with its wildcards.
    #[must_use]
    pub const fn name(&self) -> &'static str {
        self.name
    }

    /// The text for people, if it differs from the name.
    #[must_use]
    pub const fn text(&self) -> Option<&'static str> {
        self.text
    }

    /// Whether the label is for the entry called `name`.
    #[must_use]
    pub fn matches(&self, name: &str) -> bool {
        matches_pattern(self.name, name)
    }
}

/// The first of `labels` that is for the entry called `name`.
pub(crate) fn find<'a>(labels: &'a [Label], name: &str) -> Option<&'a Label> {
    labels.iter().find(|label| label.matches(name))
}

/// The text for people that `labels` give to the entry called `name`, if any.
pub(crate) fn text_of(labels: &[Label], name: &str) -> Option<&'static str> {
    find(labels, name)?.text
}

fn matches_pattern(pattern: &str, name: &str) -> bool {
    let Some((prefix, pattern_rest)) = pattern.split_once('*') else {
        return pattern == name;
    };
    let Some(name_rest) = name.strip_prefix(prefix) else {
        return false;
    };

    // Try each length for the text that the wildcard stands for.
    (0..=name_rest.len())
        .filter_map(|skipped| name_rest.get(skipped..))
        .any(|tail| matches_pattern(pattern_rest, tail))
}
