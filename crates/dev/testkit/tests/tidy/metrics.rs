//! Checks that `docs/observability.md` lists every metric and span, and that the dashboard and the alerts
//! use what is listed.

use std::{collections::BTreeSet, fs};

use serde_json::Value;

use crate::{
    report,
    source::{Source, root, sources},
};

const PAGE: &str = "docs/observability.md";
const ALERTS: &str = "docs/alerts.yml";
const DASHBOARD: &str = "docs/grafana.json";

fn read(path: &str) -> String {
    fs::read_to_string(root().join(path)).unwrap_or_else(|error| panic!("{path}: {error}"))
}

/// The literals `"patterns.<crate>.<what>"`.
fn names(text: &str) -> impl Iterator<Item = &str> {
    text.match_indices("\"patterns.").filter_map(|(at, _)| {
        let (name, _) = text[at + 1..].split_once('"')?;
        let is_name = name
            .chars()
            .all(|c| c.is_ascii_lowercase() || c == '_' || c == '.');
        (is_name && name.matches('.').count() == 2).then_some(name)
    })
}

/// The names in the code of a library that the page does not have.
fn unlisted(source: &Source, page: &str) -> Vec<String> {
    if !source.path.starts_with("crates/") || !source.path.contains("/src/") {
        return Vec::new();
    }

    // Events have their text on the page instead.
    let text = source.text.replace("name: \"", "");
    let missing = names(&text).filter(|name| !page.contains(&format!("`{name}`")));
    missing
        .map(|name| source.at(1, format!("{name}: list it in {PAGE}")))
        .collect()
}

/// A row for each metric: its name, and the rest, which has the labels.
fn table(page: &str) -> Vec<(&str, &str)> {
    let rows = page.lines().filter(|line| line.starts_with("| `patterns."));
    rows.filter_map(|line| line.strip_prefix("| `")?.split_once('`'))
        .collect()
}

/// The metrics, labels and outcomes in a query that the table does not list.
fn unknown(query: &str, table: &[(&str, &str)]) -> Vec<String> {
    let mut findings = Vec::new();
    for (at, _) in query.match_indices("patterns_") {
        let rest = &query[at..];
        let end = rest
            .find(|c: char| !(c.is_ascii_lowercase() || c == '_'))
            .unwrap_or(rest.len());

        let name = &rest[..end];
        let Some((_, labels)) = table.iter().find(|(listed, _)| listed.replace('.', "_") == name) else {
            findings.push(format!("{name} is no metric of {PAGE}"));
            continue;
        };

        let Some(selectors) = rest[end..]
            .strip_prefix('{')
            .and_then(|rest| rest.split_once('}'))
        else {
            continue;
        };

        for selector in selectors.0.split(',') {
            let (label, value) = selector.split_once(['=', '!']).unwrap_or((selector, ""));
            if !labels.contains(&format!("`{label}`")) {
                findings.push(format!("{name} has no label {label}"));
            }

            let values = value.trim_matches(['=', '~', '"']).split('|');
            // An empty value selects the series that lack the label.
            let values = values.filter(|value| !value.is_empty());
            // The events of a cache are the fields of its counters.
            let is_listed =
                |value: &&str| labels.contains(&format!("`{value}`")) || name == "patterns_cache_events";

            findings.extend(
                values
                    .filter(|value| !is_listed(value))
                    .map(|value| format!("{name}: no {label} is {value}")),
            );
        }
    }

    findings
}

/// All queries of a dashboard.
fn queries(value: &Value) -> Vec<&str> {
    match value {
        Value::Array(all) => all.iter().flat_map(queries).collect(),
        Value::Object(fields) => {
            let own = fields.get("expr").and_then(Value::as_str);
            own.into_iter().chain(fields.values().flat_map(queries)).collect()
        }
        _ => Vec::new(),
    }
}

#[test]
fn every_metric_is_on_the_page() {
    let page = read(PAGE);
    report(
        &sources()
            .iter()
            .flat_map(|source| unlisted(source, &page))
            .collect::<Vec<_>>(),
    );
}

#[test]
fn every_metric_on_the_page_is_counted() {
    let page = read(PAGE);
    let sources = sources();
    let code = sources.iter().filter(|source| source.path.contains("/src/"));
    let counted: BTreeSet<&str> = code.flat_map(|source| names(&source.text)).collect();
    let rows = table(&page);
    assert!(rows.len() > 10, "the table of {PAGE} was not found");

    let gone = rows.iter().filter(|(name, _)| !counted.contains(name));
    report(
        &gone
            .map(|(name, _)| format!("{PAGE}:1: {name}: nothing counts it: remove it"))
            .collect::<Vec<_>>(),
    );
}

#[test]
fn metrics_are_recorded_through_the_switch_of_their_crate() {
    let mut findings = Vec::new();
    for source in sources() {
        // The HTTP server of the services records to an exporter that it installs itself.
        let is_exempt = ["crates/backends/", "crates/case_studies/service/"]
            .iter()
            .any(|path| source.path.starts_with(path));
        let uses_macro = ["counter!", "gauge!", "histogram!"]
            .iter()
            .any(|name| source.text.contains(name));
        if source.path.contains("/src/") && uses_macro && !is_exempt {
            findings.push(source.at(
                1,
                "a macro of `metrics` needs a condition at each call: use the `metrics` of the crate's `telemetry.rs`",
            ));
        }
    }

    report(&findings);
}

#[test]
fn the_dashboard_uses_metrics_of_the_page() {
    let page = read(PAGE);
    let dashboard = read(DASHBOARD);
    let dashboard: Value = serde_json::from_str(&dashboard).expect("the dashboard is JSON");
    let queries = queries(&dashboard);
    let table = table(&page);

    assert!(queries.len() > 10, "the queries of {DASHBOARD} were not found");

    report(
        &queries
            .iter()
            .flat_map(|query| unknown(query, &table))
            .map(|what| format!("{DASHBOARD}:1: {what}"))
            .collect::<Vec<_>>(),
    );
}

#[test]
fn the_alerts_use_metrics_of_the_page() {
    let findings = unknown(&read(ALERTS), &table(&read(PAGE)));
    let findings: Vec<_> = findings
        .iter()
        .map(|what| format!("{ALERTS}:1: {what}"))
        .collect();
    report(&findings);
}

#[test]
fn the_checks_find_what_is_wrong() {
    let page = "| `patterns.a.calls` | counter | calls | `outcome`: `ok`; `name` |\n";
    let source = Source::new(
        "crates/a/src/lib.rs",
        "count(\"patterns.a.calls\"); count(\"patterns.a.losses\");",
    );

    assert_eq!(
        unlisted(&source, page),
        ["crates/a/src/lib.rs:1: patterns.a.losses: list it in docs/observability.md"]
    );

    let found = |query| unknown(query, &table(page)).len();
    assert_eq!(
        found("sum by (name) (rate(patterns_a_calls{outcome=\"ok\"}[1m]))"),
        0
    );
    assert_eq!(
        found("patterns_a_calls{outcome=~\"ok|lost\"} / patterns_a_losses{op=\"x\"}"),
        2
    );
    assert_eq!(found("patterns_a_calls{op=\"ok\"}"), 1);
}
