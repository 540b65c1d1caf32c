//! The binary as a user runs it.

#![expect(clippy::unwrap_used, reason = "a test may fail by panicking")]

use std::{
    assert_matches, fs,
    io::{BufRead, BufReader},
    net::TcpListener,
    process::{ExitCode, Stdio},
    time::Duration,
};

use testkit::{Backend, Binary, RedisServer, Scratch, Test, Trials, eventually, tests};

mod categories;
mod gateway;
mod kills;
mod restarts;
mod restore;
mod waiting;

pub(crate) const BINARY: Binary = Binary::new(env!("CARGO_BIN_EXE_notification"));

fn main() -> ExitCode {
    let suite = tests![
        what_makes_no_sense_is_refused_with_a_reason,
        a_public_url_that_recipients_cannot_open_is_reported_when_mails_go_out,
        a_mail_server_on_another_machine_needs_a_public_url_if_mails_have_links,
        a_secret_is_read_without_what_editors_add,
        a_directory_may_have_a_name_that_begins_with_an_at_sign,
        each_recipient_gets_the_wanted_messages_and_no_others,
        the_rate_counts_calls_of_one_notification_unless_a_batch_is_given,
        a_notification_counts_when_it_is_sent,
        an_interrupted_run_gives_the_partial_report,
    ];

    let on_servers = tests![|test, url| test(url);
        a_run_shows_the_ceiling_of_its_server,
    ]
    .on(Backend::Redis, Test::setup())
    .on(Backend::Kafka, Test::setup_if(cfg!(feature = "kafka"), "kafka"))
    .on(
        Backend::Postgres,
        Test::setup_if(cfg!(feature = "postgres"), "postgres"),
    );

    let on_own_redis = tests![|test, program| test(&RedisServer::builder(program).start()?);
        notifications_that_the_server_loses_break_an_invariant,
    ]
    .on_own_redis(Test::setup);

    let mut trials = Trials::from(suite.and(on_servers).and(on_own_redis));
    trials.add("categories", categories::trials());
    trials.add("kills", kills::trials());
    trials.add("restarts", restarts::trials());
    trials.add("restore", restore::trials());
    trials.add("waiting", waiting::trials());
    trials.main()
}

fn what_makes_no_sense_is_refused_with_a_reason() {
    for (args, why) in [
        ("bench --backlog 0", "use 1 to"),
        ("bench --max-in-flight 50", "no more than --max-in-flight"),
        ("bench --people 64", "more than 64"),
        ("bench --reminders --duration 1s", "no --duration"),
        ("bench --virtual-time", "leave it out"),
        ("bench --faults 'often 10%'", "the faults are later"),
        ("serve --backend memory: --data x", "cannot be used with"),
        ("serve --backend scylla://127.0.0.1", "--backend takes redis://"),
        (
            "serve --backend memory: --listen 127.0.0.1:0 --public-url example.com",
            "--public-url",
        ),
        (
            "serve --backend memory: --listen 127.0.0.1:0 --categories ''",
            "category",
        ),
        ("serve --backend memory: --aging soon", "not a duration"),
        ("serve --backend memory: --limit 100/s", "like 'email 100/s'"),
        (
            "serve --backend memory: --limit 'sms 100/day'",
            "100/day fixed-window",
        ),
        ("serve --sms-authorization x", "--sms"),
    ] {
        let ended = BINARY.run(args);
        assert_matches!(ended.code, Some(1 | 2), "{args}: {ended:?}");
        assert!(
            ended.stderr.contains(why) && ended.stderr.lines().count() == 1,
            "{args}: {ended:?}"
        );
    }
}

fn a_public_url_that_recipients_cannot_open_is_reported_when_mails_go_out() {
    // No mail is sent in this test.
    let server = TcpListener::bind("127.0.0.1:0").unwrap();
    let server = format!("--smtp smtp://{}", server.local_addr().unwrap());

    for (flags, is_reported) in [
        ("", false),
        (&*server, true),
        (&format!("{server} --public-url http://localhost/news"), true),
        (
            &format!("{server} --public-url https://example.com/news --trust-proxy none --tokens none"),
            false,
        ),
    ] {
        let mut command = BINARY.command(&format!("serve --backend memory: --listen 127.0.0.1:0 {flags}"));
        let mut service = command
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .unwrap();

        // The address comes last.
        BufReader::new(service.stdout.take().unwrap())
            .read_line(&mut String::new())
            .unwrap();
        service.kill().unwrap();

        let said = String::from_utf8(service.wait_with_output().unwrap().stderr).unwrap();
        assert_eq!(
            said.contains("recipients cannot open"),
            is_reported,
            "{flags}: {said}"
        );
    }
}

fn a_mail_server_on_another_machine_needs_a_public_url_if_mails_have_links() {
    // No mail is sent in this test, so nothing connects to these servers.
    let remote = "--backend memory: --smtp smtp://mail.invalid";
    BINARY.refuses(&format!("serve --listen 127.0.0.1:0 {remote}"), 2, "--public-url");

    let folder = Scratch::new().unwrap();
    for flags in [
        &format!("{remote} --public-url http://localhost/news"),
        &format!("{remote} --categories security!"),
        "--backend memory: --smtp smtp://LocalHost",
        "--backend memory: --smtp smtp://[::1]:2525",
    ] {
        assert!(starts_in(&folder, flags), "{flags}");
    }
}

