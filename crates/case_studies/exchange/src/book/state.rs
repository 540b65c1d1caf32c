//! A book in a snapshot, with everything on which later orders depend.
//!
//! All numbers are variable-length integers. In this order:
//!
//! 1. the number of slots in the table of the book;
//! 2. each resting order, by priority: its id, owner, price, remaining and total quantity, and a byte of
//!    flags;
//! 3. the next id of each free slot, in the order in which the slots are reused. Later orders get these ids.
//!
//! Both lists end with the id 0.

use super::{Book, MAX_ORDERS, NONE, Slot, split_id};
use crate::{
    order::{OrderId, Side},
    wire::{DecodeError, Wire},
};

/// Ends a list of orders or of free slots. No order has this id.
const END: OrderId = OrderId(0);
/// In `Slot::previous`, marks a slot that was not read yet. So a slot that is listed twice is detected.
const UNREAD: u32 = u32::MAX;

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

        let mut free = self.free;
        while free != NONE {
            self.id_of(free).write(out);
            free = self.slots[free as usize].next;
        }
        END.write(out);
    }

    /// Reads what [`write`](Self::write) has written, for an exchange with that many traders.
    pub(crate) fn read(max_price: u32, traders: u32, from: &mut &[u8]) -> Result<Self, DecodeError> {
        let slots = u64::read(from)?;
        // The table also has the slot 0, which holds no order.
        if !(1..=MAX_ORDERS as u64 + 1).contains(&slots) {
            return Err(DecodeError::Malformed);
        }

        let mut book = Self::new(max_price);
        let unread = Slot {
            previous: UNREAD,
            ..Slot::default()
        };
        book.slots.resize(slots as usize, unread);

        book.read_orders(traders, from)?;
        book.read_free_slots(from)?;
        Ok(book)
    }

    fn read_orders(&mut self, traders: u32, from: &mut &[u8]) -> Result<(), DecodeError> {
        while let Some((index, generation)) = self.read_id(from)? {
            let slot = Slot::read(from)?;
            let is_valid = slot.owner < traders
                && (1..=self.max_price).contains(&slot.price)
                && (1..=slot.whole).contains(&slot.left);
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
    fn read_free_slots(&mut self, from: &mut &[u8]) -> Result<(), DecodeError> {
        let mut previous = NONE;
        while let Some((index, generation)) = self.read_id(from)? {
            self.slots[index as usize] = Slot {
                generation,
                ..Slot::default()
            };
            match previous {
                NONE => self.free = index,
                _ => self.slots[previous as usize].next = index,
            }
            previous = index;
        }

        Ok(())
    }

    /// Reads an id, and returns the index and the generation of its slot; `None` at the end of the list.
    fn read_id(&self, from: &mut &[u8]) -> Result<Option<(u32, u32)>, DecodeError> {
        let id = OrderId::read(from)?;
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
        for number in [self.owner, self.price, self.left, self.whole] {
            number.write(out);
        }

        let buy = if self.is_buy { FLAG_BUY } else { 0 };
        let post_only = if self.is_post_only { FLAG_POST_ONLY } else { 0 };
        out.push(buy | post_only);
    }

    fn read(from: &mut &[u8]) -> Result<Self, DecodeError> {
        let owner = u32::read(from)?;
        let price = u32::read(from)?;
        let left = u32::read(from)?;
        let whole = u32::read(from)?;

        let flags = u8::read(from)?;
        if flags > FLAG_BUY | FLAG_POST_ONLY {
            return Err(DecodeError::Malformed);
        }

        Ok(Self {
            owner,
            price,
            left,
            whole,
            is_buy: flags & FLAG_BUY != 0,
            is_post_only: flags & FLAG_POST_ONLY != 0,
            ..Self::default()
        })
    }
}
