//! The prices of items. An order is charged its price, and the shop values the pieces that it has sold by it.

/// The price of an item in cents: an arbitrary function of its number.
pub(crate) const fn price(item: u64) -> u64 {
    199 + item * 37 % 5_000
}
