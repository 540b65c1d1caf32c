//! Reads the same requests in each format, and files that must be refused.

use std::io::{Cursor, Write};

use clap::Parser;
use flate2::{Compression, write::GzEncoder};

use crate::{KeyKind, Needs, Times, Trace, TraceArgs, text::printable};

mod costs;
mod encodings;
mod offsets;
mod servers;
mod sorting;
mod two_keys;

/// 2026-03-14 10:00:00 UTC.
const START: u64 = 1_773_482_400;

const CLIENTS: Needs = Needs {
    keys: KeyKind::Clients,
    times: Times::Required("add times"),
};
const OBJECTS: Needs = Needs {
    keys: KeyKind::Objects,
    times: Times::Unused,
};

const LOG: &str = r#"192.0.2.1 - - [14/Mar/2026:11:00:00 +0100] "GET /a?x=1 HTTP/1.1" 200 5 "-" "one \"1\"" "203.0.113.9, 10.0.0.1"
192.0.2.2 - ann [14/Mar/2026:11:00:02 +0100] "POST /b HTTP/1.1" 201 5
192.0.2.1 - - [14/Mar/2026:11:00:01 +0100] "GET /c HTTP/1.1" 404 - "-" "cut off
"#;

#[derive(Parser)]
struct Flags {
    #[command(flatten)]
    trace: TraceArgs,
}

fn args(flags: &[&str]) -> TraceArgs {
    Flags::parse_from(["test", "--trace", "-"].iter().chain(flags)).trace
}

/// Reads with a buffer that sorts 4 requests at a time.
fn read(file: impl AsRef<[u8]>, flags: &[&str], needs: Needs) -> anyhow::Result<Trace> {
    let mut trace = Trace::new(needs.keys, 4, true);
    trace.fill(Box::new(Cursor::new(file.as_ref().to_vec())), &args(flags), needs)?;
    Ok(trace)
}

/// Each request as `key@second`, or as `key` if there are no times.
fn requests(trace: &mut Trace) -> String {
    let mut all = Vec::new();
    trace.replay("", |request| all.push(request)).unwrap();

    let shown = all
        .iter()
        .map(|request| match request.micros.checked_sub(START * 1_000_000) {
            Some(micros) => format!("{}@{}", trace.key(request.key), micros as f64 / 1e6),
            None => trace.key(request.key).to_owned(),
        });
    shown.collect::<Vec<_>>().join(" ")
}

#[track_caller]
fn check(file: impl AsRef<[u8]>, flags: &[&str], needs: Needs, expected: &str) {
    let mut trace = read(file, flags, needs).unwrap();
    assert_eq!(
        requests(&mut trace),
        expected,
        "read as {}",
        trace.summary.read_as
    );
    assert_eq!(trace.summary.unread_lines, 0, "{:?}", trace.summary.unread);
}

fn gzip(bytes: &[u8]) -> Vec<u8> {
    let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
    encoder.write_all(bytes).unwrap();
    encoder.finish().unwrap()
}

#[test]
fn an_access_log_is_read_however_it_was_saved() {
    let (first, second) = LOG.as_bytes().split_at(100);
    let with_prefix = |prefix: &str| LOG.replace("192.0.2.", &format!("{prefix}192.0.2.")).into_bytes();

    for file in [
        LOG.as_bytes().to_vec(),
        [gzip(first), gzip(second)].concat(),
        format!("\u{feff}{}\r\n\x1a", LOG.replace('\n', "\r\n")).into_bytes(),
        LOG.replace('\n', "\r").into_bytes(),
        format!("\0\0\0\0{LOG}").into_bytes(),
        format!("\u{feff}{LOG}")
            .encode_utf16()
            .flat_map(u16::to_le_bytes)
            .collect(),
        with_prefix("example.org:443 "),
        with_prefix("web-1  | "),
        LOG.replace(".1 - -", ".1, 10.0.0.1 - -").into_bytes(),
        LOG.replace("ann", "ann lee").into_bytes(),
        with_prefix("access.log.1:"),
        with_prefix("access.log:17:"),
        LOG.replace(".1 - -", ".1 example.org - -").into_bytes(),
        LOG.replace(".1 - -", ".1 - - -").into_bytes(),
        LOG.replace("] ", "]  ").into_bytes(),
    ] {
        check(file, &[], CLIENTS, "192.0.2.1@0 192.0.2.1@1 192.0.2.2@2");
    }
}

