//! The texts of consecutive links in one string, which a search scans in a single pass.

use std::{ops::Range, sync::Arc};

use memchr::memmem::Finder;

use crate::{Code, DetailedLink, details::index_text};

/// Links with their *texts*, which [`index_text`] makes of code, title and URL. The oldest link comes first.
#[derive(Clone, Debug, Default)]
pub(super) struct Block {
    codes: Vec<Code>,
    /// Where the text of each link ends in `texts`.
    ends: Vec<usize>,
    texts: String,
}

impl Block {
    /// The number of links at which a block is full.
    pub(super) const CAPACITY: usize = 1_000;

    pub(super) fn of_newest_first(links: &[Arc<DetailedLink>]) -> Self {
        let mut block = Self::default();
        for link in links.iter().rev() {
            block.push(link);
        }

        block.texts.shrink_to_fit();
        block
    }

    pub(super) fn codes(&self) -> &[Code] {
        &self.codes
    }

    pub(super) fn position(&self, code: &Code) -> Option<usize> {
        self.codes.iter().rposition(|other| other == code)
    }

    /// Adds a link that is newer than all others.
    pub(super) fn push(&mut self, link: &DetailedLink) {
        self.texts.push_str(&index_text(link));
        self.codes.push(link.link.code);
        self.ends.push(self.texts.len());
    }

    /// Replaces the text of the link at `position`.
    pub(super) fn replace(&mut self, position: usize, link: &DetailedLink) {
        let old = self.range(position);
        let text = index_text(link);

        for end in &mut self.ends[position..] {
            *end = *end - old.len() + text.len();
        }
        self.texts.replace_range(old, &text);
    }

    /// The links below the position `end` whose text has the needles of all `finders`, the newest first. The first
    /// finder scans all texts, and the others only those that it has found.
    pub(super) fn find(&self, finders: &[Finder<'_>], end: usize) -> impl Iterator<Item = Code> {
        let texts = self.texts.as_bytes();
        let mut positions = Vec::new();

        if let Some((first, others)) = finders.split_first() {
            let mut offset = 0;
            while let Some(distance) = first.find(&texts[offset..]) {
                let position = self.ends.partition_point(|end| *end <= offset + distance);
                if position >= end {
                    break;
                }

                let text = &texts[self.range(position)];
                if others.iter().all(|finder| finder.find(text).is_some()) {
                    positions.push(position);
                }
                offset = self.ends[position];
            }
        } else {
            positions.extend(0..end);
        }

        positions.into_iter().rev().map(|position| self.codes[position])
    }

    fn range(&self, position: usize) -> Range<usize> {
        let start = position.checked_sub(1).map_or(0, |previous| self.ends[previous]);
        start..self.ends[position]
    }
}

#[test]
fn a_block_finds_the_links_that_have_all_words() {
    use crate::{Details, Link, details::Pattern};

    let titles = ["Café Zürich", "Café Basel", "Zürich"];
    let mut block = Block::default();
    for (code, title) in ["a", "b", "c"].into_iter().zip(titles) {
        let link = Link {
            code: Code::new(code).unwrap(),
            owner: "".into(),
            url: "https://xn--bcher-kva.example/%C3%84pfel".into(),
            created: clock::Time::default(),
            expires: None,
            is_removed: false,
        };
        let details = Details {
            title: title.into(),
            passes_query: false,
        };
        block.push(&DetailedLink {
            link: link.into(),
            details,
        });
    }

    for (text, codes) in [
        ("zurich cafe", "a"),
        ("cafe", "ba"),
        ("bücher apfel", "cba"),
        ("basel zurich", ""),
    ] {
        let pattern = Pattern::new(text);
        let finders: Vec<_> = pattern.words().map(Finder::new).collect();
        let found: String = block.find(&finders, 3).map(|code| code.to_string()).collect();
        assert_eq!(found, codes, "{text}");
    }
}
