use parking_lot::Mutex;
use service::Problem;
use tokio::sync::Notify;

use super::sequencer::Answer;
use crate::ClientOrder;

/// What a WebSocket has to tell its trader about orders.
///
/// Answers are never dropped: a socket reads no further requests while too many of them wait. Other changes
/// are, if the client is too slow: then it gets all its open orders again.
#[derive(Debug, Default)]
pub(super) struct Outbox {
    queue: Mutex<Queue>,
    wake: Notify,
}

#[derive(Debug, Default)]
struct Queue {
    items: Vec<Item>,
    changes: usize,
    is_behind: bool,
    is_awake: bool,
}

#[derive(Debug)]
pub(super) enum Item {
    /// The answer to a request of this socket.
    Answer(Answer),
    /// The answer to a request that did not reach the exchange.
    Problem(Option<Box<str>>, Problem),
    /// An order that has changed since.
    Change(ClientOrder),
    /// All open orders.
    Open(Vec<ClientOrder>),
}

/// The most changes that wait for a client.
const CHANGES: usize = 4_096;

impl Outbox {
    pub(super) fn answer(&self, answer: Answer) {
        self.push(Item::Answer(answer));
    }

    pub(super) fn refuse(&self, id: Option<Box<str>>, problem: Problem) {
        self.push(Item::Problem(id, problem));
    }

    pub(super) fn change(&self, order: &ClientOrder) {
        {
            let mut queue = self.queue.lock();
            if queue.is_behind {
                return;
            }

            queue.changes += 1;

            if queue.changes > CHANGES {
                queue.is_behind = true;
                queue
                    .items
                    .retain(|item| matches!(item, Item::Answer(_) | Item::Problem(..)));
                return;
            }
        }

        self.push(Item::Change(order.clone()));
    }

    /// Changes follow from here on.
    pub(super) fn open(&self, orders: Vec<ClientOrder>) {
        self.queue.lock().is_behind = false;
        self.push(Item::Open(orders));
    }

    /// Waits for items. Returns them, and whether changes were dropped.
    ///
    /// Cancel safe.
    pub(super) async fn take(&self) -> (Vec<Item>, bool) {
        self.wake.notified().await;
        let mut queue = self.queue.lock();
        queue.is_awake = false;
        queue.changes = 0;
        (std::mem::take(&mut queue.items), queue.is_behind)
    }

    fn push(&self, item: Item) {
        let was_awake = {
            let mut queue = self.queue.lock();
            queue.items.push(item);
            std::mem::replace(&mut queue.is_awake, true)
        };

        if !was_awake {
            self.wake.notify_one();
        }
    }
}
