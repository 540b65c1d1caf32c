//! The report that each load test prints by default.

use bench::Report;
use testkit::{Trials, tests};

use crate::PATTERNS;

pub(crate) fn trials() -> Trials {
    tests![
        both_phases_of_the_url_shortener_share_one_screen,
        the_environment_chooses_color_and_unicode,
    ]
    .into()
}

pub(crate) fn print(flags: &str, variables: &[(&str, &str)]) -> String {
    let mut command = PATTERNS.command(&format!("{flags} --quiet"));
    command.env_remove("NO_COLOR").env_remove("CLICOLOR_FORCE");
    command.env("COLUMNS", "80").env("LC_ALL", "C.UTF-8");

    let output = command.envs(variables.iter().copied()).output().unwrap();
    assert!(output.status.success(), "{flags}: {output:?}");
    String::from_utf8(output.stdout).unwrap()
}

fn both_phases_of_the_url_shortener_share_one_screen() {
    let text = print("url-shortener bench --requests 100", &[]);
    assert_fits_one_screen(&text);
    assert!(
        text.contains("\n  created ") && text.contains("\n  redirected "),
        "{text}"
    );
}

pub(crate) fn assert_fits_one_screen(text: &str) {
    assert!(text.starts_with("OK  ") && text.lines().count() <= 24, "{text}");
    assert!(text.lines().all(|line| line.chars().count() <= 80), "{text}");
    for name in ["throughput", "p99 latency", "checks", "latency of", "More:"] {
        assert!(text.contains(&format!("\n  {name} ")), "{name}: {text}");
    }
    assert!(text.contains('█') && !text.contains('\x1b'), "{text}");
    assert!(
        !(text.contains(" in memory:") && text.contains("writes survive")),
        "{text}"
    );
}

pub(crate) fn assert_ids_are_published(report: &Report) {
    let rows = include_str!("../../../../docs/report-ids.csv").lines();
    let published: Vec<(&str, &str)> = rows
        .filter_map(|row| {
            let (commands, rest) = row.split_once(',')?;
            let (id, name) = rest.split_once(',')?;
            let applies = commands
                .split(' ')
                .any(|command| command == "all" || command == report.benchmark);
            applies.then(|| (id, name.trim_matches('"')))
        })
        .collect();

    let invariants = report.invariants.iter().map(|it| (&it.id, &it.name));
    let facts = report.facts.iter().map(|it| (&it.id, &it.name));
    let ceilings = report.ceilings.iter().map(|it| (&it.id, &it.name));
    for (id, name) in invariants.chain(facts).chain(ceilings) {
        let row = published.iter().find(|(_, pattern)| matches(pattern, name));
        assert!(row.is_some(), "add {name:?} to docs/report-ids.csv");
        assert_eq!(id.as_deref(), row.map(|(id, _)| *id), "{name}");
    }
}

/// Whether `name` has the form of `pattern`, in which `*` stands for any text.
fn matches(pattern: &str, name: &str) -> bool {
    let Some((prefix, pattern)) = pattern.split_once('*') else {
        return pattern == name;
    };
    name.strip_prefix(prefix).is_some_and(|rest| {
        let mut tails = (0..=rest.len()).filter_map(|skipped| rest.get(skipped..));
        tails.any(|tail| matches(pattern, tail))
    })
}

fn the_environment_chooses_color_and_unicode() {
    let command = "rate-limiter --requests 2k --keys 100";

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
