//! Plain test functions as the cases of a suite.

use crate::{Failed, Setup};

/// A test function with its name. [`tests!`](crate::tests) makes them.
#[derive(Clone, Copy, Debug)]
pub struct Test {
    /// The name of the function.
    pub name: &'static str,
    /// Calls it with the URL or the program of a server. It fails by an error or by panicking.
    pub run: fn(&str) -> Result<(), Failed>,
}

impl Test {
    /// Runs each test with the URL of the shared server.
    #[must_use]
    pub fn setup() -> Setup<Self> {
        Setup::compiled(|test: &Self, target| (test.run)(target))
    }

    /// Returns [`setup`](Self::setup) if `is_compiled`. Otherwise the tests are listed as ignored, for lack
    /// of `feature`.
    #[must_use]
    pub fn setup_if(is_compiled: bool, feature: &str) -> Setup<Self> {
        if is_compiled {
            Self::setup()
        } else {
            Setup::not_compiled(feature)
        }
    }
}

/// Makes a [`Suite`](crate::Suite) of test functions, for a program with `harness = false`. A function that
/// no suite lists is dead code, which the compiler reports.
///
/// ```no_run
/// use testkit::{Backend, Test, Trials, block_on, tests};
///
/// fn needs_nothing() {}
/// async fn needs_redis(url: &str) {}
///
/// let mut trials = Trials::default();
/// trials.add("flags", tests![needs_nothing].into());
/// // The closure says how each function is called.
/// let on_redis = tests![|test, url| block_on(test(url)); needs_redis].on(Backend::Redis, Test::setup());
/// trials.add("limits", on_redis.into());
/// ```
///
/// A function may be in a module, which is no part of the name of its test. The closure may use `?`. Functions
/// that exist only with a feature get its `cfg`; their tests are listed also without it:
///
/// ```no_run
/// # use testkit::{Backend, Test, tests};
/// #[cfg(unix)]
/// mod sockets {
///     pub fn a_socket_serves(url: &str) -> Result<(), testkit::Failed> { Ok(()) }
/// }
///
/// let suite = tests![#[cfg(unix)] |test, url| test(url)?; sockets::a_socket_serves]
///     .on(Backend::Redis, Test::setup_if(cfg!(unix), "sockets"));
/// ```
#[macro_export]
macro_rules! tests {
    (#[cfg($cfg:meta)] |$test:ident, $target:pat_param| $call:expr; $($($segment:ident)::+),+ $(,)?) => {
        $crate::Suite::new(
            vec![$($crate::Test {
                name: {
                    let [.., name] = [$(stringify!($segment)),+];
                    name
                },
                #[cfg($cfg)]
                run: |$target| {
                    let $test = $($segment)::+;
                    let () = $call;
                    Ok(())
                },
                #[cfg(not($cfg))]
                run: |_| Err("not compiled in".into()),
            }),+],
            |test| test.name,
        )
    };
    (|$test:ident, $target:pat_param| $call:expr; $($paths:tt)+) => {
        // An empty `all()` always holds.
        $crate::tests![#[cfg(all())] |$test, $target| $call; $($paths)+]
    };
    ($($name:ident),+ $(,)?) => {
        $crate::tests![|test, _| test(); $($name),+].on($crate::Backend::Memory, $crate::Test::setup())
    };
}
