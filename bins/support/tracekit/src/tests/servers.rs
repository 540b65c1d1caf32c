//! Reads JSON logs with the fields of common servers and proxies.

use super::{CLIENTS, OBJECTS, check, read};
use crate::Needs;

/// Two lines with these members. `#` is 1 in the first line, and 2 in the second.
fn log(members: &str) -> String {
    ["1", "2"]
        .map(|number| format!("{{{}}}\n", members.replace('#', number)))
        .concat()
}

fn notes(members: &str, flags: &[&str], needs: Needs) -> String {
    read(log(members), flags, needs)
        .unwrap()
        .summary
        .warnings
        .join("\n")
}

#[test]
fn the_fields_of_the_server_win_over_what_a_visitor_sent() {
    let own = r#""method":"GET","url":"/#","remoteAddress":"192.0.2.#""#;
    let sent =
        r#""client_ip":"192.0.2.9","key":"k","url":"/x","timestamp":160000000#,"method":"PUT","status":200"#;

    for parent in [
        "query",
        "params",
        "headers",
        "cookies",
        "body",
        "queryStringParameters",
    ] {
        let members =
            format!(r#""time":177348240#,"req":{{{own},"{parent}":{{{sent}}}}},"res":{{"statusCode":404}}"#);
        let file = log(&members);

        check(&file, &[], CLIENTS, "192.0.2.1@1 192.0.2.2@2");
        check(&file, &[], OBJECTS, "/1 /2");
        check(
            &file,
            &["--trace-key", &format!("req.{parent}.key")],
            OBJECTS,
            "k k",
        );
        assert_eq!(
            read(&file, &[], OBJECTS).unwrap().found_keys(),
            Some(&[false, false][..])
        );
        assert_eq!(notes(&members, &[], CLIENTS), "");
    }
}

#[test]
fn a_visitor_does_not_replace_a_hashed_address_or_that_of_envoy() {
    for own in ["remote_addr", "downstream_remote_address"] {
        let members = format!(r#""ts":1,"{own}":"f#","query":{{"client_ip":"192.0.2.9"}}"#);
        check(log(&members), &[], CLIENTS, "f1 f2");
    }
}

#[test]
fn a_parameter_is_used_if_the_server_has_no_field_of_its_own() {
    let members = r#""ts":1,"op":"get","params":{"key":"k#"}"#;
    check(log(members), &[], OBJECTS, "k1 k2");
    assert_eq!(notes(members, &[], OBJECTS), "");

    check(
        log(r#""ts":1,"user_id":"","query":{"api_key":"k#"}"#),
        &[],
        CLIENTS,
        "k1 k2",
    );
    check(
        log(r#""ts":1,"user_id":"","query":{"user":"k#"},"headers":{"ip":"a"}"#),
        &[],
        CLIENTS,
        "a a",
    );
}

#[test]
fn a_rare_parameter_does_not_win_over_a_constant_field() {
    let rare = r#"{"ts":1,"ip":"a","query":{"client_ip":"192.0.2.9"}}"#;
    check(log(r#""ts":1,"ip":"a""#) + rare, &[], CLIENTS, "a a a");
}

#[test]
fn a_note_offers_the_flag_that_tells_objects_apart() {
    for (members, flag) in [
        // Traefik, Envoy, Cloudflare, Akamai and CloudFront.
        (
            r#""RequestPath":"/","RequestHost":"h#","RequestAddr":"h#""#,
            "RequestPath,RequestHost",
        ),
        (
            r#""path":"/","authority":"h#","upstream_host":"10.0.0.#""#,
            "path,authority",
        ),
        (
            r#""ClientRequestURI":"/","ClientRequestHost":"h#""#,
            "ClientRequestURI,ClientRequestHost",
        ),
        (
            r#""reqPath":"/","reqHost":"h#","queryStr":"p=#""#,
            "reqPath,queryStr,reqHost",
        ),
        (
            r#""cs-uri-stem":"/","cs(Host)":"cdn","x-host-header":"h#""#,
            "cs-uri-stem,x-host-header",
        ),
        // nginx, also after a rewrite.
        (
            r#""path":"/","vhost":"h#","request_query":"p=#""#,
            "path,request_query,vhost",
        ),
        (r#""uri":"/","host":"h#","server_name":"h#""#, "uri,host"),
        (
            r#""uri":"/index.php","request":"GET /a?p=# HTTP/1.1","args":"p=#","host":"h#""#,
            "request,host",
        ),
        // Azure's Application Gateway, and Express.
        (
            r#""requestUri":"/","originalRequestUriWithArgs":"/#""#,
            "originalRequestUriWithArgs",
        ),
        (r#""req":{"url":"/","originalUrl":"/#"}"#, "req.originalUrl"),
        (
            r#""host":"web","req":{"url":"/","headers":{"host":"h#"}}"#,
            "req.url,req.headers.host",
        ),
        (r#""path":"/","query":{"page":#}"#, "path,query.page"),
        (r#""path":"/","queryParams":{"p":#}"#, "path,queryParams.p"),
        (r#""path":"/","req":{"query":{"p":#}}"#, "path,req.query.p"),
        // A visitor has chosen this name, so it must not reach a shell.
        (r#""path":"/","query":{"a';b":#}"#, "path,2"),
    ] {
        let note = notes(members, &[], OBJECTS);
        assert!(
            note.ends_with(&format!("--trace-key '{flag}'")),
            "{members}: {note}"
        );

        let trace = read(log(members), &["--trace-key", flag], OBJECTS).unwrap();
        assert_eq!(
            (trace.key_count(), trace.summary.notes().len()),
            (2, 1),
            "{members}"
        );
    }
}

#[test]
fn a_key_that_has_the_whole_url_gets_no_advice() {
    for members in [
        r#""url":"https://h#/?p=#","host":"h#","args":"p=#""#,
        r#""request_uri":"/#","uri":"/index.php","request":"GET /# HTTP/1.1""#,
        r#""uri":"/","request":"GET / HTTP/1.#","hostname":"web-#""#,
        r#""request":{"url":"https://h/"},"service":{"host":"s#","path":"/#"}"#,
        r#""req":{"url":"/?query=a+#","query":{"query":"a #"}}"#,
        r#""path":"/","referer":{"url":"/#","host":"h#"},"client":{"domain":"c#"}"#,
        r#""key":"k","url":"/#","query":{"limit":#}"#,
    ] {
        assert_eq!(notes(members, &[], OBJECTS), "", "{members}");
    }
}

#[test]
fn fields_that_only_resemble_a_part_of_the_url_get_no_advice() {
    for members in [
        r#""path":"/","query_stats":{"count":#}"#,
        r#""path":"/","db":{"query":{"duration":#}}"#,
        r#""path":"/","geoip":{"domain":"isp#.example"}"#,
    ] {
        assert_eq!(notes(members, &[], OBJECTS), "", "{members}");
    }
}

#[test]
fn the_url_is_not_offered_in_place_of_a_cache_key() {
    for name in ["key", "cache_key"] {
        let members = format!(r#""{name}":"/a","url":"/a?utm=#""#);
        assert_eq!(notes(&members, &[], OBJECTS), "", "{name}");
    }
}

#[test]
fn the_header_of_a_cdn_is_offered_and_gives_the_clients() {
    for (header, name) in [
        (r#""http_cf_connecting_ip":"192.0.2.#""#, "http_cf_connecting_ip"),
        (
            r#""request_True-Client-Ip":"192.0.2.#""#,
            "request_True-Client-Ip",
        ),
        (r#""x-forward-for":"192.0.2.#, 10.0.0.1""#, "x-forward-for"),
        (r#""headers":{"x-real-ip":"192.0.2.#"}"#, "headers.x-real-ip"),
        (
            r#""x_forwarded_for":"10.0.0.1","fastly_client_ip":"192.0.2.#""#,
            "fastly_client_ip",
        ),
        // Caddy logs each header as a list.
        (
            r#""headers":{"X-Forwarded-For":["192.0.2.#"]}"#,
            "headers.X-Forwarded-For",
        ),
        (
            r#""headers":{"X-Forwarded-For":["192.0.2.#:80, ::1","10.0.0.1"]}"#,
            "headers.X-Forwarded-For",
        ),
    ] {
        let file = log(&format!(r#""ts":1,"remote_ip":"198.51.100.1",{header}"#));

        assert_eq!(read(&file, &[], CLIENTS).unwrap().forwarded_field(), Some(name));
        check(&file, &["--trace-key", name], CLIENTS, "192.0.2.1 192.0.2.2");
    }
}

#[test]
fn a_line_without_x_forwarded_for_counts_by_its_peer() {
    for (header, peer) in [
        (r#""192.0.2.#""#, r#""remote_ip":"203.0.113.7""#),
        (r#"["192.0.2.#"]"#, r#""remote_ip":"203.0.113.7""#),
        (r#""192.0.2.#""#, r#""headers":{"remote-addr":"203.0.113.7"}"#),
        (r#""192.0.2.#""#, r#""ip":"203.0.113.7","query":{"client_ip":""}"#),
    ] {
        let proxied = log(&format!(r#""ts":1,{peer},"x-forwarded-for":{header}"#));
        let file = proxied + &format!(r#"{{"ts":2,{peer}}}"#);

        let flags = ["--trace-key", "x-forwarded-for"];
        check(file, &flags, CLIENTS, "192.0.2.1 192.0.2.2 203.0.113.7");
    }
}

#[test]
fn a_line_without_another_header_in_the_key_is_left_out() {
    for name in ["http_cf_connecting_ip", "x_real_ip"] {
        let proxied = log(&format!(r#""ts":1,"ip":"198.51.100.1","{name}":"192.0.2.#""#));
        let file = proxied + r#"{"ts":2,"ip":"10.0.0.9"}"#;
        check(file, &["--trace-key", name], CLIENTS, "192.0.2.1 192.0.2.2");
    }
}

#[test]
fn a_rare_header_does_not_hide_the_one_with_the_clients() {
    for address in ["198.51.100.1", "203.0.113.7"] {
        let rare = format!(r#"{{"ts":2,"ip":"198.51.100.1","true_client_ip":"{address}"}}"#);
        let file = log(r#""ts":1,"ip":"198.51.100.1","xff":"192.0.2.#""#) + &rare;
        assert_eq!(read(file, &[], CLIENTS).unwrap().forwarded_field(), Some("xff"));
    }
}

#[test]
fn a_header_without_other_clients_is_not_offered() {
    for header in [
        r#""http_cf_connecting_ip":"192.0.2.#","realip_remote_addr":"198.51.100.1""#,
        r#""x_forwarded_for":"192.0.2.#, 198.51.100.1""#,
        r#""x_forwarded_for":"192.0.2.#, 198.51.100.1","x_real_ip":"198.51.100.1""#,
        r#""x_real_ip":"-""#,
    ] {
        let file = log(&format!(r#""ts":1,"remote_addr":"192.0.2.#",{header}"#));
        assert_eq!(
            read(file, &[], CLIENTS).unwrap().forwarded_field(),
            None,
            "{header}"
        );
    }
}

#[test]
fn hashed_addresses_are_read_beside_a_header_that_has_addresses() {
    let hashed = log(r#""ts":1,"remote_ip":"f#","headers":{"X-Forwarded-For":["192.0.2.#"]}"#);
    check(&hashed, &[], CLIENTS, "f1 f2");

    let hashed_header = log(r#""ts":1,"remote_ip":"192.0.2.1","cf_connecting_ip":"f#""#);
    check(
        hashed_header,
        &["--trace-key", "cf_connecting_ip"],
        CLIENTS,
        "f1 f2",
    );
}

#[test]
fn the_status_is_found_under_the_names_of_common_proxies() {
    for status in [
        r#""response_code":404,"response_code_details":"via_upstream""#,
        r#""EdgeResponseStatus":404,"OriginResponseStatus":200"#,
        r#""elb_status_code":404,"target_status_code":"-""#,
        r#""response_status":"404""#,
        r#""properties":{"httpStatusCode":"404"}"#,
        r#""http.response.status_code":404"#,
        r#""status":"info","response":{"status":404}"#,
    ] {
        let trace = read(log(&format!(r#""path":"/",{status}"#)), &[], OBJECTS).unwrap();
        assert_eq!(trace.found_keys(), Some(&[false][..]), "{status}");
    }

    let other_codes = read(log(r#""path":"/","response_code":0"#), &[], OBJECTS).unwrap();
    assert_eq!(other_codes.found_keys(), None);
}
