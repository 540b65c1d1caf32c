//! The names of version 0.1.0, as hidden aliases.

#[doc(hidden)]
pub use crate::InvalidUrl as Unfit;
use crate::{Builder, Code, CreateRequest, IdempotencyKey, Referrer, Target};

#[doc(hidden)]
#[deprecated(since = "0.1.1", note = "use `CreateRequest`")]
pub type Wish<'a> = CreateRequest<'a>;

#[doc(hidden)]
#[deprecated(since = "0.1.1", note = "use `IdempotencyKey`")]
pub type Request<'a> = IdempotencyKey<'a>;

impl IdempotencyKey<'_> {
    #[doc(hidden)]
    #[deprecated(since = "0.1.1", note = "use `RETENTION_SECS`")]
    pub const KEPT: u64 = Self::RETENTION_SECS;
}

impl Code {
    #[doc(hidden)]
    #[deprecated(since = "0.1.1", note = "use `MAX_LEN`")]
    pub const LONGEST: usize = Self::MAX_LEN;
}

impl Target<'_> {
    #[doc(hidden)]
    #[deprecated(since = "0.1.1", note = "use `MAX_LEN`")]
    pub const LONGEST: usize = Self::MAX_LEN;
}

impl Referrer {
    #[doc(hidden)]
    #[deprecated(since = "0.1.1", note = "use `MAX_PER_HOUR`")]
    pub const MOST: usize = Self::MAX_PER_HOUR;

    #[doc(hidden)]
    #[deprecated(since = "0.1.1", note = "use `from_header`")]
    #[must_use]
    pub fn of(header: &str) -> Self {
        Self::from_header(header)
    }

    #[doc(hidden)]
    #[deprecated(since = "0.1.1", note = "use `label`")]
    #[must_use]
    pub fn shown(&self) -> &str {
        self.label()
    }
}

impl Builder {
    #[doc(hidden)]
    #[deprecated(since = "0.1.1", note = "use `max_pending_clicks`")]
    pub const fn waiting_clicks(self, clicks: usize) -> Self {
        self.max_pending_clicks(clicks)
    }
}

#[cfg(test)]
#[expect(deprecated, reason = "the test is about these names")]
mod tests {
    use crate::{Code, Memory, Numbering, Referrer, Request, Shortener, Target, Unfit, Wish};

    #[tokio::test]
    async fn the_old_names_work() {
        let shortener = Shortener::builder(Memory::new(Numbering::Sequential))
            .waiting_clicks(8)
            .build();
        let wish = Wish {
            url: "https://example.com/",
            request: Some(Request { key: "k", digest: 1 }),
            ..Wish::default()
        };
        assert_eq!(shortener.create(wish).await.unwrap().code(), Code::new("0000000"));

        assert_eq!(Target::new("https://a@example.com/"), Err(Unfit::Credentials));
        assert_eq!(Referrer::of("https://news.example/").shown(), "news.example");
        assert_eq!(
            (Code::LONGEST, Target::LONGEST, Referrer::MOST, Request::KEPT),
            (31, 8_192, 50, 86_400)
        );
    }
}
