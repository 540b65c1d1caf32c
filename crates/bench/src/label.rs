//! Stable ids, and texts for people, for the entries of a report.

/// Names a [`Check`](crate::Check), a [`Fact`](crate::Fact), a [`Ceiling`](crate::Ceiling) or a class of
/// outcomes: with a stable id, a name, and optionally a text for people. A plain string is a name without an id.
///
/// Scripts look entries up by their id or their name, so neither may change. To reword an entry, change its
/// text: the terminal and the HTML page show that instead of the name.
///
/// ```
/// use bench::{Fact, Label};
///
/// let label = Label::new("good_calls_rejected", "rejected in vain").shown_as("good calls rejected");
/// let fact = Fact::new(label, 12);
/// assert_eq!((&*fact.name, &*fact.label), ("rejected in vain", "good calls rejected"));
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Label {
    pub(crate) id: Option<&'static str>,
    pub(crate) name: &'static str,
    pub(crate) text: &'static str,
}

impl Label {
    /// Creates the label of an entry that people see by its `name`.
    #[must_use]
    pub const fn new(id: &'static str, name: &'static str) -> Self {
        Self {
            id: Some(id),
            name,
            text: name,
        }
    }

    /// Shows `text` to people instead of the name.
    #[must_use]
    pub const fn shown_as(self, text: &'static str) -> Self {
        Self { text, ..self }
    }

    /// The name.
    #[must_use]
    pub const fn name(&self) -> &'static str {
        self.name
    }
}

impl From<&'static str> for Label {
    fn from(name: &'static str) -> Self {
        Self {
            id: None,
            name,
            text: name,
        }
    }
}
