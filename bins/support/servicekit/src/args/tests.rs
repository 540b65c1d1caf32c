use axum::http::Request;
use clap::Parser;
use service::Role;

use crate::{Service, ServiceArgs};

const SERVICE: Service = Service {
    title: "Boards",
    name: "boards",
    folder: "out/boards",
    cookie: "boards-token",
    open: "change all points",
    servers: &["redis"],
};

#[derive(Parser)]
struct Args {
    #[command(flatten)]
    service: ServiceArgs,
}

fn parse(flags: &str) -> ServiceArgs {
    Args::parse_from(["boards"].into_iter().chain(flags.split_whitespace())).service
}

#[test]
fn a_service_that_others_can_reach_needs_tokens_and_its_proxy() {
    for (flags, missing) in [
        ("--listen 0.0.0.0:8090", "--tokens"),
        ("--listen 0 --public-url http://example.com", "--tokens"),
        ("--listen 0 --trust-proxy 127.0.0.1", "--tokens"),
        ("--listen 0 --trust-proxy none", "--tokens"),
        (
            "--listen 0 --public-url https://example.com --tokens none",
            "--trust-proxy",
        ),
    ] {
        let error = parse(flags).check_exposure(&SERVICE).unwrap_err().0;
        assert!(
            error.starts_with(&format!("{missing} is needed")),
            "{flags}: {error}"
        );
        assert!(error.contains(&format!("{missing} none")), "{flags}: {error}");
    }
}

#[test]
fn a_service_starts_if_it_is_local_or_its_flags_are_complete() {
    let scratch = testkit::Scratch::new().unwrap();
    let tokens = scratch.path().join("tokens");
    std::fs::write(&tokens, "ann 0123456789abcdef\n").unwrap();

    for (flags, has_tokens) in [
        ("", false),
        ("--public-url http://localhost:8090/go", false),
        ("--public-url http://example.com --tokens none", false),
        ("--public-url https://example.com --trust-proxy none", true),
        ("--public-url https://example.com --trust-proxy 127.0.0.1", true),
    ] {
        let mut args = parse(&format!("--listen 0 {flags}"));
        if has_tokens {
            args.tokens = Some(tokens.clone());
        }

        args.check_exposure(&SERVICE).unwrap();
        let access = args.access(&SERVICE, args.listen).unwrap();
        assert_eq!(access.has_tokens(), has_tokens, "{flags}");
    }
}

#[test]
fn only_tokens_none_lets_the_clients_of_a_proxy_in() {
    let forwarded = Request::get("/").header("x-forwarded-for", "203.0.113.9");
    let forwarded = forwarded.body(()).unwrap();

    for (flags, is_permitted) in [("", false), ("--tokens none", true)] {
        let args = parse(flags);
        let access = args.access(&SERVICE, args.listen).unwrap();
        assert_eq!(
            access.permit(&forwarded, Role::Read).is_ok(),
            is_permitted,
            "{flags}"
        );
    }
}

#[test]
fn a_name_is_refused_only_where_it_separates_nothing() {
    for (flags, is_refused) in [
        ("--name quiz", true),
        ("--name quiz --data scores", true),
        ("--name quiz --backend ./scores", true),
        ("--data scores", false),
        ("--name boards", false),
        ("--name quiz --backend redis://127.0.0.1", false),
        ("--name quiz --backend redis", false),
        ("--name quiz --backend memory:", false),
    ] {
        assert_eq!(
            parse(flags).check_name_separates(&SERVICE).is_err(),
            is_refused,
            "{flags}"
        );
    }
}
