//! Logs in which a field of the server and one that clients send could both be the key.

use super::{CLIENTS, OBJECTS, read};
use crate::Needs;

/// 200 lines with a time, and the members for their number.
fn log(members: impl Fn(usize) -> String) -> String {
    (0..200)
        .map(|n| format!("{{\"ts\":{n},{}}}\n", members(n)))
        .collect()
}

/// Checks that the log is refused, that just these fields are offered, and how many keys each then gives.
#[track_caller]
fn check_offers(file: &str, needs: Needs, offers: [(&str, usize); 2]) {
    let message = read(file, &[], needs).expect_err(file).to_string();
    let offered: Vec<&str> = message
        .lines()
        .filter_map(|line| line.trim().strip_prefix("--trace-key")?.split_whitespace().next())
        .collect();
    assert_eq!(offered, offers.map(|(field, _)| field), "{message}");

    for (field, keys) in offers {
        assert_eq!(
            read(file, &["--trace-key", field], needs).unwrap().key_count(),
            keys
        );
    }
}

#[track_caller]
fn key_count(file: &str, needs: Needs) -> usize {
    read(file, &[], needs).unwrap().key_count()
}

#[test]
fn a_header_does_not_hide_a_flood_from_few_addresses() {
    // The second name is not a usual one.
    for (own, clients) in [("ip", 1), ("ip", 5), ("peer", 1), ("peer", 50)] {
        let file = log(|n| {
            format!(
                r#""{own}":"192.0.2.{}","headers":{{"client-ip":"198.51.100.{n}"}}"#,
                n % clients
            )
        });
        check_offers(&file, CLIENTS, [(own, clients), ("headers.client-ip", 200)]);
    }

    let tenants = log(|n| format!(r#""user":"u{}","headers":{{"api-key":"k{n}"}}"#, n % 5));
    check_offers(&tenants, CLIENTS, [("user", 5), ("headers.api-key", 200)]);
}

#[test]
fn a_header_does_not_settle_a_doubt_between_fields_of_the_server() {
    let file = log(|n| format!(r#""a":{{"user":"u"}},"b":{{"user":"v"}},"headers":{{"api-key":"k{n}"}}"#));
    let message = read(file, &[], CLIENTS).unwrap_err().to_string();

    for field in ["a.user", "b.user", "headers.api-key"] {
        assert!(message.contains(&format!("--trace-key {field} ")), "{message}");
    }
}

#[test]
fn a_header_raises_no_doubt_beside_many_clients_or_without_more_values() {
    for (clients, sent) in [(17, 200), (5, 10), (5, 1), (1, 1)] {
        let file = log(|n| {
            format!(
                r#""ip":"192.0.2.{}","headers":{{"client-ip":"198.51.100.{}"}}"#,
                n % clients,
                n % sent
            )
        });
        assert_eq!(key_count(&file, CLIENTS), clients);
    }
}

#[test]
fn a_parameter_raises_no_doubt_about_several_clients() {
    for (own, object, member) in [
        ("source_ip", "query", "ip"),
        ("ip", "req_body", "client_ip"),
        ("user", "params", "user_id"),
    ] {
        let file = log(|n| {
            format!(
                r#""{own}":"192.0.2.{}","{object}":{{"{member}":"198.51.100.{n}"}}"#,
                n % 5
            )
        });
        assert_eq!(key_count(&file, CLIENTS), 5, "{own} beside {object}.{member}");
    }
}

#[test]
fn a_field_that_most_lines_lack_competes_with_a_parameter() {
    let file = log(|n| {
        let user = if n % 4 == 0 {
            format!("u{n}")
        } else {
            String::new()
        };
        format!(r#""user":"{user}","params":{{"client_id":"c{}"}}"#, n % 3)
    });
    check_offers(&file, CLIENTS, [("user", 50), ("params.client_id", 3)]);
}

#[test]
fn few_paths_compete_with_a_parameter_that_has_over_twice_as_many_values() {
    let file = |name: &str, paths: usize, keys: usize| {
        log(|n| format!(r#""{name}":"/{}","params":{{"key":"k{}"}}"#, n % paths, n % keys))
    };

    for (name, paths, keys) in [("path", 2, 5), ("path", 16, 33), ("page", 20, 3)] {
        check_offers(
            &file(name, paths, keys),
            OBJECTS,
            [(name, paths), ("params.key", keys)],
        );
    }
    for (paths, keys) in [(2, 4), (16, 32), (17, 100)] {
        assert_eq!(key_count(&file("path", paths, keys), OBJECTS), paths);
    }
}

#[test]
fn a_parameter_names_the_object_if_all_requests_have_one_path() {
    let requests = log(|n| format!(r#""path":"/resize","params":{{"url":"/{n}.jpg"}}"#));
    // A line without a request does not make the path vary.
    assert_eq!(key_count(&(requests + r#"{"message":"stopping"}"#), OBJECTS), 200);
}

#[test]
fn a_parameter_that_most_lines_lack_raises_no_doubt() {
    let requests = log(|n| format!(r#""path":"/get","params":{{"key":"k{n}"}}"#));
    let probes = log(|_| r#""path":"/health""#.to_owned());
    assert_eq!(key_count(&(requests + &probes), OBJECTS), 2);
}

#[test]
fn ordinary_logs_with_few_clients_and_paths_need_no_flag() {
    const NGINX: &str =
        r#"IP - - [14/Mar/2026:10:00:00 +0000] "GET PATH HTTP/1.1" 200 5 "-" "Agent/N" "198.51.100.N""#;
    const APACHE: &str = r#"IP - userN [14/Mar/2026:10:00:00 +0000] "GET PATH HTTP/1.1" 200 5"#;
    const JSON: &str = r#"{"ts":N,"remote_addr":"IP","user":"uN","uri":"PATH","headers":{"x-forwarded-for":"198.51.100.N","x-request-id":"rN"}}"#;

    for (header, line) in [
        ("", NGINX),
        ("", APACHE),
        ("", JSON),
        ("time,client_ip,api_key,path\n", "N,IP,kN,PATH"),
        (
            "#Fields: date time c-ip cs-uri-stem cs-uri-query\n",
            "2026-03-14 10:00:00 IP PATH key=N",
        ),
    ] {
        for count in [1, 3] {
            let fill = |n: usize| {
                let line = line.replace("IP", &format!("192.0.2.{}", n % count));
                line.replace("PATH", &format!("/{}", n % count))
                    .replace('N', &n.to_string())
                    + "\n"
            };
            let file = header.to_owned() + &(0..200).map(fill).collect::<String>();
            assert_eq!(
                [CLIENTS, OBJECTS].map(|needs| key_count(&file, needs)),
                [count; 2],
                "{line}"
            );
        }
    }
}
