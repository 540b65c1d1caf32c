//! The price levels of a book, in a table that takes memory only for prices that have orders.
//!
//! The table is split into pages of 64 consecutive prices, like the page table of a CPU. A page exists while
//! one of its prices has an order, so a lookup is two array accesses and no search.

use std::ops::{Index, IndexMut};

/// The orders at one price: a linked list of slots in the book. All fields are 0 if there is no order.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Level {
    /// The slot of the oldest order.
    pub(super) first: u32,
    /// The slot of the newest order.
    pub(super) last: u32,
    /// The remaining shares of all these orders.
    pub(super) quantity: u64,
}

/// The number of prices in a page.
pub(super) const PAGE_LEN: usize = 64;
/// The maximum number of empty pages that are kept for reuse.
const MAX_SPARE_PAGES: usize = 16;

type Page = Box<[Level; PAGE_LEN]>;

/// The levels by price. Indexing is for prices that have orders, and panics if their page does not exist.
#[derive(Clone, Debug, Default)]
pub(super) struct Levels {
    /// Indexed by `price / PAGE_LEN`. It reaches as far as the highest price that was used.
    pages: Vec<Option<Page>>,
    /// Empty pages. Near the best price, pages come and go too often to allocate each.
    spare: Vec<Page>,
}

impl Levels {
    /// The level of a price that may have no order yet.
    #[inline]
    pub(super) fn get_or_insert(&mut self, price: u32) -> &mut Level {
        let page = price as usize / PAGE_LEN;
        if !matches!(self.pages.get(page), Some(Some(_))) {
            self.add_page(page);
        }

        &mut self[price]
    }

    /// Removes the page of a price. None of its prices may have an order.
    pub(super) fn remove_page(&mut self, price: u32) {
        let page = self.pages[price as usize / PAGE_LEN].take();
        if self.spare.len() < MAX_SPARE_PAGES {
            self.spare.extend(page);
        }
    }

    #[cold]
    fn add_page(&mut self, index: usize) {
        if index >= self.pages.len() {
            self.pages.resize_with(index + 1, || None);
        }

        let page = self
            .spare
            .pop()
            .unwrap_or_else(|| Box::new([Level::default(); PAGE_LEN]));
        self.pages[index] = Some(page);
    }
}

impl Index<u32> for Levels {
    type Output = Level;

    #[inline]
    fn index(&self, price: u32) -> &Level {
        let page = self.pages[price as usize / PAGE_LEN].as_ref();
        &page.expect("a price with orders has a page")[price as usize % PAGE_LEN]
    }
}

impl IndexMut<u32> for Levels {
    #[inline]
    fn index_mut(&mut self, price: u32) -> &mut Level {
        let page = self.pages[price as usize / PAGE_LEN].as_mut();
        &mut page.expect("a price with orders has a page")[price as usize % PAGE_LEN]
    }
}
