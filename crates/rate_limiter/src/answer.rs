//! [`Answer`], which makes it a compile error to ignore whether a request is allowed.
//!
//! `#[must_use]` does not reach a `bool` behind `?`. So the calls are generic over their answer. Testing it infers
//! `bool`, while ignoring it infers nothing.

/// Whether a request may go ahead, as returned by [`allow`](crate::RateLimiter::allow) and `try_allow`. It is always a
/// `bool`, and the trait exists only so that a call does not compile unless you use that:
///
/// ```
/// # fn handle(limiter: &rate_limiter::KeyedLimiter) -> rate_limiter::Result<()> {
/// if limiter.try_allow("ann")? {
///     println!("go ahead");
/// }
/// # Ok(())
/// # }
/// ```
///
/// A denial is not an error, so `?` and `is_ok` would let every request pass:
///
/// ```compile_fail,E0277
/// # fn handle(limiter: &rate_limiter::KeyedLimiter) -> rate_limiter::Result<()> {
/// limiter.try_allow("ann")?;
/// # Ok(())
/// # }
/// ```
///
/// ```compile_fail,E0283
/// # fn handle(limiter: &rate_limiter::KeyedLimiter) -> rate_limiter::Result<()> {
/// if limiter.try_allow("ann").is_ok() {
///     println!("go ahead");
/// }
/// # Ok(())
/// # }
/// ```
///
/// Where the compiler cannot infer the type, as in `assert_eq!`, write `let is_allowed: bool` or
/// `try_allow::<bool>(key)`.
#[diagnostic::on_unimplemented(
    message = "the answer of the rate limiter is not used as a `bool`",
    label = "if you ignore it, a denied request goes ahead",
    note = "test it with `if`, store it with `let is_allowed: bool`, or call `check`, which fails on a denial"
)]
pub trait Answer: sealed::FromBool {}

impl Answer for bool {}

mod sealed {
    #[expect(unnameable_types, reason = "this seals `Answer`")]
    pub trait FromBool: Send {
        fn from_bool(is_allowed: bool) -> Self;
    }

    impl FromBool for bool {
        #[inline(always)]
        fn from_bool(is_allowed: bool) -> Self {
            is_allowed
        }
    }
}

/// Generates a doctest in which `$call` is tested, and its twin in which it is ignored.
#[cfg(doctest)]
macro_rules! must_be_used {
    ($($name:ident: $call:literal,)+) => {$(
        #[doc = concat!("```\n", must_be_used!(in concat!("if ", $call, " {}")), "```")]
        #[doc = concat!("```compile_fail\n", must_be_used!(in concat!($call, ";")), "```")]
        mod $name {}
    )+};
    (in $statement:expr) => {
        concat!(
            "#![deny(unused_must_use)]\n",
            "use rate_limiter::{Direct, KeyedLimiter, Plan, Result, SharedLimiter};\n",
            "async fn handle(shared: SharedLimiter, keyed: KeyedLimiter, direct: Direct, plan: Plan) -> Result<()> {\n",
            $statement,
            "\nOk(())\n}\n",
        )
    };
}

#[cfg(doctest)]
must_be_used! {
    allow: "shared.allow(\"ann\").await?",
    allow_under_a_plan: "shared.under(&plan).allow(\"ann\").await?",
    try_allow_under_a_plan: "keyed.under(&plan).try_allow(\"ann\")?",
    try_allow_of_a_store: "keyed.store().try_allow(\"ann\", keyed.limit())?",
    try_allow_without_a_key: "direct.try_allow()",
}
