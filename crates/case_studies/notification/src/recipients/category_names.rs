//! The names that a store has for the indexes of categories.
//!
//! Opt-outs, waiting notifications and the links in sent mails have the *index* of a category. So an index
//! keeps its category for ever. A new category gets the next index, and one that is no longer configured is
//! *retired*: it keeps its index and its opt-outs.
//!
//! The stored form is a text. Its first line is `categories 1`. Each further line belongs to the next index,
//! and is `POSITION MARK NAME`. The position is that in the last configuration, or `-` for a retired category.
//! The mark is `!` for a mandatory category, and `.` otherwise. In the name, `%` and a line feed are `%25` and
//! `%0A`.
//!
//! The *default* category is that of notifications which name none. It stays the same, because recipients have
//! opted out of it. It has position 0, or else a `+` before its position, which is `+20` if it is retired.
//! Version 0.1.2 reads these as plain numbers.

use backends::{__private::excerpt, Error, ErrorKind, Result};
use service::quote;

use super::Category;
use crate::{invalid, preferences::MAX_CATEGORIES};

const HEADER: &str = "categories 1";

/// The categories of a store.
#[derive(Debug, Default)]
pub(super) struct CategoryNames {
    /// By index.
    pub(super) slots: Vec<Slot>,
    /// The index of the default category.
    pub(super) default: usize,
}

#[derive(Debug)]
pub(super) struct Slot {
    pub(super) category: Category,
    /// Its position in the configuration; `None` if it is retired.
    pub(super) position: Option<usize>,
}

impl CategoryNames {
    /// Gives each of the `configured` categories its index, and retires all others. `renames` has pairs of
    /// an old and a new name.
    pub(super) fn configure(&mut self, configured: &[Category], renames: &[(&str, &str)]) -> Result<()> {
        for (old, new) in renames {
            // A new category may have the name that another one has given up earlier.
            let is_old_name_reused = configured.iter().any(|category| *category.name == **old);
            if !is_old_name_reused || self.index_of(new).is_none() {
                self.rename(old, new)?;
            }
        }
        self.refuse_replacements(configured)?;

        for slot in &mut self.slots {
            slot.position = None;
        }
        for (position, category) in configured.iter().enumerate() {
            let slot = Slot {
                category: category.clone(),
                position: Some(position),
            };
            match self.index_of(&category.name) {
                Some(index) => self.slots[index] = slot,
                None => self.slots.push(slot),
            }
        }

        if self.slots.len() > usize::from(MAX_CATEGORIES) {
            let retired = self.slots.iter().filter(|slot| slot.position.is_none());
            let retired: Vec<&str> = retired.map(|slot| &*slot.category.name).collect();
            let text = format!(
                "at most {MAX_CATEGORIES} categories are allowed, including the removed ones \
                 ({}); rename a category instead of adding another",
                retired.join(", ")
            );
            return Err(invalid("configure", text));
        }
        Ok(())
    }

    pub(super) fn encode(&self) -> String {
        let mut lines = vec![HEADER.to_owned()];
        for (index, Slot { category, position }) in self.slots.iter().enumerate() {
            let position = match (*position, index == self.default) {
                (None, false) => "-".to_owned(),
                (None, true) => format!("+{MAX_CATEGORIES}"),
                (Some(position @ 1..), true) => format!("+{position}"),
                (Some(position), _) => position.to_string(),
            };
            let mark = if category.mandatory { '!' } else { '.' };
            let name = category.name.replace('%', "%25").replace('\n', "%0A");
            lines.push(format!("{position} {mark} {name}"));
        }
        lines.join("\n")
    }

    pub(super) fn decode(text: &str) -> Result<Self> {
        let mut lines = text.split('\n');
        let has_header = lines.next() == Some(HEADER);

        let find = |start: &str| lines.clone().position(|line| line.starts_with(start));
        let default = find("+").or_else(|| find("0 ")).unwrap_or(0);

        match lines.map(Slot::decode).collect() {
            Some(slots) if has_header => Ok(Self { slots, default }),
            _ => {
                let text = "the names of the categories are corrupt, or from a newer version";
                Err(Error::new(ErrorKind::Corrupt, "notification", "open", text))
            }
        }
    }

    /// Does nothing if no category has the `old` name, so a configuration can keep its renames.
    fn rename(&mut self, old: &str, new: &str) -> Result<()> {
        let Some(index) = self.index_of(old) else {
            return Ok(());
        };

        if self.index_of(new).is_some_and(|other| other != index) {
            let text = format!(
                "the category {} cannot be renamed to {}, because that name is already in use",
                quote(old),
                quote(new)
            );
            return Err(invalid("configure", text));
        }
        self.slots[index].category.name = new.into();
        Ok(())
    }

    /// Refuses a new name at the position of a name that is gone. It may be a new category or a new name for
    /// the old one, and either guess could send what recipients have opted out of, or withhold what they want.
    fn refuse_replacements(&self, configured: &[Category]) -> Result<()> {
        for Slot { category, position } in &self.slots {
            let is_gone = configured.iter().all(|other| other.name != category.name);
            let successor = position.and_then(|position| configured.get(position));

            if let Some(Category { name: new, .. }) = successor
                && is_gone
                && self.index_of(new).is_none()
            {
                let (old, new) = (excerpt(&category.name), excerpt(new));
                let text = format!(
                    "cannot tell whether the category {new} is a new name for {old}, which it replaces \
                     in the list. To rename {old} and keep its opt-outs, write {new}={old}. To add \
                     {new} as a separate category, start the service once with both listed"
                );
                return Err(invalid("configure", text));
            }
        }
        Ok(())
    }

    fn index_of(&self, name: &str) -> Option<usize> {
        self.slots.iter().position(|slot| *slot.category.name == *name)
    }
}

impl Slot {
    fn decode(line: &str) -> Option<Self> {
        let (position, rest) = line.split_once(' ')?;
        let (mark, name) = rest.split_once(' ')?;

        let position = match position {
            "-" => None,
            number => Some(number.parse().ok()?).filter(|position| *position < usize::from(MAX_CATEGORIES)),
        };
        let category = Category {
            name: name.replace("%0A", "\n").replace("%25", "%").into(),
            mandatory: mark == "!",
        };
        Some(Self { category, position })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The stored text after a start with `categories`, and the name of the default category.
    fn start(stored: &str, categories: &[&str]) -> (String, String) {
        let mut names = CategoryNames::decode(stored).unwrap();
        let categories: Vec<_> = categories.iter().map(|name| Category::new(name)).collect();
        names.configure(&categories, &[]).unwrap();
        (
            names.encode(),
            names.slots[names.default].category.name.to_string(),
        )
    }

    #[test]
    fn the_default_of_the_last_start_stays_when_it_is_moved_or_removed() {
        // Version 0.1.2 has stored this, and has sent notifications without a category as `billing`.
        let mut stored = "categories 1\n1 . news\n0 . billing".to_owned();

        for (categories, expected) in [
            (&["billing", "news"][..], "categories 1\n1 . news\n0 . billing"),
            (&["news", "billing"], "categories 1\n0 . news\n+1 . billing"),
            (&["news"], "categories 1\n0 . news\n+20 . billing"),
            (
                &["news", "offers"],
                "categories 1\n0 . news\n+20 . billing\n1 . offers",
            ),
        ] {
            let (text, default) = start(&stored, categories);
            assert_eq!((&*text, &*default), (expected, "billing"));
            stored = text;
        }
    }
}
