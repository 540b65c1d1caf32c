//! The files that the command has written in earlier releases. The package `stored_data` has them.

use std::{collections::BTreeSet, fs, path::Path};

use stored_data::{Release, reports};
use testkit::{Scratch, Trials, tests};

const PATTERNS: &str = env!("CARGO_BIN_EXE_patterns");

pub(crate) fn trials() -> Trials {
    tests![
        reports_have_the_members_and_columns_of_every_release,
        the_reports_of_every_release_are_rendered_and_compared,
        load_tests_continue_in_the_directories_of_every_release,
    ]
    .into()
}

/// Returns the releases whose archives have `file`.
fn releases_with(file: &str, scratch: &Scratch) -> Vec<Release> {
    let mut releases = Release::unpack_all(&stored_data::archives(), scratch.path()).unwrap();
    releases.retain(|release| release.directory.join(file).exists());
    assert!(!releases.is_empty(), "no archive has {file}");
    releases
}

#[track_caller]
fn run(release: &Release, arguments: &str) -> String {
    match reports::run(Path::new(PATTERNS), &release.directory, arguments) {
        Ok(output) => output,
        Err(error) => panic!("on the data of {}: {error}", release.commit),
    }
}

fn reports_have_the_members_and_columns_of_every_release() {
    let scratch = Scratch::new().unwrap();
    let new = scratch.path().join("new");
    reports::write(Path::new(PATTERNS), &new).unwrap();

    for release in releases_with("reports", &scratch) {
        let losses = reports::find_losses(&release.directory.join("reports"), &new).unwrap();
        assert!(losses.is_empty(), "since {}: {losses:#?}", release.commit);
    }
}

fn the_reports_of_every_release_are_rendered_and_compared() {
    let scratch = Scratch::new().unwrap();
    let releases = releases_with("reports/rate-limiter.json", &scratch);

    let flags = "--requests 20k --keys 100 --quiet --json ../new.json --hgrm ../new.hgrm";
    run(&releases[0], &format!("rate-limiter {flags}"));
    let new_histogram = line_shapes(&scratch.path().join("new.hgrm"));

    for release in &releases {
        run(release, "bench render reports/rate-limiter.json report.html");
        run(
            release,
            "bench compare reports/rate-limiter.json ../new.json --noise 1000",
        );

        let histogram = line_shapes(&release.directory.join("reports/rate-limiter.hgrm"));
        assert_eq!(new_histogram, histogram, "{}", release.commit);
    }
}

/// Returns the different lines of a file as words, with `N` in place of each number.
fn line_shapes(file: &Path) -> BTreeSet<Vec<String>> {
    let shape = |word: &str| match word.trim_end_matches([',', ']']).parse::<f64>() {
        Ok(_) => "N".to_owned(),
        Err(_) => word.to_owned(),
    };

    let text = fs::read_to_string(file).unwrap();
    let lines = text
        .lines()
        .map(|line| line.split_whitespace().map(shape).collect());
    lines.collect()
}

fn load_tests_continue_in_the_directories_of_every_release() {
    let scratch = Scratch::new().unwrap();
    for release in releases_with("cache-filter", &scratch) {
        run(
            &release,
            "cache-filter --requests 1k --items 1k --quiet --folder cache-filter",
        );
        if !release.has_format_of("fb60be5") {
            continue;
        }

        let list = run(&release, "saga list --parked --folder shop");
        let is_parked = |line: &str| line.split_whitespace().nth(1) == Some("parked");
        assert!(list.lines().any(is_parked), "{}: {list}", release.commit);

        run(
            &release,
            "saga --requests 30 --quiet --customers 10 --items 3 --folder shop",
        );
        run(&release, "cqrs --requests 30 --quiet --folder shop");
    }
}
