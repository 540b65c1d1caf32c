//! A book in a snapshot, with everything on which later orders depend.
//!
//! A book keeps its orders in a table of *slots*. The id of an order is the index of its slot and the
//! *generation* of that slot, which counts how often it was reused.
//!
//! All numbers are variable-length integers. In this order:
//!
//! 1. the number of slots in the table of the book;
//! 2. each resting order, by priority: its id, owner, price, remaining and total quantity, and a byte of
//!    flags;
//! 3. the next id of each free slot, in the order in which the slots are reused. Later orders get these ids.
//!
//! Both lists end with the id 0.

use super::{Book, MAX_ORDERS, NO_SLOT, Slot, split_id};
use crate::{
    order::{OrderId, Side},
    wire::{DecodeError, Wire},
};

/// Ends a list of orders or of free slots. No order has this id.
const END: OrderId = OrderId(0);
/// In `Slot::previous`, marks a slot that was not read yet. So a slot that is listed twice is detected.
const UNREAD: u32 = u32::MAX;

/// The most slots that are in neither list. A slot is retired after 2^32 orders, so this takes 2^52 of them.
const MAX_RETIRED_SLOTS: usize = 1 << 20;

const FLAG_BUY: u8 = 1;
const FLAG_POST_ONLY: u8 = 2;

impl Book {
    pub(crate) fn write(&self, out: &mut Vec<u8>) {
        (self.slots.len() as u64).write(out);

        for (id, ..) in self.orders(Side::Buy).chain(self.orders(Side::Sell)) {
            let (index, _) = split_id(id);
            id.write(out);
            self.slots[index as usize].write(out);
        }
        END.write(out);

        let mut free = self.first_free;
        while free != NO_SLOT {
            self.id_of(free).write(out);
            free = self.slots[free as usize].next;
        }
        END.write(out);
    }

    /// Reads what [`write`](Self::write) has written, for an exchange with that many traders.
    pub(crate) fn read(max_price: u32, traders: u32, input: &mut &[u8]) -> Result<Self, DecodeError> {
        let slot_count = u64::read(input)?;
        // Each listed slot takes at least a byte. The table also has the slot 0, which holds no order.
        let max_slots = MAX_ORDERS.min(input.len() + MAX_RETIRED_SLOTS);
        if !(1..=max_slots as u64 + 1).contains(&slot_count) {
            return Err(DecodeError::Malformed);
        }

        let mut book = Self::new(max_price);
        let unread = Slot {
            previous: UNREAD,
            ..Slot::default()
        };
        book.slots.resize(slot_count as usize, unread);

        book.read_orders(traders, input)?;
        book.read_free_slots(input)?;
        Ok(book)
    }

    fn read_orders(&mut self, traders: u32, input: &mut &[u8]) -> Result<(), DecodeError> {
        while let Some((index, generation)) = self.read_id(input)? {
            let slot = Slot::read(input)?;
            let is_valid = slot.owner < traders
                && (1..=self.max_price).contains(&slot.price)
                && (1..=slot.total).contains(&slot.remaining)
                && !self.crosses(slot.side(), slot.price);
            if !is_valid {
                return Err(DecodeError::Malformed);
            }

            // The orders come by priority, so appending each to its level restores their sequence.
            self.slots[index as usize] = Slot { generation, ..slot };
            self.link(index);
        }

        Ok(())
    }

    /// Reads the free slots, and links them in the order in which they are listed.
    fn read_free_slots(&mut self, input: &mut &[u8]) -> Result<(), DecodeError> {
        let mut previous = NO_SLOT;
        while let Some((index, generation)) = self.read_id(input)? {
            self.slots[index as usize] = Slot {
                generation,
                ..Slot::default()
            };
            match previous {
                NO_SLOT => self.first_free = index,
                _ => self.slots[previous as usize].next = index,
            }
            previous = index;
        }

        Ok(())
    }

    /// Reads an id, and returns the index and the generation of its slot; `None` at the end of the list.
    fn read_id(&self, input: &mut &[u8]) -> Result<Option<(u32, u32)>, DecodeError> {
        let id = OrderId::read(input)?;
        if id == END {
            return Ok(None);
        }

        let (index, generation) = split_id(id);
        match self.slots.get(index as usize) {
            Some(slot) if slot.previous == UNREAD => Ok(Some((index, generation))),
            _ => Err(DecodeError::Malformed),
        }
    }
}

/// The order in a slot. The generation is a part of its id, and the links follow from the sequence.
impl Wire for Slot {
    fn write(&self, out: &mut Vec<u8>) {
        for number in [self.owner, self.price, self.remaining, self.total] {
            number.write(out);
        }

        let buy = if self.is_buy { FLAG_BUY } else { 0 };
        let post_only = if self.is_post_only { FLAG_POST_ONLY } else { 0 };
        out.push(buy | post_only);
    }

    fn read(input: &mut &[u8]) -> Result<Self, DecodeError> {
        let owner = u32::read(input)?;
        let price = u32::read(input)?;
        let remaining = u32::read(input)?;
        let total = u32::read(input)?;

        let flags = u8::read(input)?;
        if flags > FLAG_BUY | FLAG_POST_ONLY {
            return Err(DecodeError::Malformed);
        }

        Ok(Self {
            owner,
            price,
            remaining,
            total,
            is_buy: flags & FLAG_BUY != 0,
            is_post_only: flags & FLAG_POST_ONLY != 0,
            ..Self::default()
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_buy_and_a_sell_at_one_price_are_refused() {
        let read = |ask| {
            let buy = [1, 0, 99, 5, 5, FLAG_BUY];
            let sell = [2, 0, ask, 5, 5, 0];
            Book::read(200, 1, &mut &*[&[3][..], &buy, &sell, &[0, 0]].concat())
        };

        assert!(read(100).is_ok());
        assert!(read(99).is_err());
    }

    #[test]
    fn a_few_bytes_cannot_ask_for_the_largest_table() {
        let read = |slot_count: u64| {
            let mut bytes = Vec::new();
            slot_count.write(&mut bytes);
            bytes.extend([0, 0]);
            Book::read(200, 1, &mut &*bytes)
        };

        // Retired slots are not listed.
        assert!(read(1_000).is_ok());
        assert!(read(MAX_ORDERS as u64).is_err());
    }
}