fn a_secret_is_read_without_what_editors_add() {
    // No mail is sent in this test.
    let server = TcpListener::bind("127.0.0.1:0").unwrap();
    let folder = Scratch::new().unwrap();
    let url = format!("\u{feff}smtp://{}\r\n", server.local_addr().unwrap());
    fs::write(folder.path().join("smtp.txt"), url).unwrap();

    assert!(starts_in(&folder, "--backend memory: --smtp @smtp.txt"));
}

fn a_directory_may_have_a_name_that_begins_with_an_at_sign() {
    let folder = Scratch::new().unwrap();
    let directory = folder.path().join("@shop");
    let has_data = || fs::read_dir(&directory).unwrap().next().is_some();

    // A file of secrets that is missing must not become an empty storage.
    assert!(!starts_in(&folder, "--backend @shop") && !directory.exists());

    fs::create_dir(&directory).unwrap();
    fs::write(folder.path().join("shop"), "memory:").unwrap();
    assert!(
        starts_in(&folder, "--backend @shop") && !has_data(),
        "the file comes first"
    );

    fs::remove_file(folder.path().join("shop")).unwrap();
    assert!(starts_in(&folder, "--backend @shop") && has_data());
}

/// Whether the service starts with these flags, in `folder` as its working directory.
fn starts_in(folder: &Scratch, flags: &str) -> bool {
    let mut command = BINARY.command(&format!("serve --listen 127.0.0.1:0 {flags}"));
    command
        .current_dir(folder.path())
        .stdout(Stdio::piped())
        .stderr(Stdio::null());
    let mut service = command.spawn().unwrap();

    let mut address = String::new();
    BufReader::new(service.stdout.take().unwrap())
        .read_line(&mut address)
        .unwrap();
    service.kill().unwrap();
    service.wait().unwrap();

    address.starts_with("http://")
}

fn each_recipient_gets_the_wanted_messages_and_no_others() {
    for args in [
        "--requests 30k",
        "--requests 5k --faults 'later 10%, unknown 2%, hang 1%, refused 1%'",
        "--requests 2k --backlog 10k",
        "--requests 200 --backlog 50 --max-in-flight 100",
        "--requests 20k --reminders",
        "--requests 2k --max-in-flight 100 --concurrency 8",
    ] {
        let (code, report, said) = BINARY.report(&format!("bench {args}"));
        assert_eq!(code, 0, "{args}: {said} {report:#}");

        let invariants = report["invariants"].as_array().unwrap();
        assert!(
            invariants.len() == 3 && invariants.iter().all(|invariant| invariant["held"] == true),
            "{args}"
        );
    }
}

fn the_rate_counts_calls_of_one_notification_unless_a_batch_is_given() {
    for batch in ["--rate 200", "--rate 20 --batch 10"] {
        let (code, report, said) = BINARY.report(&format!("bench --requests 50 --warmup 50ms {batch}"));
        assert_eq!(code, 0, "{said} {report:#}");

        let completed = &report["completed"];
        assert_eq!(completed["count"], 50, "{batch}");
        assert_eq!(completed["offered_per_s"], 200.0, "{batch}");
        assert!(
            completed["elapsed_s"].as_f64() >= Some(0.19),
            "{batch}: {completed:#}"
        );
    }
}

fn a_notification_counts_when_it_is_sent() {
    // Every notification is accepted at once. Some of their messages are sent by a retry, after 200 ms.
    let (code, report, said) = BINARY.report("bench --requests 100 --rate 100k --faults 'hang 10%'");
    assert_eq!(code, 0, "{said} {report:#}");

    let completed = &report["completed"];
    assert!(completed["elapsed_s"].as_f64() >= Some(0.2), "{completed:#}");
    assert!(
        completed["latency"]["max_ns"].as_u64() >= Some(200_000_000),
        "{completed:#}"
    );
}

fn notifications_that_the_server_loses_break_an_invariant(server: &RedisServer) {
    let running = BINARY.start(&format!("bench --url {} --duration 1h --rate 10", server.url()));

    let delete = "local notices = redis.call('KEYS', '*:notices')[1]
        return notices and redis.call('DEL', notices)";
    eventually(Duration::from_secs(60), "notifications are deleted", || {
        server
            .command(&["EVAL", delete, "0"])
            .is_ok_and(|deleted| deleted.integer() == Some(1))
    });

    let ended = running.interrupt();
    assert_eq!(ended.code, Some(6), "{ended:?}");
    assert!(
        ended.stdout.contains("BROKEN  the next owner of the queue"),
        "{ended:?}"
    );
}

fn a_run_shows_the_ceiling_of_its_server(url: &str) {
    let (code, report, stderr) = BINARY.report(&format!("bench --requests 1k --url {url}"));
    assert_eq!(code, 0, "{stderr} {report:#}");

    // The requests are rounded up to whole batches.
    assert_eq!(report["completed"]["count"], 1_024, "{report:#}");

    // The heading of the page names the backend by this flag.
    let scheme = url.split(':').next().unwrap();
    assert_eq!(report["config"]["backend"], scheme);

    let ceiling = &report["ceilings"][0];
    assert_eq!(ceiling["id"], "server", "{report:#}");
    assert!(ceiling["per_s"].as_f64().unwrap() > 0.0, "{ceiling}");
}

fn an_interrupted_run_gives_the_partial_report() {
    let ended = BINARY
        .start("bench --duration 1h --details")
        .under_way()
        .interrupt();
    assert_eq!(ended.code, Some(130), "{ended:?}");

    assert!(
        ended
            .stdout
            .contains("held    no message was sent after an opt-out"),
        "{}",
        ended.stdout
    );
}
