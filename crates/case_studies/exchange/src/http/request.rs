//! A trader's request as the thread that executes orders gets it, and its outcome.

use axum::http::StatusCode;
use service::Problem;

use crate::{
    market::{ClientOrder, Rejection},
    order::Order,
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
    },
    Cancel {
        id: Box<str>,
    },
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
            Self::Replace { id, .. } | Self::Cancel { id } => Some(id),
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
