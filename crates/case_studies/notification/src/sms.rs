//! Text messages over an HTTP gateway. Feature `channels`.

use std::sync::Arc;

use backends::Result;
use hyper::{
    Request, Uri,
    header::{AUTHORIZATION, CONTENT_TYPE, HeaderValue},
};
use serde_json::json;

use super::{
    fetch::{Client, address, outcome},
    invalid,
    people::People,
    provider::{BoxFuture, Letter, Outcome, Provider},
    template::Templates,
};

/// Sends text messages over a gateway.
///
/// Each message is posted as JSON, `{"id": .., "to": "+49..", "text": "..", "repeat": false}`, with its name
/// as the header `Idempotency-Key`.
pub struct Sms {
    client: Client,
    gateway: Uri,
    authorization: Option<HeaderValue>,
    people: Arc<People>,
    templates: Arc<Templates>,
}

impl Sms {
    /// Sends over the gateway at `url`. `authorization` is the value of the header of that name, like
    /// `Bearer 314159`.
    ///
    /// # Errors
    ///
    /// `Invalid` for an address that is not HTTP or has a password in it, and for an `authorization` that
    /// cannot be a header.
    pub fn new(
        url: &str,
        authorization: Option<&str>,
        people: Arc<People>,
        templates: Arc<Templates>,
    ) -> Result<Self> {
        let authorization = authorization.map(HeaderValue::from_str).transpose();
        let mut authorization = authorization
            .map_err(|_| invalid("configure", "the authorization is not a valid header value"))?;
        if let Some(authorization) = &mut authorization {
            authorization.set_sensitive(true);
        }

        Ok(Self {
            client: Client::new()?,
            gateway: address(url)?,
            authorization,
            people,
            templates,
        })
    }

    async fn post(&self, letter: &Letter) -> Outcome {
        let Some(phone) = self.people.profile(letter.to).and_then(|profile| profile.phone) else {
            return Outcome::NoAddress;
        };

        let message = match self.templates.of(letter) {
            Ok(message) => message,
            Err(refused) => return refused,
        };

        let name = letter.name();
        let body = json!({ "id": name, "to": phone, "text": message.text, "repeat": letter.repeat });
        let mut request = Request::builder()
            .header(CONTENT_TYPE, "application/json")
            .header("idempotency-key", name);

        if let Some(authorization) = &self.authorization {
            request = request.header(AUTHORIZATION, authorization);
        }

        outcome(
            self.client
                .post(&self.gateway, request, body.to_string().into())
                .await,
        )
    }
}

impl Provider for Sms {
    fn name(&self) -> &str {
        "sms"
    }

    fn send<'a>(&'a self, letter: &'a Letter) -> BoxFuture<'a, Outcome> {
        Box::pin(self.post(letter))
    }
}

backends::impl_debug!(Sms {
    gateway: gateway.host()
});
