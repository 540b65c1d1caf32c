//! Reads a request about an order from JSON, and checks what can be checked without the market.

use axum::{extract::Request as HttpRequest, http::StatusCode};
use serde::{Deserialize, de::DeserializeOwned};
use service::{
    Problem, quote,
    request::{body, has_type, json},
};

use super::{
    context::Context,
    request::{Request, Restated},
    view::{JsonKind, JsonSide},
};
use crate::order::{Kind, Order};

/// The body of `POST /orders`, or a message to the WebSocket. Which members it needs depends on its action.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct OrderRequest {
    #[serde(default)]
    action: Action,
    id: Option<Box<str>>,
    symbol: Option<Box<str>>,
    side: Option<JsonSide>,
    #[serde(rename = "type")]
    kind: Option<JsonKind>,
    price: Option<u32>,
    quantity: Option<u32>,
}

#[derive(Clone, Copy, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Action {
    #[default]
    Place,
    Replace,
    Cancel,
}

/// The maximum length of an id, in bytes.
const MAX_ID_LEN: usize = 64;
/// The maximum length of a body, in bytes.
const MAX_BODY_LEN: usize = 16 << 10;

impl OrderRequest {
    /// Whether it places a new order.
    pub(super) fn is_new_order(&self) -> bool {
        self.action == Action::Place
    }

    /// The id to quote in an error, even if it is invalid. `None` if there is none, or if it is too long to
    /// send back: more than twice as long as a valid one.
    pub(super) fn into_id(self) -> Option<Box<str>> {
        self.id.filter(|id| id.len() <= 2 * MAX_ID_LEN)
    }

    /// Checks the request, and converts it for the market.
    pub(super) fn validate(&self, app: &Context) -> Result<Request, Problem> {
        self.check_id()?;
        if self.action == Action::Place {
            return self.new_order(app);
        }

        // What remains is to replace or to cancel an existing order, which the id names.
        let id = self.id.clone().ok_or_else(|| missing("id"))?;
        let restated = Restated {
            symbol: self.symbol(app)?,
            side: self.side.map(Into::into),
            kind: self.kind.map(Into::into),
            ..Restated::default()
        };

        if self.action == Action::Replace {
            return Ok(Request::Replace {
                id,
                price: self.price(app)?,
                quantity: self.quantity()?,
                restated,
            });
        }

        let restated = Restated {
            price: self.price,
            quantity: self.quantity,
            ..restated
        };
        Ok(Request::Cancel { id, restated })
    }

    fn new_order(&self, app: &Context) -> Result<Request, Problem> {
        let symbol = self.symbol(app)?.ok_or_else(|| missing("symbol"))?;
        let side = self.side.ok_or_else(|| missing("side"))?.into();
        let kind = self.kind.unwrap_or_default().into();

        let price = match (kind, self.price) {
            // The book ignores the price of a market order.
            (Kind::Market, None) => 0,
            (Kind::Market, Some(_)) => {
                return Err(invalid("a market order has no price limit; remove the price"));
            }
            _ => self.price(app)?,
        };

        let order = Order {
            side,
            kind,
            price,
            quantity: self.quantity()?,
        };
        Ok(Request::Place {
            id: self.id.clone(),
            symbol,
            order,
        })
    }

    fn check_id(&self) -> Result<(), Problem> {
        let Some(mut id) = self.id.as_deref() else {
            return Ok(());
        };
        if self.action != Action::Place {
            // The service gives ids like ~17 to orders that come without one. A client may refer to such an
            // id, but cannot choose it for a new order.
            id = id.strip_prefix('~').unwrap_or(id);
        }

        let is_plain = id
            .bytes()
            .all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte));
        if is_plain && (1..=MAX_ID_LEN).contains(&id.len()) {
            Ok(())
        } else {
            Err(invalid("an order id must be 1 to 64 letters, digits, - and _"))
        }
    }

    fn symbol(&self, app: &Context) -> Result<Option<u32>, Problem> {
        let Some(name) = self.symbol.as_deref() else {
            return Ok(None);
        };
        let symbol = app
            .symbol(name)
            .ok_or_else(|| invalid(format!("there is no symbol {}", quote(name))))?;
        Ok(Some(symbol))
    }

    fn price(&self, app: &Context) -> Result<u32, Problem> {
        match self.price {
            Some(price) if (1..=app.max_price).contains(&price) => Ok(price),
            Some(_) => Err(invalid(format!(
                "a price must be from 1 to {} ticks",
                app.max_price
            ))),
            None => Err(missing("price")),
        }
    }

    fn quantity(&self) -> Result<u32, Problem> {
        match self.quantity {
            Some(0) => Err(invalid("an order must be for 1 share or more")),
            Some(quantity) => Ok(quantity),
            None => Err(missing("quantity")),
        }
    }
}

/// Reads the body of a request, which has to be a JSON object.
pub(super) async fn json_body<T: DeserializeOwned>(request: HttpRequest) -> Result<T, Problem> {
    // A form on another site cannot send this content type, so requiring it prevents forged requests.
    if !has_type(request.headers(), "application/json") {
        return Err(Problem::new(
            StatusCode::UNSUPPORTED_MEDIA_TYPE,
            "send application/json",
        ));
    }

    let bytes = body(request, MAX_BODY_LEN).await?;
    // Serde would take the elements of an array as the members, in the order of their declaration.
    let first_bracket = bytes.iter().find(|byte| matches!(byte, b'[' | b'{'));
    if first_bracket == Some(&b'[') {
        return Err(Problem::bad_request("send one JSON object, not an array"));
    }
    json(&bytes)
}

/// 422: the JSON is well-formed, but no valid request.
pub(super) fn invalid(detail: impl Into<Box<str>>) -> Problem {
    Problem::new(StatusCode::UNPROCESSABLE_ENTITY, detail)
}

fn missing(member: &str) -> Problem {
    invalid(format!("the order has no {member}"))
}
