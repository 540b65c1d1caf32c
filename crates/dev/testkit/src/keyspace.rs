//! Keyspaces for tests on ScyllaDB and Cassandra.

/// Defines the module `keyspace` in a test program.
///
/// The module always has `connect(url)`, `create(server, name)` and `remove(server, name)`.
///
/// A schema change takes seconds, so the trials of a program usually share a keyspace. For that, pass the prefix
/// of its name and an expression that creates its tables: `keyspace!("events", |cql| open(cql).await?)`. The
/// module then also has `shared(server)`, and `remove_shared()`, which `main` calls after the last trial.
///
/// This is a macro because `testkit` must not depend on a driver. The caller needs `backends` with the feature
/// `scylla-1`, and `tokio` with `sync`.
#[macro_export]
macro_rules! keyspace {
    ($($prefix:literal, |$cql:ident| $create_tables:expr)?) => {
        mod keyspace {
            use ::backends::{Config, Cql};
            use $crate::Failed;

            /// Connects with a timeout that is long enough for the first schema change of a new node.
            pub(crate) async fn connect(url: &str) -> Result<Cql, Failed> {
                let config = Config::parse(url)?.request_timeout(::std::time::Duration::from_secs(30));
                Ok(Cql::connect(&config).await?)
            }

            /// Creates a keyspace, and returns its URL.
            pub(crate) async fn create(server: &str, name: &str) -> Result<String, Failed> {
                connect(server).await?.create_keyspace(name).await?;
                Ok(format!("{server}/{name}"))
            }

            pub(crate) async fn remove(server: &str, name: &str) -> Result<(), Failed> {
                let cql = connect(server).await?;
                cql.session()?.query_unpaged(format!("DROP KEYSPACE {name}"), ()).await?;
                Ok(())
            }

            $(
                /// The URL of each server that has a shared keyspace, and the name of that keyspace.
                static SHARED: ::tokio::sync::Mutex<Vec<(String, String)>> =
                    ::tokio::sync::Mutex::const_new(Vec::new());

                /// Returns the URL of the shared keyspace. The first call for a server creates it with its
                /// tables, while other calls wait.
                pub(crate) async fn shared(server: &str) -> Result<String, Failed> {
                    let mut shared = SHARED.lock().await;
                    if let Some((_, name)) = shared.iter().find(|(known, _)| known == server) {
                        return Ok(format!("{server}/{name}"));
                    }

                    let name = $crate::unique($prefix);
                    let url = create(server, &name).await?;
                    shared.push((server.to_owned(), name));

                    let $cql = connect(&url).await?;
                    $create_tables;
                    Ok(url)
                }

                /// Drops the shared keyspace on every server, and panics if that fails.
                pub(crate) fn remove_shared() {
                    $crate::block_on(async {
                        for (server, name) in SHARED.lock().await.drain(..) {
                            let removed = remove(&server, &name).await;
                            removed.unwrap_or_else(|error| panic!("the keyspace {name} is left: {error:?}"));
                        }
                    });
                }
            )?
        }
    };
}
