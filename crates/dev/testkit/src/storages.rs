//! Runs one test on each storage that can be opened from a URL or a path.

use libtest_mimic::Failed;

use crate::{Backend, Scratch, Setup, Suite};

/// Creates a suite of one case, which gets each storage as the text for `backends::Backend::open`: `memory:`,
/// a temporary directory, or the URL of a server. `storages` tells for each whether its feature is enabled.
///
/// ```no_run
/// use testkit::{Backend, Failed, on_storages};
///
/// async fn is_opened(text: &str) -> Result<(), Failed> {
///     // let backend = backends::Backend::open(text).await?;
///     Ok(())
/// }
///
/// let storages = [(Backend::Memory, true), (Backend::Redis, cfg!(feature = "redis"))];
/// let suite = on_storages("is_opened", &storages, async |text: &str| is_opened(text).await);
/// # let _ = suite;
/// ```
pub fn on_storages(
    name: &'static str,
    storages: &[(Backend, bool)],
    scenario: impl AsyncFn(&str) -> Result<(), Failed> + Clone + Send + Sync + 'static,
) -> Suite<&'static str> {
    let mut suite = Suite::new(vec![name], |name| name);
    for &(backend, is_compiled) in storages {
        let scenario = scenario.clone();
        let run = async move |_case: &&str, url: &str| match backend {
            Backend::Disk => scenario(&Scratch::new()?.path().to_string_lossy()).await,
            _ => scenario(url).await,
        };

        let setup = if is_compiled {
            Setup::asynchronous(run)
        } else {
            Setup::not_compiled(backend.name())
        };

        suite = suite.on(backend, setup);
    }

    suite
}
