//! Captures the `tracing` events of one test.

use std::{
    fmt, io,
    sync::{Arc, LazyLock, Mutex, MutexGuard, PoisonError},
};

use tracing::{Dispatch, Event, Level, Subscriber, field::Field, span, subscriber::DefaultGuard};
use tracing_subscriber::{
    Layer,
    filter::{LevelFilter, Targets},
    layer::{Context, SubscriberExt as _},
    registry,
};

/// While a process has only one subscriber, `tracing` lets the first thread that reaches an event decide for
/// all whether it is enabled, even a thread without that subscriber. This one makes sure that there are two.
static SECOND: LazyLock<Dispatch> = LazyLock::new(|| Dispatch::new(registry().with(LevelFilter::OFF)));

/// Captures what the current thread logs, until it is dropped.
///
/// That includes the tasks of a `#[tokio::test]`, which all run on one thread. Other tests may run at the same
/// time.
#[derive(Debug)]
pub struct Log {
    sink: Sink,
    _guard: DefaultGuard,
}

impl Log {
    /// Captures `INFO` and more severe levels, as a service usually does.
    #[must_use]
    pub fn start() -> Self {
        Self::at(Level::INFO)
    }

    /// Captures `level` and more severe levels.
    #[must_use]
    pub fn at(level: Level) -> Self {
        Self::with_filter(Targets::new().with_default(level))
    }

    /// Captures all levels of the targets that start with `prefix`.
    #[must_use]
    pub fn of(prefix: &str) -> Self {
        Self::with_filter(Targets::new().with_target(prefix, Level::TRACE))
    }

    /// Returns the log in the default format of `tracing-subscriber`, with times, spans and targets.
    #[must_use]
    pub fn text(&self) -> String {
        self.sink.lock().text.clone()
    }

    /// Returns a line for each event, with only its level and its fields: `WARN message=failed attempt=2`.
    #[must_use]
    pub fn events(&self) -> Vec<String> {
        self.sink.lock().events.clone()
    }

    /// Returns the level of each of the [`events`](Self::events) that contains `part`.
    #[must_use]
    pub fn levels(&self, part: &str) -> Vec<String> {
        let events = self.events();
        let matching = events.iter().filter(|line| line.contains(part));
        matching
            .filter_map(|line| line.split(' ').next().map(str::to_owned))
            .collect()
    }

    /// Returns a line for each span, with its name and its initial fields.
    #[must_use]
    pub fn spans(&self) -> Vec<String> {
        self.sink.lock().spans.clone()
    }

    fn with_filter(filter: Targets) -> Self {
        LazyLock::force(&SECOND);

        let sink = Sink::default();
        let writer = sink.clone();
        let text = tracing_subscriber::fmt::layer()
            .with_ansi(false)
            .with_writer(move || writer.clone());
        let subscriber = registry().with(text).with(sink.clone()).with(filter);
        Self {
            sink,
            _guard: tracing::subscriber::set_default(subscriber),
        }
    }
}

#[derive(Clone, Debug, Default)]
struct Sink(Arc<Mutex<Captured>>);

#[derive(Debug, Default)]
struct Captured {
    text: String,
    events: Vec<String>,
    spans: Vec<String>,
}

impl Sink {
    fn lock(&self) -> MutexGuard<'_, Captured> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl<S: Subscriber> Layer<S> for Sink {
    fn on_event(&self, event: &Event<'_>, _: Context<'_, S>) {
        let mut line = event.metadata().level().to_string();
        event.record(&mut append_to(&mut line));
        self.lock().events.push(line);
    }

    fn on_new_span(&self, span: &span::Attributes<'_>, _: &span::Id, _: Context<'_, S>) {
        let mut line = span.metadata().name().to_owned();
        span.record(&mut append_to(&mut line));
        self.lock().spans.push(line);
    }
}

impl io::Write for Sink {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.lock().text.push_str(&String::from_utf8_lossy(bytes));
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Returns a visitor that appends each field to `line`.
fn append_to(line: &mut String) -> impl FnMut(&Field, &dyn fmt::Debug) {
    move |field, value| line.push_str(&format!(" {field}={value:?}"))
}

#[test]
fn an_event_is_captured_although_a_thread_without_a_log_reached_it_first() {
    let warn = |attempt: u32| tracing::warn!(attempt, "failed");
    let log = Log::start();

    std::thread::spawn(move || warn(1)).join().unwrap();
    warn(2);
    assert_eq!(log.events(), ["WARN message=failed attempt=2"]);
}
