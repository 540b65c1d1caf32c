//! One operation of the run as an example: a table of its events, with a bar for the time before each.

use super::{
    markup::{self, BAR_HEADER, header_cells, span_bar, table},
    text::{latency_ns, share, shortened},
};
use crate::Example;

/// The longest text that is shown, in characters.
const MAX_CHARS: usize = 1_000;

pub(super) fn section(example: &Example) -> String {
    let total_ns = example.events.iter().map(|event| event.at_ns).max();
    let position = |ns| 100.0 * share(ns, total_ns.unwrap_or_default());

    let mut rows = String::new();
    let mut previous_ns = 0;
    for event in &example.events {
        rows += &format!(
            "<tr><th scope=\"row\">{}</th><td>{}</td>{}</tr>\n",
            shortened(&event.text, MAX_CHARS),
            latency_ns(event.at_ns),
            span_bar("own", position(previous_ns), position(event.at_ns))
        );
        previous_ns = event.at_ns;
    }

    let title = shortened(&example.title, 200);
    let header_cells = header_cells(&["what", "after"]) + BAR_HEADER;
    let events = table(&title, "ceilings", &header_cells, &rows);
    markup::section(&title, &shortened(&example.introduction, MAX_CHARS), &events)
}
