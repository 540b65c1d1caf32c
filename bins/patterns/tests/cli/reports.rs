//! The report that each load test prints by default.

use std::fs;

use bench::{ExtendedReport, Label};
use testkit::{Scratch, Trials, tests};

use crate::PATTERNS;

pub(crate) fn trials() -> Trials {
    tests![
        every_default_report_fits_one_screen_and_names_the_result_of_its_pattern,
        the_environment_chooses_color_and_unicode,
    ]
    .into()
}

/// A short run of each command, and a result that its report has to lead with.
const COMMANDS: [(&str, &str); 13] = [
    ("rate-limiter --requests 2k --keys 100", "denied"),
    ("leaky-bucket --requests 200 --rate 10k", "peak out"),
    ("circuit-breaker --requests 5k", "bad calls prevented"),
    ("cache --requests 2k --rows 1k", "hit rate"),
    ("cache-filter --requests 2k --items 1k", "false positives"),
    ("pubsub --requests 1k", "lost"),
    ("hinted-handoff --requests 500 --outages 1 --outage 10ms", "hints"),
    ("saga --requests 300", "compensated"),
    ("cqrs --requests 500 --accounts 100", "read lag"),
    ("url-shortener bench --requests 500", "redirected"),
    ("notification bench --requests 300 --people 100", "dead letters"),
    ("realtime-dashboard --requests 2k --participants 1k", "1st place"),
    ("stock-exchange --requests 500 --traders 10", "trades"),
];

fn print(flags: &str, variables: &[(&str, &str)]) -> String {
    let mut command = PATTERNS.command(&format!("{flags} --quiet"));
    command.env_remove("NO_COLOR").env_remove("CLICOLOR_FORCE");
    command.env("COLUMNS", "80").env("LC_ALL", "C.UTF-8");

    let output = command.envs(variables.iter().copied()).output().unwrap();
    assert!(output.status.success(), "{flags}: {output:?}");
    String::from_utf8(output.stdout).unwrap()
}

fn every_default_report_fits_one_screen_and_names_the_result_of_its_pattern() {
    let scratch = Scratch::new().unwrap();
    let path = scratch.path().join("report.json");
    let json = format!("--json '{}'", path.display());

    for (command, result) in COMMANDS {
        // The URL shortener prints two reports, and writes a file only if you choose one of them.
        let has_phases = command.starts_with("url-shortener");
        let text = print(&format!("{command} {}", if has_phases { "" } else { &json }), &[]);

        assert!(text.starts_with("OK  ") && text.lines().count() <= 24, "{text}");
        assert!(text.lines().all(|line| line.chars().count() <= 80), "{text}");
        for name in [
            "throughput",
            "p99 latency",
            result,
            "checks",
            "latency of",
            "More:",
        ] {
            assert!(text.contains(&format!("\n  {name} ")), "{name}: {text}");
        }
        assert!(text.contains('█') && !text.contains('\x1b'), "{text}");
        assert!(
            !(text.contains(" in memory:") && text.contains("writes survive")),
            "{text}"
        );

        if has_phases {
            print(&format!("{command} --work create {json}"), &[]);
        }
        assert_ids_are_published(&serde_json::from_slice(&fs::read(&path).unwrap()).unwrap());
    }
}

fn assert_ids_are_published(report: &ExtendedReport) {
    let rows = include_str!("../../../../docs/report-ids.csv").lines();
    let published: Vec<Label> = rows
        .filter_map(|row| {
            let (commands, rest) = row.split_once(',')?;
            let (id, name) = rest.split_once(',')?;
            let applies = commands
                .split(' ')
                .any(|command| command == "all" || command == report.benchmark);
            applies.then(|| Label::new(id, name.trim_matches('"')))
        })
        .collect();

    let invariants = report.invariants.iter().map(|invariant| &invariant.name);
    let facts = report.facts.iter().map(|fact| &fact.name);
    let ceilings = report.ceilings.iter().map(|ceiling| &ceiling.name);
    for name in invariants.chain(facts).chain(ceilings) {
        let label = published.iter().find(|label| label.matches(name));
        assert!(label.is_some(), "add {name:?} to docs/report-ids.csv");
        assert_eq!(report.id(name), label.map(Label::id), "{name}");
    }
}

fn the_environment_chooses_color_and_unicode() {
    let command = COMMANDS[0].0;

    let colored = print(command, &[("CLICOLOR_FORCE", "1")]);
    assert!(colored.starts_with("\x1b[1;32mOK"), "{colored}");

    let plain = print(
        command,
        &[("CLICOLOR_FORCE", "1"), ("NO_COLOR", "1"), ("LC_ALL", "C")],
    );
    assert!(
        plain.is_ascii() && !plain.contains('\x1b') && plain.contains("###"),
        "{plain}"
    );

    let details = print(&format!("{command} --details"), &[("COLUMNS", "60")]);
    assert!(
        details.contains("p99.999") && details.ends_with("verdict: ok\n"),
        "{details}"
    );
    assert!(
        details.lines().all(|line| line.chars().count() <= 60),
        "{details}"
    );
}
