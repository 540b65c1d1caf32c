//! Times that only put the requests in order.

use super::{LOG, check, read, requests};
use crate::{KeyKind, Needs, Times};

const SORTED: Needs = Needs {
    keys: KeyKind::Objects,
    times: Times::OnlyToSort,
};

/// Returns the requests of `file`, and its notes.
fn replay(file: &str, flags: &[&str]) -> (String, String) {
    let mut trace = read(file, flags, SORTED).unwrap();
    (requests(&mut trace), trace.summary.notes().join("\n"))
}

#[test]
fn requests_with_dates_are_sorted() {
    check("time,key\n1773482402,a\n1773482401,b\n", &[], SORTED, "b@1 a@2");
    check(LOG, &[], SORTED, "/a?x=1@0 /c@1");
}

#[test]
fn a_file_without_times_needs_no_note() {
    assert_eq!(replay("a\nb\na\n", &[]), ("a b a".to_owned(), String::new()));
}

#[test]
fn times_in_doubt_leave_the_order_of_the_file() {
    for (file, remedy) in [
        ("time,key\nnoon,a\nmorning,b\n", "--trace-time"),
        (
            "time,key\n04/03/2026 10:00:02,a\n04/03/2026 10:00:01,b\n",
            "day-first",
        ),
        ("time,key\n0.250,a\n0.003,b\n", "has no dates"),
        (
            "time,time,key\n1773482402,1,a\n1773482401,2,b\n",
            "unclear which field",
        ),
    ] {
        let (requests, notes) = replay(file, &[]);
        assert_eq!(requests, "a b", "{file}");

        let note = notes
            .lines()
            .find(|note| note.contains("in the order of the file"));
        assert!(note.is_some_and(|note| note.contains(remedy)), "{notes}");
    }
}

#[test]
fn a_request_with_an_unreadable_time_stays_behind_the_line_before_it() {
    let file = "time,key\n1773482403,a\nsoon,b\n1773482401,c\n1773482402,d\n";
    let (requests, notes) = replay(file, &[]);

    assert_eq!(requests, "c@1 d@2 a@3 b@3");
    assert!(notes.contains("1 request without a readable time"), "{notes}");
}

#[test]
fn a_flag_for_the_times_is_obeyed_or_refused() {
    let flags = ["--trace-time", "time"];
    assert_eq!(replay("time,key\n0.250,a\n0.003,b\n", &flags).0, "b a");

    for flags in [flags, ["--trace-day", "2026-03-14"]] {
        assert!(read("time,key\nnoon,a\nmorning,b\n", &flags, SORTED).is_err());
    }
}
