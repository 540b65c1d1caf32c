//! The files that the command has written in earlier releases. The package `stored_data` has them.

use std::{
    collections::BTreeSet,
    fs, io,
    path::Path,
    time::{Duration, SystemTime},
};

use serde_json::{Value, json};
use stored_data::{Gateway, Release, copy_directory, reports};
use testkit::{HttpClient, Scratch, Server, Trials, eventually, poll, tests};

const PATTERNS: &str = env!("CARGO_BIN_EXE_patterns");

/// How long a test waits for what has to happen.
const DEADLINE: Duration = Duration::from_mins(1);
/// How long a test watches for what must not happen.
const QUIET_PERIOD: Duration = Duration::from_millis(500);

pub(crate) fn trials() -> Trials {
    tests![
        reports_have_the_members_and_columns_of_every_release,
        the_reports_of_every_release_are_rendered_and_compared,
        load_tests_continue_in_the_directories_of_every_release,
        lists_of_jobs_have_the_members_and_values_of_every_release,
        the_notification_service_knows_which_channels_had_a_server,
        the_notification_service_sends_only_the_rest_of_a_quota,
        an_unsubscribe_link_opts_out_the_address_to_which_it_was_sent,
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

fn lists_of_jobs_have_the_members_and_values_of_every_release() {
    let parse = |lines: &str| -> Vec<Value> {
        let objects = lines.lines().map(serde_json::from_str);
        objects.collect::<Result<_, _>>().unwrap()
    };

    let scratch = Scratch::new().unwrap();
    for release in releases_with("job-lists", &scratch) {
        for (file, arguments) in reports::JOB_LISTS {
            let old = parse(&fs::read_to_string(release.directory.join(file)).unwrap());
            let new = parse(&run(&release, arguments));
            assert!(!old.is_empty(), "{file} of {}", release.commit);
            assert_eq!(new.len(), old.len(), "{file} of {}", release.commit);

            for (new, old) in new.iter().zip(&old) {
                for (member, value) in old.as_object().unwrap() {
                    assert_eq!(new.get(member), Some(value), "{member} of {old}");
                }
            }
        }
    }
}

/// Returns the releases whose archives have the directory of the notification service. `notification_service.rs` of
/// `stored_data` says what it holds.
fn releases_with_notifications(scratch: &Scratch) -> Vec<Release> {
    let mut releases = Release::unpack_all(&stored_data::archives(), scratch.path()).unwrap();
    releases.retain(|release| release.has_format_of("de6869ea"));
    releases
}

fn the_notification_service_knows_which_channels_had_a_server() {
    let scratch = Scratch::new().unwrap();
    for release in releases_with_notifications(&scratch) {
        let refusal = serve_notifications(&release, &[]).unwrap_err().to_string();
        assert!(refusal.contains("--sms none"), "{}: {refusal}", release.commit);
    }
}

fn the_notification_service_sends_only_the_rest_of_a_quota() {
    const LEFT: u64 = 3;

    let scratch = Scratch::new().unwrap();
    for release in releases_with_notifications(&scratch) {
        for (limit, refilled) in [
            ("sms 1/365day burst 100", years_since_written(&release)),
            ("sms 10/365day sliding-window-log", 0),
        ] {
            let gateway = Gateway::start().unwrap();
            let mut service =
                serve_notifications(&release, &["--sms", &gateway.url(), "--limit", limit]).unwrap();

            let phones: Vec<_> = (0..100).map(|index| format!("+120255501{index:02}")).collect();
            let body = json!({ "to": phones, "text": "Hi", "channels": ["sms"] });
            request(&service, "POST /notifications", &body);
            eventually(DEADLINE, "the messages arrive", || gateway.count() >= LEFT);

            let is_exceeded = || (gateway.count() > LEFT + refilled).then_some(()).ok_or(());
            assert!(
                poll(QUIET_PERIOD, is_exceeded).is_err(),
                "{}: {limit}",
                release.commit
            );
            service.terminate().unwrap();
        }
    }
}

fn an_unsubscribe_link_opts_out_the_address_to_which_it_was_sent() {
    let scratch = Scratch::new().unwrap();
    for release in releases_with_notifications(&scratch) {
        let service = serve_notifications(&release, &["--sms", "none"]).unwrap();
        request(
            &service,
            "PUT /people/bob",
            &json!({ "email": "old@example.com" }),
        );
        let opt_outs = |name: &str| {
            let person = request(&service, &format!("GET /people/{name}"), &json!({}));
            person["opt_outs"]["email"].clone()
        };
        assert_eq!(["ada", "bob"].map(opt_outs), [json!([]), json!([])]);

        let link = fs::read_to_string(release.directory.join("unsubscribe-link")).unwrap();
        request(&service, &format!("POST {link}"), &json!({}));
        assert_eq!(["ada", "bob"].map(opt_outs), [json!(["news"]), json!(["news"])]);
    }
}

/// Starts the service on a copy of its directory.
fn serve_notifications(release: &Release, flags: &[&str]) -> io::Result<Server> {
    let arguments = |port: u16, data: &Path| {
        copy_directory(&release.directory.join("notification-service"), data).unwrap();
        let (address, data) = (format!("127.0.0.1:{port}"), data.display().to_string());
        let words = ["notification", "serve", "--listen", &address, "--data", &data];
        words.iter().chain(flags).map(|word| (*word).to_owned()).collect()
    };
    Server::start(PATTERNS, arguments, HttpClient::check_ready)
}

/// Sends a request that has to succeed. Returns its JSON, or null for a page.
#[track_caller]
fn request(service: &Server, what: &str, body: &Value) -> Value {
    let mut client = HttpClient::connect(service.addr()).unwrap();
    let response = client.request(what, &body.to_string()).unwrap();
    assert!(response.status < 300, "{what}: {response:?}");
    serde_json::from_str(&response.body).unwrap_or_default()
}

/// Returns the whole years since a release wrote its data, or one more on the last day of a year.
fn years_since_written(release: &Release) -> u64 {
    const DAY_SECS: u64 = 86_400;

    let text = fs::read_to_string(release.directory.join("written")).unwrap();
    let written = SystemTime::UNIX_EPOCH + Duration::from_secs(text.trim().parse().unwrap());
    (written.elapsed().unwrap_or_default().as_secs() + DAY_SECS) / (365 * DAY_SECS)
}
