//! The tables that commands print by default, and the page of a saved report.

use std::fs;

use testkit::{Scratch, Trials, tests};

use crate::PATTERNS;

pub(crate) fn trials() -> Trials {
    tests![
        tables_fit_one_screen_and_leave_the_rest_to_details,
        a_table_that_is_too_wide_continues_below_with_its_row_names,
        a_rendered_report_leads_with_the_result_of_its_pattern,
        a_rendered_report_is_the_page_of_its_run,
    ]
    .into()
}

fn print(flags: &str, columns: &str, directory: &Scratch) -> String {
    let mut command = PATTERNS.command(flags);
    command.env("COLUMNS", columns).current_dir(directory.path());

    let output = command.output().unwrap();
    assert!(output.status.success(), "{flags}: {output:?}");
    String::from_utf8(output.stdout).unwrap()
}

fn width(text: &str) -> usize {
    text.lines().map(|line| line.chars().count()).max().unwrap()
}

fn tables_fit_one_screen_and_leave_the_rest_to_details() {
    let scratch = Scratch::new().unwrap();
    print("rate-limiter --example-trace log", "80", &scratch);

    for (flags, result, detail) in [
        (
            "compare rate-limiter --only gcra,sliding-window-counter --requests 100 --rounds 1",
            "decisions/s",
            "Which to choose",
        ),
        (
            "compare rate-limiter --trace log --quota 5/h",
            "203.0.113.7 ",
            " gcra ",
        ),
        (
            "rate-limiter --algorithm gcra,sliding-window-counter --requests 100 --keys 10",
            "worst burst",
            "deny p99",
        ),
    ] {
        let text = print(flags, "80", &scratch);
        assert!(width(&text) <= 80 && text.lines().count() < 24, "{text}");
        assert!(text.contains(result) && !text.contains(detail), "{text}");

        let text = print(&format!("{flags} --details"), "80", &scratch);
        assert!(text.contains(result) && text.contains(detail), "{text}");
    }
}

fn a_table_that_is_too_wide_continues_below_with_its_row_names() {
    let scratch = Scratch::new().unwrap();
    print("rate-limiter --example-trace log", "80", &scratch);

    let flags = "rate-limiter --trace log --details";
    let [wide, narrow] = ["200", "60"].map(|columns| print(flags, columns, &scratch));
    assert!(width(&narrow) <= 60, "{narrow}");

    let [wide, narrow] = [&wide, &narrow].map(|text| {
        let rows = text.lines().filter_map(|line| line.strip_prefix("203.0.113.7 "));
        Vec::from_iter(rows.map(|row| Vec::from_iter(row.split_whitespace())))
    });
    assert_eq!((wide.len(), narrow.len()), (1, 2));
    assert_eq!(wide.concat(), narrow.concat());
}

fn a_rendered_report_leads_with_the_result_of_its_pattern() {
    let scratch = Scratch::new().unwrap();
    print(
        "rate-limiter --requests 100 --keys 1 --quota 25/h --json a.json",
        "80",
        &scratch,
    );
    print("bench render a.json a.html", "80", &scratch);

    let page = fs::read_to_string(scratch.path().join("a.html")).unwrap();
    let (_, figures) = page.split_once("Key figures").unwrap();
    let (leading, _) = figures.split_once("Throughput").unwrap();
    assert!(
        leading.contains("Allowed") && leading.contains("25.0"),
        "{leading}"
    );
}

fn a_rendered_report_is_the_page_of_its_run() {
    let scratch = Scratch::new().unwrap();

    // Each text is one that only the binary can supply.
    for (flags, text) in [
        (
            "rate-limiter --algorithm gcra --keys 10",
            "<h1>rate-limiter: gcra in memory ",
        ),
        ("cache --rows 100 --no-cache", "in memory, with --no-cache "),
        (
            "cache-filter --items 100 --filter none",
            "<h1>cache-filter: no filter, ",
        ),
        ("saga --cancelled 50%", "<h2>One saga</h2>"),
        ("cqrs --accounts 10", "<h1>cqrs in memory "),
        ("jobs --tenants 3", "wait, other tenants"),
        ("circuit-breaker", "of those that would have succeeded"),
        ("pubsub --rate 100k", "expected deliveries"),
        (
            "url-shortener bench --work create",
            "<h1>url-shortener in memory ",
        ),
    ] {
        let files = "--json run.json --report run.html";
        print(&format!("{flags} --requests 300 --quiet {files}"), "80", &scratch);
        print("bench render run.json rendered.html", "80", &scratch);

        let [page, rendered] =
            ["run.html", "rendered.html"].map(|name| fs::read_to_string(scratch.path().join(name)).unwrap());
        assert!(page.contains(text), "{flags}: {text}");

        let difference = page.lines().zip(rendered.lines()).find(|(a, b)| a != b);
        assert!(page == rendered, "{flags}: {difference:?}");
    }
}
