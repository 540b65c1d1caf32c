//! A trader's request as the thread that executes orders gets it, and its outcome.

use axum::http::StatusCode;
use service::Problem;

use super::order_request::invalid;
use crate::{
    market::{ClientOrder, Rejection},
    order::{Kind, Order, Side},
};

/// A request about one order. `id` is the id that the trader chose for it.
#[derive(Debug)]
pub(super) enum Request {
    Place {
        id: Option<Box<str>>,
        symbol: u32,
        order: Order,
    },
    Replace {
        id: Box<str>,
        price: u32,
        quantity: u32,
        restated: Restated,
    },
    Cancel {
        id: Box<str>,
        restated: Restated,
    },
}

/// The members that a request has beside those that its action uses. Clients repeat them from the order. With
/// other values, they were meant to change it, or to cancel a part of it.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Restated {
    pub(super) symbol: Option<u32>,
    pub(super) side: Option<Side>,
    pub(super) kind: Option<Kind>,
    pub(super) price: Option<u32>,
    pub(super) quantity: Option<u32>,
}

impl Restated {
    /// Refuses members that differ from those of the order.
    pub(super) fn check(self, existing: &ClientOrder) -> Result<(), Problem> {
        let order = existing.order;

        let keeps_identity = self.symbol.is_none_or(|symbol| symbol == existing.symbol)
            && self.side.is_none_or(|side| side == order.side)
            && self.kind.is_none_or(|kind| kind == order.kind);
        if !keeps_identity {
            return Err(invalid(
                "the symbol, the side and the type of an order cannot be changed: leave them out",
            ));
        }

        let is_whole_order = self.price.is_none_or(|price| price == order.price)
            && self.quantity.is_none_or(|quantity| quantity == order.quantity);
        if !is_whole_order {
            return Err(invalid(
                "cancel takes only an id and cancels the whole order; to reduce an order's \
                 quantity, use replace",
            ));
        }
        Ok(())
    }
}

/// What has become of a request.
pub(super) type Outcome = Result<Accepted, Refused>;

/// A request that was executed, now or before.
#[derive(Debug)]
pub(super) struct Accepted {
    /// The order after the request.
    pub(super) order: ClientOrder,
    /// Whether this request has created the order.
    pub(super) is_new: bool,
}

/// A request that has changed no order.
#[derive(Debug)]
pub(super) struct Refused {
    /// The id in the request, by which the client of a WebSocket recognizes it.
    pub(super) id: Option<Box<str>>,
    pub(super) problem: Problem,
}

impl Request {
    pub(super) fn into_id(self) -> Option<Box<str>> {
        match self {
            Self::Place { id, .. } => id,
            Self::Replace { id, .. } | Self::Cancel { id, .. } => Some(id),
        }
    }
}

impl Accepted {
    /// The result of a request that has changed an existing order.
    #[inline]
    pub(super) fn existing(order: &ClientOrder) -> Self {
        Self {
            order: order.clone(),
            is_new: false,
        }
    }
}

impl From<Refused> for Problem {
    fn from(refused: Refused) -> Self {
        refused.problem
    }
}

impl From<Rejection> for Problem {
    fn from(rejection: Rejection) -> Self {
        let status = match rejection {
            Rejection::Refused(_) => StatusCode::UNPROCESSABLE_ENTITY,
            Rejection::Taken | Rejection::Finished => StatusCode::CONFLICT,
            Rejection::Unknown => StatusCode::NOT_FOUND,
        };
        Self::new(status, rejection.to_string())
    }
}
