//! The texts of consecutive links in one string, which a search scans in a single pass.

use std::{ops::Range, sync::Arc};

use memchr::memmem::Finder;

use crate::{Code, DetailedLink};

/// Links with their *texts*, which are code, title and URL in lower case. The oldest link comes first.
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
        self.texts.push_str(&text_of(link));
        self.codes.push(link.link.code);
        self.ends.push(self.texts.len());
    }

    /// Replaces the text of the link at `position`.
    pub(super) fn replace(&mut self, position: usize, link: &DetailedLink) {
        let old = self.range(position);
        let text = text_of(link);

        for end in &mut self.ends[position..] {
            *end = *end - old.len() + text.len();
        }
        self.texts.replace_range(old, &text);
    }

    /// The links below the position `end` in whose text a finder's needle begins, the newest first.
    pub(super) fn find(&self, finders: &[Finder<'_>], end: usize) -> impl Iterator<Item = Code> {
        let mut positions = Vec::new();
        for finder in finders {
            let mut offset = 0;
            while let Some(distance) = finder.find(&self.texts.as_bytes()[offset..]) {
                let position = self.ends.partition_point(|end| *end <= offset + distance);
                if position >= end {
                    break;
                }

                positions.push(position);
                offset = self.ends[position];
            }
        }

        positions.sort_unstable();
        positions.dedup();
        positions.into_iter().rev().map(|position| self.codes[position])
    }

    fn range(&self, position: usize) -> Range<usize> {
        let start = position.checked_sub(1).map_or(0, |previous| self.ends[previous]);
        start..self.ends[position]
    }
}

fn text_of(DetailedLink { link, details }: &DetailedLink) -> String {
    format!("{}\n{}\n{}\n", link.code, details.title, link.url).to_lowercase()
}
