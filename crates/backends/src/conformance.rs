//! Shared helpers for conformance suites. Each pattern crate has a suite of test cases that all of its backends
//! must pass.

use std::fmt;

use crate::{Backend, Error, ErrorKind, Result};

/// Declares the `Case` type of a conformance suite. `$fixture` is the type that gives a case the backend under
/// test, and `$capability` is the struct that describes what a backend supports.
#[macro_export]
macro_rules! conformance_case {
    ($fixture:ty, $capability:ty) => {
        /// A conformance test, which checks one rule that backends must follow.
        pub struct Case {
            /// The name of the test case, in snake case.
            pub name: &'static str,
            /// Checks whether a backend has the capability that the case needs. The error names what is
            /// missing.
            pub needs: fn(&$capability) -> Result<(), &'static str>,
            run: fn($fixture) -> $crate::BoxFuture<'static, ()>,
        }

        impl Case {
            /// Creates a case that applies to every backend.
            const fn new(name: &'static str, run: fn($fixture) -> $crate::BoxFuture<'static, ()>) -> Self {
                Self {
                    name,
                    needs: |_| Ok(()),
                    run,
                }
            }

            /// Restricts the case to backends for which `needs` returns `Ok`.
            #[allow(dead_code, reason = "some suites have no such case")]
            const fn needs(self, needs: fn(&$capability) -> Result<(), &'static str>) -> Self {
                Self { needs, ..self }
            }

            /// Runs the case. Needs a Tokio runtime with timers, and panics if the backend breaks the contract.
            pub async fn run(&self, fixture: $fixture) {
                (self.run)(fixture).await;
            }
        }

        impl ::std::fmt::Debug for Case {
            fn fmt(&self, f: &mut ::std::fmt::Formatter<'_>) -> ::std::fmt::Result {
                f.debug_struct("Case")
                    .field("name", &self.name)
                    .finish_non_exhaustive()
            }
        }
    };
}

/// Creates a `Case` from each async function that you list, for example `cases![reads, writes.needs(durable)]`.
#[macro_export]
macro_rules! cases {
    ($($name:ident $(.needs($needs:expr))?),+ $(,)?) => {
        vec![$(Case::new(stringify!($name), |fixture| Box::pin($name(fixture)))$(.needs($needs))?),+]
    };
}

/// Tests a pattern's `open(&backend, name)` function. The same [names](crate::Name) must be valid on every
/// storage, reopening a name must find its data, different names must never share data, and opening on a closed
/// backend must fail.
///
/// `visit` must open the pattern under the given name, store one entry of any kind in it, and return how many
/// entries were there before. It is called at most twice per name. The test builds its names from the string
/// `unique`, so pass one that no other test uses. The test closes `backend`.
///
/// # Panics
///
/// Panics if the pattern breaks the contract.
pub async fn names_separate(
    backend: &Backend,
    unique: &str,
    mut visit: impl AsyncFnMut(&str) -> Result<u64>,
) {
    // Invalid names: empty, with a control character, and too long.
    for name in ["", "a\nb", &"a".repeat(201)] {
        assert_eq!(kind_of(visit(name).await), ErrorKind::Invalid, "{name:?}");
    }

    // These suffixes contain separators used in keys and topics, and characters that servers reject.
    let mut names = Vec::new();
    for suffix in ["", ".staging", ":0", " {é}", " {É}"] {
        let name = format!("{unique}{suffix}");
        match visit(&name).await {
            // A pattern may reject a name whose data would collide with the data of an earlier name.
            Err(error) if error.kind() == ErrorKind::Conflict && error.to_string().contains(&name) => {}
            markers => {
                assert_eq!(done(markers), 0, "{name:?} shares data with another name");
                names.push(name);
            }
        }
    }

    for name in &names {
        assert_eq!(
            done(visit(name).await),
            1,
            "{name:?} must find its own marker and no other"
        );
    }

    done(backend.close().await);
    done(backend.close().await);
    // Closing twice succeeded above. Nothing can be opened on a closed backend.
    assert_eq!(kind_of(visit(&format!("{unique}-late")).await), ErrorKind::Closed);
    assert_eq!(kind_of(backend.health().await), ErrorKind::Closed);
}

/// Unwraps the result of a call that must succeed.
///
/// # Panics
///
/// Panics with the error if the call failed.
pub fn done<T, E: fmt::Display>(result: Result<T, E>) -> T {
    result.unwrap_or_else(|error| panic!("{error}"))
}

/// Returns the error kind of a call that must fail.
///
/// # Panics
///
/// Panics if the call succeeded.
pub fn kind_of<T: fmt::Debug>(result: Result<T, Error>) -> ErrorKind {
    match result {
        Ok(value) => panic!("expected an error, got {value:?}"),
        Err(error) => error.kind(),
    }
}
