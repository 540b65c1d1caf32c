//! The facts that the load test computes after a run.

use bench::{
    __private::format::{bytes, quantity},
    Fact, Label, Report,
};

use crate::ledger::{Ledger, URL_LEN};

/// The memory that the [`Ledger`] takes for each link.
const LEDGER_BYTES_PER_LINK: u64 = 8;

/// Reports the memory of a link. `growth` is how many bytes the process has grown while it created the links.
pub(crate) fn add_memory_fact(report: &mut Report, growth: u64, ledger: &Ledger) {
    let links = ledger.end().max(1) as u64;
    // The ledger has grown too, but belongs to the load test and not to the store.
    let per_link = (growth / links).saturating_sub(LEDGER_BYTES_PER_LINK);

    let value = format!("{per_link} bytes each, {} in all", bytes(per_link * links));
    let fact = Fact::new(Label::new("link_memory", "memory of links to * bytes"), value);
    report.facts.push(fact.filled_with(URL_LEN));
}

/// Reports how many links were followed a second, in a run whose operations follow `batch` links each.
pub(crate) fn add_rates_of_links(report: &mut Report, batch: usize, concurrency: usize) {
    let format_rate = |per_s: f64| format!("{}/s, {batch} at once", quantity(per_s));

    let links = (report.summary.operations * batch as u64) as f64;
    let elapsed_s = report.summary.elapsed_s.max(f64::MIN_POSITIVE);
    report.add_fact(
        Label::new("links_per_s", "links followed"),
        format_rate(links / elapsed_s),
    );

    // The throughput if creating inputs and checking results took no time.
    if let Some(service_time) = &report.service {
        let parallel_workers = concurrency.min(report.machine.cpus) as f64;
        let per_s = parallel_workers * batch as f64 * 1e9 / service_time.mean_ns.max(1.0);
        report.add_fact(
            Label::new("links_per_service_s", "links followed, by service time"),
            format_rate(per_s),
        );
    }
}
