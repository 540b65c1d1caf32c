//! Marks the limits whose requests a wrapper, such as `Leased` or `Fallback`, must pass on to its store.

use super::Limit;

/// Who may decide on the requests under a limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Route {
    Any,
    /// Anyone but a lease, which knows only its batch.
    Unleased,
    /// Only the store itself, as a migration needs; see `limit/migration.rs`.
    Direct,
}

impl Limit {
    /// Whether `Leased` may answer requests from its batch.
    #[cfg(feature = "lease")]
    #[inline]
    pub(crate) const fn may_be_leased(&self) -> bool {
        matches!(self.route, Route::Any)
    }

    /// Whether `Fallback` has to pass requests on to its store, even during an outage.
    #[cfg(feature = "fallback")]
    #[inline]
    pub(crate) const fn is_direct(&self) -> bool {
        matches!(self.route, Route::Direct)
    }

    pub(crate) fn to_unleased(&self) -> Self {
        Self {
            route: Route::Unleased,
            ..self.clone()
        }
    }

    pub(crate) fn to_direct(&self) -> Self {
        Self {
            route: Route::Direct,
            ..self.clone()
        }
    }
}
