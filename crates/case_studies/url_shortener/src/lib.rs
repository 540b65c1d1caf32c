//! A URL shortener: codes of seven digits, one for each owner and URL, and click statistics by hour and
//! referrer.
//!
//! [`Shortener::create`] checks a URL and passes it to the [`Store`], which takes the next number;
//! [`Numbering`] turns the number into a code. A redirect looks the code up with [`Shortener::find`], and
//! reports the visit to [`Shortener::clicked`], which puts it into a bounded queue. [`Shortener::flush`]
//! moves the queue to the [`ClickStore`] in batches, each of which counts once.
//!
//! ```
//! use url_shortener::{Key, Memory, Numbering, Shortener, Wish};
//!
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! let store = Memory::new(Numbering::Scattered(Key::random()));
//! let shortener = Shortener::builder(store).refuse("sho.rt").build();
//!
//! let wish = Wish { owner: "ann", url: "https://Example.com/a/very/long/path", ..Wish::default() };
//! let code = shortener.create(wish).await?.code().expect("no alias that could be taken");
//! assert_eq!(shortener.create(wish).await?.code(), Some(code), "the same owner and URL have the same code");
//!
//! let link = shortener.find(&code).await?.expect("it was just made");
//! assert_eq!(&*link.url, "https://example.com/a/very/long/path");
//! shortener.clicked(&code, Some("https://news.example/today"));
//! shortener.flush().await?;
//! assert_eq!(shortener.clicks(&code, 24).await?[0].referrer.shown(), "news.example");
//! # Ok(())
//! # }
//! ```
//!
//! | | |
//! |---|---|
//! | [`Shortener`] | the interface for a service |
//! | [`Store`], [`ClickStore`] | the contract of a backend, with [`DynStore`] as its object-safe twin |
//! | [`Memory`] | links in the memory of this process |
//! | `DiskStore`, `Cached` | links in a folder, and a cache for the most used ones; feature `disk` |
//! | `RedisStore` | links on Redis or Valkey, single or cluster, for any number of processes; feature `redis` |
//! | `CqlStore` | links on ScyllaDB or Cassandra, for any number of processes; feature `scylla` |
//! | `PostgresStore` | links in PostgreSQL, for any number of processes; feature `postgres` |
//! | [`Relay`], [`ClickWorker`] | send clicks over Kafka, or another bus that keeps messages, to any store |
//! | `http` | web pages and an HTTP API; feature `http` |
//! | [`Numbering`], [`Target`] | pure rules: the code of a number, and the URLs that a link may lead to |
//!
//! # Guarantees
//!
//! - A code is assigned once, and is not reused after its link expires or is removed. An alias is available
//!   again only if its owner asks for that. Codes are numbers in base 62, so they cannot collide. With a key,
//!   they are permuted, so a code does not reveal the next one.
//! - An owner has one code for a URL, even if many requests ask for it at once. `unique`, an alias or a
//!   lifetime create a separate link.
//! - Owners never share a code, so the clicks on a link are visible to its owner only.
//! - For clicks, `offered = counted + dropped + waiting` holds exactly, also after a restart. A killed
//!   process loses the clicks of its last second; they are missing in all of these figures, and
//!   [`ClickTotals::open_writers`] reveals that there was such a process.
//! - A URL is stored in the form that a browser gives it. The service never fetches it.

#[cfg(feature = "cache")]
mod cached;
mod clicks;
mod code;
mod details;
#[cfg(feature = "disk")]
mod disk;
#[cfg(feature = "http")]
pub mod http;
mod lane;
mod memory;
mod numbering;
mod open;
#[cfg(feature = "postgres")]
mod postgres;
#[cfg(feature = "redis")]
mod redis;
mod relay;
#[cfg(feature = "scylla")]
mod scylla;
mod shortener;
mod store;
mod system;
mod target;
mod words;

#[cfg(feature = "cache")]
pub use cached::Cached;
pub use clicks::{Batch, Click, ClickTotals, Clicks, Referrer};
pub use code::Code;
pub use details::{Change, DetailedLink, Details};
#[cfg(feature = "disk")]
pub use disk::DiskStore;
pub use memory::Memory;
pub use numbering::{Key, Numbering};
pub use open::open;
pub use relay::{ClickWorker, Relay};
pub use shortener::{Builder, CreateError, Edit, Shortener, Wish};
pub use store::{BoxFuture, Capability, ClickStore, Created, DynStore, Link, NewLink, Request, Store};
pub use target::{Target, Unfit};

#[cfg(feature = "postgres")]
pub use self::postgres::PostgresStore;
#[cfg(feature = "redis")]
pub use self::redis::RedisStore;
#[cfg(feature = "scylla")]
pub use self::scylla::CqlStore;
