//! A book as bytes, with everything on which later orders depend: also the free slots, from which later
//! orders get their ids.

use super::{Book, MOST, NONE, Slot};
use crate::{
    order::{OrderId, Side},
    wire::{Unreadable, Wire},
};

/// Ends a list of orders or of free slots. No order has this id.
const END: OrderId = OrderId(0);
/// Marks a slot that was not read yet.
const UNREAD: u32 = u32::MAX;

impl Book {
    pub(crate) fn write(&self, out: &mut Vec<u8>) {
        (self.slots.len() as u64).write(out);

        for (id, owner, _) in self.orders(Side::Buy).chain(self.orders(Side::Sell)) {
            let Slot {
                price,
                left,
                whole,
                is_buy,
                is_post_only,
                ..
            } = self.slots[place(id)];

            id.write(out);
            [owner, price, left, whole]
                .iter()
                .for_each(|number| number.write(out));
            out.push(u8::from(is_buy) | u8::from(is_post_only) << 1);
        }

        END.write(out);
        let mut free = self.free;
        while free != NONE {
            self.name(free).write(out);
            free = self.slots[free as usize].next;
        }

        END.write(out);
    }

    /// Reads what [`write`](Self::write) has written, for an exchange with that many traders.
    pub(crate) fn read(highest: u32, traders: u32, from: &mut &[u8]) -> Result<Self, Unreadable> {
        let mut book = Self::new(highest);
        let slots = u64::read(from)?;
        if !(1..=MOST as u64 + 1).contains(&slots) {
            return Err(Unreadable::Wrong);
        }

        book.slots = vec![
            Slot {
                previous: UNREAD,
                ..Slot::default()
            };
            slots as usize
        ];

        book.slots[0] = Slot::default();

        while let Some((at, turn)) = book.next_slot(from)? {
            let mut number = || u32::read(from);
            let owner = number()?;
            let price = number()?;
            let left = number()?;
            let whole = number()?;
            let flags = u8::read(from)?;

            let is_valid = owner < traders && (1..=book.highest()).contains(&price);
            if !is_valid || !(1..=whole).contains(&left) || flags > 3 {
                return Err(Unreadable::Wrong);
            }

            let is_buy = flags & 1 > 0;
            let is_post_only = flags & 2 > 0;

            book.slots[at as usize] = Slot {
                turn,
                owner,
                price,
                left,
                whole,
                is_buy,
                is_post_only,
                ..Slot::default()
            };

            book.link(at);
        }

        let mut last = NONE;
        while let Some((at, turn)) = book.next_slot(from)? {
            book.slots[at as usize] = Slot {
                turn,
                ..Slot::default()
            };

            match last {
                NONE => book.free = at,
                _ => book.slots[last as usize].next = at,
            }
            last = at;
        }

        Ok(book)
    }

    /// Reads the id of an order or of a free slot; `None` at the end of the list.
    fn next_slot(&self, from: &mut &[u8]) -> Result<Option<(u32, u32)>, Unreadable> {
        let id = OrderId::read(from)?;
        if id == END {
            return Ok(None);
        }

        match self.slots.get(place(id)) {
            Some(slot) if slot.previous == UNREAD => Ok(Some((id.0 as u32, (id.0 >> 32) as u32))),
            _ => Err(Unreadable::Wrong),
        }
    }
}

/// The index of the slot of an order.
const fn place(id: OrderId) -> usize {
    id.0 as u32 as usize
}
