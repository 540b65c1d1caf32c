//! The queue from the thread that executes orders to one WebSocket.

use std::mem;

use parking_lot::Mutex;
use tokio::sync::Notify;

use super::request::Outcome;
use crate::market::ClientOrder;

/// What a WebSocket has to send to its trader about orders. Pushing never waits, and yet the queue is
/// bounded:
///
/// - The outcomes of requests are never dropped, but a socket reads no further requests while too many wait.
/// - Other changes are dropped if the client is too slow. The socket is then *behind*, and has to subscribe
///   again, which gives it all open orders.
#[derive(Debug, Default)]
pub(super) struct Outbox {
    queue: Mutex<Queue>,
    wake: Notify,
}

#[derive(Debug, Default)]
struct Queue {
    items: Vec<Item>,
    /// How many of the items are changes.
    changes: usize,
    is_behind: bool,
    /// Whether the socket was woken, and has not taken the items yet.
    is_notified: bool,
}

#[derive(Debug)]
pub(super) enum Item {
    /// The outcome of a request of this socket.
    Outcome(Outcome),
    /// An order that has changed for another reason, such as a trade.
    Change(ClientOrder),
    /// All open orders of the trader.
    OpenOrders(Vec<ClientOrder>),
}

/// The maximum number of changes that wait for a client.
const MAX_CHANGES: usize = 4_096;

impl Outbox {
    pub(super) fn push_outcome(&self, outcome: Outcome) {
        self.push(&mut self.queue.lock(), Item::Outcome(outcome));
    }

    pub(super) fn push_change(&self, order: &ClientOrder) {
        let mut queue = self.queue.lock();
        if queue.is_behind {
            return;
        }

        queue.changes += 1;
        // The client is too slow. Drop everything but the outcomes, until it has subscribed again.
        if queue.changes > MAX_CHANGES {
            // No wakeup is needed: the earlier changes have already notified the socket.
            queue.is_behind = true;
            queue.items.retain(|item| matches!(item, Item::Outcome(_)));
        } else {
            self.push(&mut queue, Item::Change(order.clone()));
        }
    }

    /// Brings the socket up to date: changes follow from here on.
    pub(super) fn push_open_orders(&self, orders: Vec<ClientOrder>) {
        let mut queue = self.queue.lock();
        queue.is_behind = false;
        self.push(&mut queue, Item::OpenOrders(orders));
    }

    /// Waits for items. Returns them, and whether the socket is behind.
    ///
    /// Cancel safe.
    pub(super) async fn take(&self) -> (Vec<Item>, bool) {
        self.wake.notified().await;

        let mut queue = self.queue.lock();
        queue.is_notified = false;
        queue.changes = 0;
        (mem::take(&mut queue.items), queue.is_behind)
    }

    fn push(&self, queue: &mut Queue, item: Item) {
        queue.items.push(item);
        if !queue.is_notified {
            queue.is_notified = true;
            self.wake.notify_one();
        }
    }
}