#[test]
fn the_key_is_any_field_or_several() {
    for (key, expected) in [
        ("user", "ann@2"),
        ("forwarded-for", "203.0.113.9@0 192.0.2.1@1 192.0.2.2@2"),
        ("agent", r#"one \"1\"@0 cut off@1"#),
        ("Method,path", "GET /a@0 GET /c@1 POST /b@2"),
    ] {
        check(LOG, &["--trace-key", key], CLIENTS, expected);
    }
}

#[test]
fn a_cache_gets_the_urls_of_reads_and_learns_which_exist() {
    let mut trace = read(LOG, &[], OBJECTS).unwrap();
    assert_eq!(requests(&mut trace), "/a?x=1 /c");
    assert_eq!(trace.found_keys(), Some(&[true, false][..]));
    assert_eq!(trace.summary.other_methods, 1);
}

#[test]
fn a_cache_gets_no_writes_although_the_first_lines_have_nothing_else() {
    let file = format!("method,url\n{}GET,/a", "POST,/b\n".repeat(1_000));
    check(file, &[], OBJECTS, "/a");
}

#[test]
fn a_request_line_has_the_method_and_the_url() {
    let lines = ["GET /a HTTP/1.1", "POST /b HTTP/1.1", "HEAD /a HTTP/2.0"];
    let file = lines.map(|line| format!("{{\"request\":\"{line}\"}}\n")).concat();
    check(file, &[], OBJECTS, "/a /a");
}

#[test]
fn a_client_loses_its_port_also_beside_another_field() {
    let file = "ts,client,path\n1,192.0.2.1:4000,/a\n2,192.0.2.1:4001,/a";
    check(
        file,
        &["--trace-key", "client,path"],
        CLIENTS,
        "192.0.2.1 /a 192.0.2.1 /a",
    );
}

#[test]
fn the_address_of_the_server_is_not_taken_for_the_client() {
    for file in [
        r#"{"ts":1,"host":{"ip":"server"},"client":"a"}"#,
        r#"{"ts":1,"destination":{"ip":"server"},"source":{"nat":{"ip":"a"}}}"#,
        r#"{"ts":1,"user_id":"","request":{"remote_ip":"a"}}"#,
    ] {
        check(file, &[], CLIENTS, "a");
    }
}

#[test]
fn a_duration_is_not_taken_for_the_time() {
    check("date,ip,time\n2026-03-14T10:00:01Z,a,0.010", &[], CLIENTS, "a@1");
}

#[track_caller]
fn check_refused(file: &str, flags: &[&str], remedy: &str) {
    let message = format!("{:#}", read(file, flags, CLIENTS).expect_err(file));
    assert!(message.contains(remedy), "{message}");
}

#[test]
fn addresses_are_keyed_as_the_limiter_keys_them() {
    for (address, key) in [
        ("2001:db8:5:6::1", "2001:db8:5:6::"),
        ("[2001:DB8:5:6::2]:443", "2001:db8:5:6::"),
        ("2001:db8:5:6:1:2:3:4:50000", "2001:db8:5:6::"),
        ("::ffff:192.0.2.1", "192.0.2.1"),
        ("64:ff9b::c000:201", "192.0.2.1"),
        ("192.0.2.1:80, 10.0.0.1", "192.0.2.1"),
        ("192.0.2.1,/a", "192.0.2.1,/a"),
        ("192.0.2.1:ann", "192.0.2.1:ann"),
    ] {
        // The address comes after the lines that decide the format.
        let file = format!("ts;client\n{}2;{address}", "1;a\n".repeat(1_000));
        assert_eq!(read(file, &[], CLIENTS).unwrap().key(1), key, "{address}");
    }
}

#[test]
fn forwarded_addresses_have_to_be_addresses() {
    let line = |fields: &str| {
        format!("10.0.0.1 - - [14/Mar/2026:10:00:00 +0000] \"GET / HTTP/1.1\" 200 5 \"-\" \"-\" {fields}\n")
    };
    let log = line(r#""SG" "Town" "192.0.2.1, 10.1.1.1""#) + &line(r#""MY" "Town" "-""#);

    check_refused(
        &log,
        &["--trace-key", "forwarded-for"],
        "--trace-key forwarded-for-3",
    );
    check(
        &log,
        &["--trace-key", "forwarded-for-3"],
        CLIENTS,
        "192.0.2.1@0 10.0.0.1@0",
    );
    check(&log, &["--trace-key", "11"], CLIENTS, "SG@0 MY@0");
    assert_eq!(
        read(&log, &[], CLIENTS).unwrap().forwarded_field(),
        Some("forwarded-for-3")
    );
}

#[test]
fn a_field_whose_values_do_not_fit_is_refused_if_another_one_does() {
    for (file, remedy) in [
        ("ts,ip,peer\n1,SG,192.0.2.1", "--trace-key peer"),
        (
            "user,ts,created_at\na,1/2/2026 10:00,1600000000\nb,1/2/2026 10:01,1500000000",
            "--trace-time ts",
        ),
        ("ts,api_key,user\n1,,ann", "--trace-key user"),
        (
            "user,created_at,seen\na,1600000000,1773482400\nb,1500000000,1773482401",
            "--trace-time seen",
        ),
        (
            "user,created_at,ts\na,1600000000,1\nb,1500000000,2",
            "--trace-time ts",
        ),
        (
            "user,created_at\na,1600000000\nb,1600000000",
            "--trace-time created_at",
        ),
        (
            "user,timestamp,seen\na,1600000000,1773482400\nb,1600000000,1773482401",
            "--trace-time seen",
        ),
        (
            "user,time,seen\na,0.2,1773482400\nb,0.1,1773482401",
            "--trace-time seen",
        ),
    ] {
        check_refused(file, &[], remedy);
    }

    for file in [
        "user,created_at,updated_at\na,1773482400,1773482402\nb,1773482401,1773482403",
        "user,date,created_at\na,2026-03-14,1773482400\nb,2026-03-15,1773482401",
        "user,timestamp,created_at\na,1773482400,1600000000\nb,1773482401,1500000000",
        r#"{"client_ip":"a","route":{"created_at":1700000000},"started_at":1773482400000}
           {"client_ip":"b","route":{"created_at":1700000005},"started_at":1773482401000}"#,
    ] {
        check(file, &[], CLIENTS, "a@0 b@1");
    }

    let burst = read("ts,user\n1773482400,a\n1773482400,a", &[], CLIENTS).unwrap();
    assert!(burst.summary.notes().concat().contains("the same time"));
}

#[test]
fn a_header_or_a_parameter_gives_the_time_only_if_no_other_field_has_one() {
    let log = |members: &str| {
        let line = |millis: &str| format!("{{\"client_ip\":\"a\",{}}}\n", members.replace("MS", millis));
        line("000") + &line("200")
    };
    let header = r#""response":{"headers":{"date":"Sat, 14 Mar 2026 10:00:00 GMT"}}"#;
    let parameter = r#""request":{"querystring":{"timestamp":"1600000MS"}}"#;

    for other in [header, parameter] {
        let with_usual_name = log(&format!(r#"{other},"started_at":1773482400MS"#));
        check(with_usual_name, &[], CLIENTS, "a@0 a@0.2");
        let with_other_name = log(&format!(r#"{other},"began":1773482400MS"#));
        check_refused(&with_other_name, &[], "--trace-time began");
    }
    check(log(header), &[], CLIENTS, "a@0 a@0");
}

#[test]
fn a_question_lists_every_candidate_with_the_most_likely_first() {
    let file = "site,bytes,from,call,began\na.org,512,192.0.2.1:80,GET /a HTTP/1.1,1773482400";
    for (flags, needs, flag, expected) in [
        (&[][..], CLIENTS, "--trace-key", "from site bytes call began"),
        (&[], OBJECTS, "--trace-key", "call site bytes from began"),
        (
            &["--trace-key", "token"],
            OBJECTS,
            "--trace-key",
            "site bytes from call began",
        ),
        (
            &["--trace-key", "from"],
            CLIENTS,
            "--trace-time",
            "began bytes call",
        ),
    ] {
        let message = read(file, flags, needs).unwrap_err().to_string();
        let offered: Vec<&str> = message
            .lines()
            .filter_map(|line| line.trim().strip_prefix(flag)?.split_whitespace().next())
            .collect();
        assert_eq!(offered.join(" "), expected, "{message}");
    }
    check_refused("ip,tick\na,1", &[], "--trace-time tick");
}

#[test]
fn a_cache_gets_the_reads_of_any_server() {
    for (file, flags) in [
        (
            "#separator \\x09\n#fields\tts\tmethod\turi\treferrer\n#types\ttime\tstring\tstring\tstring\n\
             1.0\tGET\t/a\t/\n2.0\tPOST\t/b\t/\n#close\t2026-03-14",
            &[][..],
        ),
        (r#"{"RequestPath":"/a","ServiceURL":{"Path":""}}"#, &[]),
        (
            "https 200 \"GET /a HTTP/1.1\" \"X11; Linux\"\nhttps 200 \"POST /b HTTP/1.1\" \"X11; Linux\"",
            &["--trace-key", "3"],
        ),
        (
            "ClientRequestMethod,ClientRequestURI\nGET,/a\nPOST,/b",
            &["--trace-key", "ClientRequestURI"],
        ),
        ("payment_method,url\ncard,/a", &[]),
        ("op,key\ndelete,/a", &[]),
        ("button,key\nOptions,/a", &[]),
    ] {
        check(file, flags, OBJECTS, "/a");
    }
}

#[test]
fn the_operations_of_a_key_value_store_are_not_http_methods() {
    for (file, expected) in [
        ("op,key\nGET,a\nGET,b\nGET_LEASE,c", "a b c"),
        ("op,key\nGET,a\nGET,b\nDELETE,c", "a b c"),
        ("type,key\nGET,a\nGET,b\nSET,c", "a b c"),
        // These are requests to a web server.
        ("op,url\nGET,/a\nPOST,/b\nPROPFIND,/c", "/a"),
        ("verb,object\nGET,a\nPOST,b", "a"),
    ] {
        check(file, &[], OBJECTS, expected);
    }
}

#[test]
fn the_path_of_the_log_file_is_not_the_key() {
    let file = r#"{"log":{"file":{"path":"/var/log/web"}},"url":{"original":"/a"}}"#;
    let message = read(file, &[], OBJECTS).unwrap_err().to_string();
    assert!(message.contains("--trace-key url.original"), "{message}");

    check(file.replace("original", "path"), &[], OBJECTS, "/a");
    check(r#"{"file":{"path":"/a"},"size":3}"#, &[], OBJECTS, "/a");
}

#[test]
fn a_time_is_any_date_of_a_table() {
    for time in [
        "March 14th, 2026 10:00",
        "14. März 2026 11:00 +01",
        "Mar 14, 2026 @ 10:00:00.000",
    ] {
        check(format!("time;ip\n{time};a"), &[], CLIENTS, "a@0");
    }
    check_refused("time,ip\n2026-03-14,a", &[], "is not a time");

    // Nothing in the first lines shows the order of day and month.
    let file = format!("time,ip\n{}4/3/2026 10:00,b", "3/3/2026 10:00,a\n".repeat(1_000));
    check_refused(&file, &[], "line 1002: \"4/3/2026 10:00\" has two readings");
    for (order, last) in [("day-first", "2026-03-04"), ("month-first", "2026-04-03")] {
        let trace = read(&file, &["--trace-time-format", order], CLIENTS).unwrap();
        assert!(trace.summary.last_time.unwrap().to_string().starts_with(last));
    }
}

#[test]
fn the_name_of_a_field_gives_the_unit_of_small_times() {
    for name in ["timestamp_ms", "timestampMs", "TIMEMS"] {
        let trace = read(format!("{name},ip\n1500,a"), &[], CLIENTS).unwrap();
        assert_eq!(trace.summary.first_time.unwrap().micros, 1_500_000, "{name}");
    }
}

#[test]
fn seconds_among_milliseconds_are_named() {
    let file = "ts,ip\n1773482400000,a\n1773482401000,b\n1773482402,c";
    let mut trace = read(file, &[], CLIENTS).unwrap();
    assert_eq!(requests(&mut trace), "a@0 b@1");
    assert_eq!(trace.summary.unread[0].line, 4);
}

#[test]
fn the_report_says_what_was_left_out() {
    for (file, note) in [
        ("host,url\na.org,/\nb.org,/", "--trace-key 'url,host'"),
        (
            "cs-uri-stem,cs-uri-query\n/,a\n/,b",
            "--trace-key 'cs-uri-stem,cs-uri-query'",
        ),
        ("a,b\nc,d\nkey,e\nf,g", "2 lines above the header"),
    ] {
        let notes = read(file, &[], OBJECTS).unwrap().summary.notes().concat();
        assert!(notes.contains(note), "{file}: {notes}");
    }

    let one_host = read("host,url\na.org,/\na.org,/", &[], OBJECTS).unwrap();
    assert_eq!(one_host.summary.notes().concat(), "");
}

#[test]
fn json_and_tables_give_the_same_requests() {
    for file in [
        "{\"ts\":1773482400,\"request\":{\"remote_ip\":\"a\"}}\n{\"request\":{\"remote_ip\":\"b\"},\"ts\":1773482401.5}",
        "{\"@timestamp\":\"2026-03-14T10:00:00Z\",\"user\":\"a\"}\n{\"@timestamp\":\"2026-03-14T12:00:01.5+02:00\",\"user\":\"b\"}",
        "time,client\n1773482400000,a\n1773482401500,b",
        "time\tname\n1773482400000000000\ta\n1773482401500000000\tb",
        "Requests by client\n\nClient IP;Time\n a ;1773482400,0\n;\nClient IP;Time\n\"b\";1773482401,5\n",
        "note,key,timestamp\n\"x,\n\"\"y\"\"\",a,2026-03-14 10:00:00\n,b,2026-03-14 10:00:01.500",
        "Date,Time,User\n3/14/26,10:00:00 AM,a\n3/14/26,10:00:01.5 AM,b",
        "time|ip\n14.03.2026 10:00:00|a\n14.03.2026 10:00:01.5|b",
        "#Version: 1.0\n#Fields: date time c-ip\n2026-03-14 10:00:00 a\n2026-03-14 10:00:01.5 b",
    ] {
        check(file, &[], CLIENTS, "a@0 b@1.5");
    }

    let by_number = ["--trace-key", "2", "--trace-time", "1"];
    check(
        "1773482400  a 9\n1773482401.5 b 9",
        &by_number,
        CLIENTS,
        "a@0 b@1.5",
    );
    check(
        "when,who\n1773482400,a\n1773482401.5,b",
        &by_number,
        CLIENTS,
        "a@0 b@1.5",
    );
    check(
        "time,ip\n46095.416666667,a",
        &["--trace-time-format", "days"],
        CLIENTS,
        "a@0",
    );
    check(
        "time,ip\n1773482400,192.0.2.1:4711\n1773482400,[::1]:80",
        &[],
        CLIENTS,
        "192.0.2.1@0 ::@0",
    );
}

#[test]
fn a_list_has_one_key_a_line() {
    check(
        "/user\n/a,b\n\n# comment\n#tag\n\"/user\" \n",
        &[],
        OBJECTS,
        "/user /a,b #tag /user",
    );
    check("Key\n7\n8", &[], OBJECTS, "7 8");
    check(
        "new york\nle mans",
        &["--trace-format", "keys"],
        OBJECTS,
        "new york le mans",
    );
}

#[test]
fn unreadable_lines_are_named_and_the_others_are_read() {
    let long = "x".repeat(2 << 20);
    let file = format!("time,ip\n1,a\n2,\"b\n3,c\nsoon,d\n5,e,f\n{long}\n7,g\n8,h\n");
    let mut trace = read(file, &[], CLIENTS).unwrap();

    assert_eq!(requests(&mut trace), "a c g h");
    let lines: Vec<u64> = trace.summary.unread.iter().map(|unread| unread.line).collect();
    assert_eq!(lines, [3, 5, 6, 7]);
    assert!(
        trace
            .summary
            .notes()
            .iter()
            .any(|note| note.starts_with("line 5: \"soon\" is not a time"))
    );
}

#[test]
fn requests_are_put_in_order_across_the_buffer() {
    // Each group of four is reversed, and the last line belongs at the start.
    let seconds = (1..=200).map(|index| (index + 1) ^ 3).chain([0]);
    let file: String = seconds.map(|second| format!("{second},k{second}\n")).collect();
    let mut trace = read(format!("time,key\n{file}"), &[], CLIENTS).unwrap();

    let mut times = Vec::new();
    trace.replay("", |request| times.push(request.micros)).unwrap();
    assert!(times.is_sorted());
    assert_eq!((times.len(), trace.key_count()), (201, 200));
}

#[test]
fn the_logs_of_two_servers_are_merged_and_equal_times_keep_their_order() {
    let log = |server: &str| -> String { (0..20).map(|second| format!("{second},{server}\n")).collect() };
    let file = format!("time,key\n{}{}", log("b"), log("a"));
    check(file, &[], CLIENTS, &["b a"; 20].join(" "));
}

#[test]
fn a_run_is_replayed_whole_although_it_takes_several_reads() {
    let file: String = (0..7_000).rev().map(|second| format!("{second},a\n")).collect();
    let input = Box::new(Cursor::new(format!("time,key\n{file}")));
    let mut trace = Trace::new(KeyKind::Clients, 2_500, true);
    trace.fill(input, &args(&[]), CLIENTS).unwrap();

    let mut seconds = Vec::new();
    trace
        .replay("", |request| seconds.push(request.micros / 1_000_000))
        .unwrap();
    assert!(seconds.into_iter().eq(0..7_000));
}

#[test]
fn a_day_is_that_of_the_time_zone_of_the_file() {
    let file = "time,ip\n2026-03-14T23:59:59+14:00,a\n2026-03-15T00:00:00+14:00,b";
    check(file, &["--trace-day", "2026-03-15"], CLIENTS, "b@0");

    let now = jiff::Timestamp::now().as_second();
    let file: String = (0..4)
        .map(|day| format!("{},k{day}\n", now - day * 86_400))
        .collect();
    let trace = read(format!("time,ip\n{file}"), &["--trace-day", "yesterday"], CLIENTS).unwrap();
    // The day may have changed since `now`.
    let expected = if jiff::Timestamp::now().as_second() / 86_400 == now / 86_400 {
        "k1"
    } else {
        "k0"
    };
    assert_eq!((trace.requests(), trace.key(0)), (1, expected));
}

#[test]
fn what_is_in_doubt_is_refused_with_the_remedy() {
    let packed = gzip(LOG.as_bytes());
    let half_packed = [LOG.repeat(10).as_bytes(), &packed].concat();

    let cases: [(&[u8], &[&str], &str); 18] = [
        (b"\n\n", &[], "it is empty"),
        (b"time,ip\n", &[], "it has no requests"),
        (b"a\nb", &[], "the file has no times; add times"),
        (b"\x01\x02\x03\n\x04\x05", &[], "not a text file"),
        (b"\x28\xb5\x2f\xfd", &[], "zstdcat"),
        (&packed[..packed.len() - 9], &[], "cut off"),
        (b"[\n{\"ip\": 1}\n]", &[], "jq -c"),
        (
            b"time,op,lbn\n1,2,3",
            &[],
            "--trace-key op (as in \"2\")\n  --trace-key lbn",
        ),
        (
            b"time,ip,ip\n1,a,b",
            &[],
            "--trace-key 2 (as in \"a\")\n  --trace-key 3",
        ),
        (b"2026/03/14 [error] 7#7: oh\n", &[], "--trace-format keys"),
        (b"time,ip\n01/02/2026 10:00,a", &[], "day-first, or month-first"),
        (b"time,ip\n46095.5,a", &[], "seconds or a day of a spreadsheet"),
        (&half_packed, &[], "zcat -f"),
        (
            b"ts,ip,path\n1,a,/\nts,path,ip\n2,/,a",
            &[],
            "line 3 is a header with other columns",
        ),
        (
            br#"{"ts":1,"a":{"ip":"x"},"b":{"ip":"y"}}"#,
            &[],
            "--trace-key a.ip (as in \"x\")\n  --trace-key b.ip",
        ),
        (LOG.as_bytes(), &["--trace-key", "token"], "no field \"token\""),
        (
            LOG.as_bytes(),
            &["--trace-time-format", "ms"],
            "most lines cannot be read",
        ),
        (
            LOG.as_bytes(),
            &["--trace-day", "2026-03-15"],
            "the last is from 2026-03-14",
        ),
    ];
    for (file, flags, reason) in cases {
        let message = format!("{:#}", read(file, flags, CLIENTS).expect_err(reason));
        assert!(message.contains(reason), "{message}");
    }
}

#[test]
fn a_key_cannot_command_a_terminal() {
    assert_eq!(
        printable("\x1b[2J\u{202e}\u{9b}ä\""),
        r#"\u{1b}[2J\u{202e}\u{9b}ä""#
    );

    let long = printable(&format!("{}end", "é".repeat(500)));
    assert!(long.chars().count() == 60 && long.ends_with("éend"), "{long}");
}

#[test]
fn a_flag_names_a_status_that_has_no_usual_name() {
    let found = |file: &str, flags: &[&str]| {
        let trace = read(file, flags, OBJECTS).unwrap();
        trace.found_keys().map(<[bool]>::to_vec)
    };

    let unnamed = "192.0.2.1:4001 - \"GET /a HTTP/1.1\" 200\n192.0.2.1:4002 - \"GET /b HTTP/1.1\" 404\n";
    assert_eq!(found(unnamed, &["--trace-key=3"]), None);
    assert_eq!(
        found(unnamed, &["--trace-key=3", "--trace-status=4"]),
        Some(vec![true, false])
    );

    let named = "url,status,origin,bytes\n/a,200,404,512\n/b,200,200,9000\n/b,200,200,9000\n";
    assert_eq!(found(named, &[]), Some(vec![true, true]));
    assert_eq!(found(named, &["--trace-status=origin"]), Some(vec![false, true]));

    for (field, reason) in [("bytes", "does not hold HTTP statuses"), ("code", "no field")] {
        let error = read(named, &["--trace-status", field], OBJECTS)
            .unwrap_err()
            .to_string();
        assert!(
            error.contains(reason) && error.contains("--trace-status origin"),
            "{error}"
        );
    }
}

#[test]
fn the_reason_after_a_named_status_may_have_several_words() {
    let line = |url, end| format!("INFO: 192.0.2.1:4001 - \"GET {url} HTTP/1.1\" {end}\n");
    let found = |end, flags: &[&str]| {
        let file = line("/a", "200 OK").repeat(30) + &line("/b", end);
        let trace = read(file, flags, OBJECTS).unwrap();
        (trace.key_count(), trace.found_keys().map(<[bool]>::to_vec))
    };
    let flags = ["--trace-key=4", "--trace-status=5"];

    assert_eq!(found("404 Not Found", &flags), (2, Some(vec![true, false])));
    assert_eq!(found("203 Non-Authoritative Information", &flags).0, 2);

    // The cells of these lines may have been shifted, so they are left out.
    assert_eq!(found("404 200 OK", &flags), (1, Some(vec![true])));
    assert_eq!(found("- Not Found", &flags), (1, Some(vec![true])));
    assert_eq!(found("404 Not Found", &flags[..1]), (1, None));

    let key_count = |file: String, flags: &[&str]| read(file, flags, OBJECTS).unwrap().key_count();
    let named = format!("url code reason\n{}/b 404 Not Found\n", "/a 200 OK\n".repeat(30));
    assert_eq!(key_count(named, &["--trace-status=code"]), 2);

    // `Found` would be the key here.
    let key_last = "200 OK ann\n".repeat(30) + "404 Not Found ben\n";
    assert_eq!(key_count(key_last, &["--trace-key=3", "--trace-status=1"]), 1);

    // The last column is the key and not a reason, so `my` would be only a part of it.
    let key_after_status = "200 index\n".repeat(30) + "200 my page\n";
    assert_eq!(
        key_count(key_after_status, &["--trace-key=2", "--trace-status=1"]),
        1
    );
}

#[test]
fn the_flags_can_be_passed_on() {
    let given = args(&[
        "--trace-key=-a",
        "--trace-time=b",
        "--trace-time-format=ms",
        "--trace-status=c",
        "--trace-format=csv",
        "--trace-day=today",
    ]);
    let passed = Flags::parse_from(["test".into()].into_iter().chain(given.to_flags())).trace;
    assert_eq!(passed.to_flags().len(), 7);
    assert_eq!(passed.to_flags(), given.to_flags());
}

#[test]
fn no_damage_causes_a_panic() {
    let samples: [&[u8]; 3] = [
        LOG.as_bytes(),
        b"title\ntime;key\n1;\"a\nb\"\n2,5;c\n3;d",
        b"{\"ts\":1773482400.25,\"a\":{\"ip\":\"[::1]:80\"}}\n{\"ts\":1773482401}",
    ];
    testkit::check_mutations(&samples, |file| {
        if let Ok(mut trace) = read(file, &[], CLIENTS) {
            let mut count = 0;
            trace.replay("", |_| count += 1).unwrap();
            assert_eq!(count, trace.requests());
        }
    });
}
