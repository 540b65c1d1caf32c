//! The page is well-formed, needs no other files, and describes the run correctly.

use bench::{Invariant, Report, html::render};

use crate::samples::{closed, empty, extended, full, huge, no_numbers, zero_latencies};

fn all() -> [(&'static str, Report); 6] {
    [
        ("full", full()),
        ("closed", closed()),
        ("empty", empty()),
        ("huge", huge()),
        ("zero", zero_latencies()),
        ("no numbers", no_numbers()),
    ]
}

#[test]
fn every_page_is_well_formed() {
    for (name, report) in all() {
        if let Err(error) = check_tags(&render(&report)) {
            panic!("{name}: {error}");
        }
    }
}

#[test]
fn every_page_is_small_and_shows_numbers_only() {
    for (name, report) in all() {
        let page = render(&report);
        assert!(page.len() < 300_000, "{name}: {} bytes", page.len());
        let word = page
            .split(|c: char| !c.is_alphanumeric())
            .find(|word| matches!(*word, "NaN" | "inf" | "infinity"));
        assert_eq!(word, None, "{name}");
    }
}

#[test]
fn a_page_loads_nothing() {
    for (name, mut report) in all() {
        report.config.clear();
        let page = render(&report).to_lowercase();

        for outside in [
            "http:", "https:", "src=", "@import", "url(", "//cdn", "<iframe", "<object", "<base",
        ] {
            assert!(!page.contains(outside), "{name}: {outside}");
        }

        assert_eq!(
            page.matches("href=").count(),
            page.matches("href=\"data:,\"").count(),
            "{name}"
        );

        assert!(
            page.contains("content-security-policy\" content=\"default-src 'none';"),
            "{name}"
        );
    }
}

#[test]
fn every_point_lies_in_its_plot() {
    for (name, report) in all() {
        let page = render(&report);
        for plot in page.split("<svg class=\"lines\"").skip(1) {
            let plot = &plot[..plot.find("</svg>").unwrap()];
            let height: f64 = attribute(plot, "height").parse().unwrap();

            for data in plot.split(" d=\"").skip(1) {
                let data = &data[..data.find('"').unwrap()];
                let across: Vec<f64> = coordinates(data)
                    .iter()
                    .filter(|(way, _)| *way == 'x')
                    .map(|(_, x)| *x)
                    .collect();

                assert!(data.ends_with('z') || across.is_sorted(), "{name}: {data}");
                for (command, x_or_y) in coordinates(data) {
                    let most = if command == 'y' { height } else { 1_000.0 };
                    assert!((0.0..=most).contains(&x_or_y), "{name}: {command} {x_or_y}");
                }
            }
        }

        for x in page
            .split("x=\"")
            .skip(1)
            .filter_map(|rest| rest.split_once("%\"")?.0.parse::<f64>().ok())
        {
            assert!((0.0..=100.0).contains(&x), "{name}: {x} %");
        }
    }
}

#[test]
fn text_of_a_report_stays_text() {
    let hostile = "</script><script>alert(1)</script><img src=x onerror='alert(1)'>\"&amp;--></style>";
    let mut report = full();
    for text in [
        &mut report.benchmark,
        &mut report.version,
        &mut report.machine.os,
        &mut report.classes[0].label,
        &mut report.ceilings[0].label,
        &mut report.facts[0].label,
        &mut report.invariants[0].label,
        &mut report.thresholds[0].text,
        &mut report.verdict.text,
    ] {
        *text = hostile.to_owned();
    }

    report.classes[2].messages[0] = hostile.to_owned();
    report.facts[0].value = hostile.to_owned();
    report.invariants[0].detail = hostile.to_owned();
    report.machine.cpu = Some(hostile.to_owned());
    report.summary.input_digest = Some(hostile.to_owned());
    report.config.insert(hostile.to_owned(), hostile.to_owned());

    let page = render(&report);
    check_tags(&page).unwrap();
    assert_eq!(page.matches("<script>").count(), 1);
    assert_eq!(page.matches("<img").count(), 0);
    assert!(page.matches("&lt;script&gt;alert(1)").count() >= 14);
}

#[test]
fn the_subject_the_highlights_and_the_example_of_a_stored_report_stay_text() {
    let markup = "<img src=x onerror='alert(1)'>\"";
    let mut json = serde_json::to_value(extended()).unwrap();
    json["subject"]["servers"] = [""].as_slice().into();
    json["subject"]["conditions"] = [""].as_slice().into();

    for pointer in [
        "/subject/algorithms/0",
        "/subject/backend",
        "/subject/servers/0",
        "/subject/conditions/0",
        "/highlights/0/name",
        "/highlights/0/value",
        "/highlights/0/note",
        "/highlights/1/text",
        "/example/title",
        "/example/introduction",
        "/example/events/1/text",
    ] {
        let mut json = json.clone();
        *json.pointer_mut(pointer).unwrap() = markup.into();

        let page = render(&serde_json::from_value(json).unwrap());
        check_tags(&page).unwrap();
        assert!(page.contains("&lt;img") && !page.contains("<img"), "{pointer}");
    }
}

#[test]
fn measurements_are_listed_unless_highlights_present_the_results() {
    let mut report = extended();
    assert!(!render(&report).contains("Measurements"));

    report.highlights.clear();
    assert!(render(&report).contains("<dt>admitted</dt><dd>25.0 %</dd>"));
}

#[test]
fn each_event_of_an_example_has_a_bar_from_the_one_before() {
    let mut report = extended();
    let page = render(&report);
    for bar in ["M0.00 0H25.00V8", "M25.00 0H100.00V8"] {
        assert!(page.contains(bar), "{bar}");
    }

    report.example.as_mut().unwrap().events.truncate(1);
    assert!(!render(&report).contains("NaN"));
    assert!(!render(&full()).contains("One decision"));
}

#[test]
fn an_open_loop_shows_response_and_service_time_and_the_stall() {
    let page = text_of(&full());
    for said in [
        "threshold crossed: p99<5ms does not hold",
        "completed 8,500 operations in 10.0 s, offered at 1.00 k a second in an open loop to 4 workers: 850 operations a second",
        "response time counts from when an operation was due, service time from its start",
        "Only 80.10 % of the planned operations started within 10 ms",
        "400 dropped, 600 never started",
        "nothing ended for at least 1.00 s",
        "for at least 1.00 s from 5.00 s",
        "no answer within 1 s",
        "held no key exceeds its quota 64 keys",
        "response, all",
        "service, all",
        "0.24 of it",
        "900 ms",
        "5.50 %",
        "client used 12.50 % of 2 CPUs",
        "Reading the clock takes 12.0 ns",
    ] {
        assert!(
            page.to_lowercase().contains(&said.to_lowercase()),
            "{said:?} is not in {page}"
        );
    }
}

#[test]
fn a_closed_loop_says_that_it_knows_service_time_only() {
    let page = text_of(&closed());
    // Once each with the key figures, the plot and the table.
    assert_eq!(
        page.to_lowercase()
            .matches("closed loop: service time only")
            .count(),
        3,
        "{page}"
    );

    assert!(page.contains("with 4 workers in a closed loop"), "{page}");
    let figures = &page[..page.find("Words used here").unwrap()];
    assert!(!figures.to_lowercase().contains("response"), "{figures}");
}

#[test]
fn a_debug_build_is_named() {
    for profile in ["debug", "release"] {
        let mut origin = bench::Origin::this();
        origin.profile = profile.to_owned();
        let mut report = full();
        report.origin = Some(origin);

        assert_eq!(
            text_of(&report).contains("This is a debug build"),
            profile == "debug"
        );
    }
}

#[test]
fn a_broken_invariant_comes_before_any_figure() {
    let mut report = full();
    report
        .invariants
        .push(Invariant::new("sums agree", false, "3 and 4".to_owned()).into());

    let page = text_of(&report);
    let warning = page.find("Check failed").unwrap();
    let figure = page.find("Throughput").unwrap();
    assert!(warning < figure);
    assert!(page.contains("1 of 2"));
    assert!(page.contains("broken sums agree 3 and 4"), "{page}");
}

#[test]
fn a_run_that_did_nothing_says_so() {
    let page = text_of(&empty());
    for said in [
        "no operation completed",
        "The run was interrupted",
        "No operation was timed",
        "too short for a timeline",
    ] {
        assert!(page.contains(said), "{said:?} is not in {page}");
    }
}

#[test]
fn only_a_part_being_timed_is_said() {
    let mut report = closed();
    report.summary.operations = 576_000;
    assert!(text_of(&report).contains("9,000 of 576,000 operations were timed"));
}

/// The visible text of the body, without tags and with single spaces.
fn text_of(report: &Report) -> String {
    let page = render(report);
    let body = &page[page.find("<main>").unwrap()..page.find("<script>").unwrap()];

    let mut text = String::new();
    for piece in body.split('<').skip(1) {
        let (tag, behind) = piece.split_once('>').unwrap();
        let within_line = ["strong", "/strong", "span", "/span"]
            .iter()
            .any(|name| tag.split(' ').next() == Some(name));
        text.push_str(if within_line { "" } else { " " });
        text.push_str(behind);
    }

    let text = text
        .replace('\u{a0}', " ")
        .replace("&lt;", "<")
        .replace("&gt;", ">")
        .replace("&#8217;", "'");
    text.split_whitespace().collect::<Vec<_>>().join(" ")
}

/// Checks that tags are closed in order, that attributes are quoted and unique, and that text contains no
/// bare `<`, `>` or `&`.
fn check_tags(page: &str) -> Result<(), String> {
    let mut open: Vec<&str> = Vec::new();
    let mut rest = page.strip_prefix("<!DOCTYPE html>").ok_or("no doctype")?;
    while let Some(start) = rest.find('<') {
        check_text(&rest[..start])?;
        let end =
            tag_end(&rest[start..]).ok_or_else(|| format!("unclosed tag: {:.80}", &rest[start..]))? + start;
        let tag = &rest[start + 1..end];
        rest = &rest[end + 1..];

        if let Some(name) = tag.strip_prefix('/') {
            let opened = open.pop();
            if opened != Some(name) {
                return Err(format!("</{name}> closes {opened:?}"));
            }
            continue;
        }

        let name = tag.split([' ', '/']).next().unwrap_or_default();
        check_attributes(tag[name.len()..].trim_end_matches('/'))?;

        if matches!(name, "style" | "script") {
            let (_, behind) = rest
                .split_once(&format!("</{name}>"))
                .ok_or("unclosed raw text")?;
            rest = behind;
        } else if !tag.ends_with('/') && !matches!(name, "meta" | "link") {
            open.push(name);
        }
    }

    if open.is_empty() {
        Ok(())
    } else {
        Err(format!("never closed: {open:?}"))
    }
}

fn tag_end(text: &str) -> Option<usize> {
    let mut quoted = false;
    text.char_indices().find_map(|(at, c)| {
        quoted ^= c == '"';
        (c == '>' && !quoted).then_some(at)
    })
}

fn check_text(text: &str) -> Result<(), String> {
    let known = ["&amp;", "&lt;", "&gt;", "&quot;", "&#"];
    let bare = text
        .match_indices('&')
        .find(|(at, _)| !known.iter().any(|entity| text[*at..].starts_with(entity)));

    if text.contains('>') || bare.is_some() {
        Err(format!("bare character in {text:?}"))
    } else {
        Ok(())
    }
}

fn check_attributes(text: &str) -> Result<(), String> {
    let mut names = Vec::new();
    let mut rest = text.trim_start();
    while !rest.is_empty() {
        let (name, behind) = rest
            .split_once("=\"")
            .ok_or_else(|| format!("unquoted: {rest:?}"))?;
        let (value, behind) = behind
            .split_once('"')
            .ok_or_else(|| format!("unended: {rest:?}"))?;

        check_text(value)?;

        if value.contains('<')
            || names.contains(&name)
            || !name.chars().all(|c| c.is_ascii_alphanumeric() || c == '-')
        {
            return Err(format!("attribute {name:?} in {text:?}"));
        }

        names.push(name);
        rest = behind.trim_start();
    }

    Ok(())
}

fn attribute<'a>(tag: &'a str, name: &str) -> &'a str {
    let (_, behind) = tag.split_once(&format!(" {name}=\"")).unwrap();
    behind.split_once('"').unwrap().0
}

/// The numbers of a path, each with its axis: `x` or `y`.
fn coordinates(path: &str) -> Vec<(char, f64)> {
    let mut found = Vec::new();
    let starts = path
        .char_indices()
        .filter(|(_, c)| c.is_ascii_alphabetic())
        .map(|(at, _)| at);

    let starts: Vec<usize> = starts.chain([path.len()]).collect();
    for command in starts.array_windows().map(|&[start, end]| &path[start..end]) {
        let directions = match &command[..1] {
            "H" => "x",
            "V" => "y",
            _ => "xy",
        };

        let numbers = command[1..]
            .split_whitespace()
            .map(|number| number.parse::<f64>().unwrap());
        found.extend(directions.chars().zip(numbers));
    }

    found
}
