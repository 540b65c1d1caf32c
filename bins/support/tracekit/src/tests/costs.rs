//! Reads the costs of requests.

use super::{CLIENTS, START, read};
use crate::Trace;

const FLAGS: [&str; 2] = ["--trace-cost", "pages"];

/// A table with these cells as its costs. Later lines have earlier times.
fn table(cells: &[&str]) -> String {
    let lines = (0..)
        .zip(cells)
        .map(|(age, cell)| format!("ann;{};{cell}\n", START - age));
    format!("client;time;Pages\n{}", lines.collect::<String>())
}

/// The costs in the order of the replay, the last one first.
fn costs(trace: &mut Trace) -> Vec<u32> {
    let mut costs = Vec::new();
    trace.replay("", |request| costs.push(request.cost)).unwrap();
    costs.reverse();
    costs
}

#[test]
fn a_cost_is_read_as_people_save_it() {
    let cells = [
        ("3", 3),
        (" 4 ", 4),
        ("0", 0),
        ("5.0", 5),
        ("6,00", 6),
        ("1,200", 1_200),
        ("1.300", 1_300),
        ("2.000", 2_000),
        ("1\u{a0}400", 1_400),
        ("1’500", 1_500),
        ("1,234,567.00", 1_234_567),
        ("1.234.568,00", 1_234_568),
        ("2e3", 2_000),
        ("4294967295", u32::MAX),
        ("", 1),
        ("-", 1),
    ];
    let mut trace = read(table(&cells.map(|(cell, _)| cell)), &FLAGS, CLIENTS).unwrap();

    assert_eq!(costs(&mut trace), cells.map(|(_, cost)| cost));
    assert_eq!(trace.summary.without_cost, 2);
    assert!(trace.summary.read_as.ends_with("; cost: Pages"));
}

#[test]
fn a_cost_may_be_a_number_or_a_text_in_json() {
    let lines = ["7", "8.0", "\"9\"", "null"]
        .map(|pages| format!(r#"{{"client":"ann","time":{START},"job":{{"pages":{pages}}}}}"#));
    let mut trace = read(lines.join("\n"), &FLAGS, CLIENTS).unwrap();

    assert_eq!(costs(&mut trace), [1, 9, 8, 7]);
}

#[test]
fn without_the_flag_each_request_costs_one() {
    let mut trace = read(table(&["3", "many"]), &[], CLIENTS).unwrap();
    assert_eq!((costs(&mut trace), trace.summary.without_cost), (vec![1, 1], 0));
}

#[test]
fn a_bad_cost_is_named_with_its_line() {
    for (good, bad, reason) in [
        ("2", "many", "is not a number"),
        ("2", "1,2,3", "is not a number"),
        ("2", "2.5", "is not a whole number"),
        ("2", "0.125", "is not a whole number"),
        ("2", "-1", "is not a whole number from 0"),
        ("2", "4294967296", "is not a whole number from 0 to 4,294,967,295"),
        ("2.0", "5.000", "may be 5 or 5000"),
    ] {
        let mut trace = read(table(&[good, bad, good]), &FLAGS, CLIENTS).unwrap();
        assert_eq!(costs(&mut trace), [2, 2], "{bad}");

        let notes = trace.summary.notes().join("\n");
        assert!(
            notes.contains(&format!("line 3: the cost \"{bad}\" {reason}")),
            "{notes}"
        );
    }
}

#[test]
fn a_field_without_costs_is_refused() {
    for (field, reason) in [
        ("client", "line 2: the cost \"ann\" is not a number"),
        ("weight", "--trace-cost Pages"),
    ] {
        let error = read(table(&["1", "2"]), &["--trace-cost", field], CLIENTS).unwrap_err();
        assert!(error.to_string().contains(reason), "{error}");
    }
}
