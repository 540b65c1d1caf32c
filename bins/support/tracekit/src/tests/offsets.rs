//! A time keeps its offset, also where a space has put that into the next column.

use super::{CLIENTS, check};

#[test]
fn what_a_space_has_cut_off_a_time_belongs_to_it() {
    for (first, second, columns) in [
        (
            "[14/Mar/2026:12:00:00 +0200]",
            "[14/Mar/2026:11:00:01 +0100]",
            "2",
        ),
        (
            "[14/Mar/2026:12:00:00 +0200]",
            "[14/Mar/2026:11:00:01 +0100]",
            "2,3",
        ),
        ("2026-03-14T06:30:00 -03:30", "2026-03-14T23:00:01 +13:00", "2"),
        ("2026-03-14 12:00:00 +02", "2026-03-14 11:00:01 +01", "2,3"),
        ("3/14/26 1:00:00 PM +0300", "3/14/26 11:00:01 AM +0100", "2,3"),
    ] {
        let file = format!("a {first} 512\nb {second} 512");
        check(
            file,
            &["--trace-key=1", "--trace-time", columns],
            CLIENTS,
            "a@0 b@1",
        );
    }

    let with_header = "ip date time zone\na 2026-03-14 12:00:00 +0200\nb 2026-03-14 11:00:01 +0100";
    check(with_header, &[], CLIENTS, "a@0 b@1");
}

#[test]
fn another_column_after_a_time_is_no_offset() {
    for row in [
        "2026-03-14T10:00:00 -1",
        "2026-03-14T10:00:00 -1234",
        "2026-03-14T10:00:00 0200",
        "2026-03-14T10:00:00 -",
        "2026-03-14T10:00:00Z +0200",
        "2026-03-14T11:00:00+01:00 +0200",
        "1773482400 +0200",
    ] {
        check(
            format!("a {row}"),
            &["--trace-key=1", "--trace-time=2"],
            CLIENTS,
            "a@0",
        );
    }
    check("user,time,home\na,2026-03-14 10:00:00,+0200", &[], CLIENTS, "a@0");
}

#[test]
fn a_pattern_reads_an_offset_or_the_name_of_a_zone() {
    for (time, pattern) in [("+0100", "%z"), ("Europe/Rome", "%Q")] {
        let format = format!("--trace-time-format=%F %Hh%M {pattern}");
        check(
            format!("ip,time\na,2026-03-14 11h00 {time}"),
            &[&format],
            CLIENTS,
            "a@0",
        );
    }
}
