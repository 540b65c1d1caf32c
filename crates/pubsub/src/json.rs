//! Payloads as JSON.

use std::any::type_name;

use backends::{
    __private::{excerpt, json},
    Error, ErrorKind, Result, RetryClass,
};
use serde::{Deserialize, Serialize};

use crate::{Message, Topic};

impl Message {
    /// Creates a message whose payload is `value` serialized as JSON. Requires the `json` feature.
    ///
    /// ```
    /// use pubsub::Message;
    ///
    /// #[derive(serde::Serialize, serde::Deserialize)]
    /// struct Order {
    ///     id: u64,
    /// }
    ///
    /// let message = Message::from_json(&"orders.created".parse()?, &Order { id: 7 })?;
    /// assert_eq!(message.json::<Order>()?.id, 7);
    /// # Ok::<(), pubsub::Error>(())
    /// ```
    ///
    /// # Errors
    ///
    /// [`Invalid`](crate::ErrorKind::Invalid) if the value cannot be serialized as JSON, for example NaN, an infinite
    /// float, or a map whose keys are tuples.
    pub fn from_json<T: Serialize + ?Sized>(topic: &Topic, value: &T) -> Result<Self> {
        let payload = json::to_vec(value).map_err(|error| {
            let text = format!(
                "{} cannot be serialized as JSON: {}",
                type_name::<T>(),
                excerpt(error)
            );
            Error::new(ErrorKind::Invalid, "json", "encode", text)
        })?;

        Ok(Self::new(topic, payload))
    }

    /// Parses the payload as JSON. The value may borrow from the message. Requires the `json` feature.
    ///
    /// # Errors
    ///
    /// [`Corrupt`](crate::ErrorKind::Corrupt) if the payload cannot be parsed as a `T`. The subscription is not
    /// affected. The error is [permanent](RetryClass::Permanent), so a handler that returns it is not retried.
    pub fn json<'a, T: Deserialize<'a>>(&'a self) -> Result<T> {
        json::from_slice(self.payload()).map_err(|error| {
            let text = format!(
                "cannot parse a message on {} as {}: {}",
                excerpt(self.topic()),
                type_name::<T>(),
                excerpt(error)
            );
            Error::new(ErrorKind::Corrupt, "json", "decode", text).with_class(RetryClass::Permanent)
        })
    }
}
