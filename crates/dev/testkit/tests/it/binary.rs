use std::{env, process::Command};

use testkit::Binary;

const SHELL: Binary = Binary::new("/bin/sh");

/// Set in a child process that ignores SIGINT.
const IGNORES: &str = "TESTKIT_IGNORES_INTERRUPTS";

#[test]
fn flags_in_quotes_are_one() {
    let ended = SHELL.run(r#"-c 'echo "$@"; echo $# >&2; exit 3' sh  a 'b  c'"#);
    assert_eq!(
        (ended.code, ended.stdout.as_str(), ended.stderr.as_str()),
        (Some(3), "a b  c\n", "2\n")
    );
}

#[test]
fn what_came_before_the_interrupt_is_kept() {
    let run = SHELL.start(
        r#"-c 'trap "echo partial; exit 130" INT; printf "1\n2\n" >&2; while sleep 0.01; do :; done'"#,
    );
    let ended = run.under_way().interrupt();
    assert_eq!(
        (ended.code, ended.stdout.as_str(), ended.stderr.as_str()),
        (Some(130), "partial\n", "1\n2\n")
    );
}

#[test]
fn an_interrupt_is_heeded_where_the_test_ignores_it() {
    if env::var_os(IGNORES).is_some() {
        let ended = SHELL.run("-c 'kill -INT $$; echo ignored'");
        assert_eq!((ended.code, ended.stdout.as_str()), (None, ""));
        return;
    }

    // Ignore SIGINT, as in a background job of a shell.
    let again = Command::new("/bin/sh")
        .args(["-c", r#"trap "" INT; exec "$0" "$@""#])
        .arg(env::current_exe().unwrap())
        .args([
            "--exact",
            "binary::an_interrupt_is_heeded_where_the_test_ignores_it",
        ])
        .env(IGNORES, "1")
        .output()
        .unwrap();

    let said = String::from_utf8_lossy(&again.stdout);
    assert!(again.status.success() && said.contains("1 passed"), "{said}");
}
