//! A load test leaves the links of a service as they are.

use std::fs;

use testkit::{Backend, RedisServer, Scratch, Test, Trials, tests, unique};

use crate::BINARY;

pub(crate) fn trials() -> Trials {
    let on_own_redis = tests![|test, program| test(&RedisServer::builder(program).start()?.url());
        links_with_the_default_name_stay,
    ]
    .on_own_redis(Test::setup);
    let on_postgres = tests![|test, url| test(url); links_in_the_same_tables_stay].on(
        Backend::Postgres,
        Test::setup_if(cfg!(feature = "postgres"), "postgres"),
    );

    tests![links_in_a_directory_stay]
        .and(on_own_redis)
        .and(on_postgres)
        .into()
}

fn links_in_a_directory_stay() {
    let scratch = Scratch::new().unwrap();
    let directory = scratch.path().to_str().unwrap();

    assert_links_stay(directory, "", || {
        for flag in ["--backend", "--data", "--url"] {
            BINARY.refuses(&format!("bench {flag} '{directory}'"), 2, "has links already");
        }
    });
}

fn links_with_the_default_name_stay(url: &str) {
    assert_links_stay(url, "", || load_test(url));
}

fn links_in_the_same_tables_stay(url: &str) {
    assert_links_stay(url, &format!("--name {}", unique("links")), || load_test(url));
}

fn assert_links_stay(backend: &str, name_flag: &str, load_test: impl FnOnce()) {
    let scratch = Scratch::new().unwrap();
    let file = scratch.path().join("links.csv");
    fs::write(&file, "keyword,url\nsale,https://example.com/sale\n").unwrap();

    let service = format!("--backend '{backend}' {name_flag}");
    run(&format!("import '{}' {service}", file.display()));
    let before = run(&format!("export {service}"));
    assert!(before.contains("https://example.com/sale"), "{before}");

    load_test();
    assert_eq!(run(&format!("export {service}")), before);
}

fn load_test(url: &str) {
    run(&format!(
        "bench --backend '{url}' --work create --requests 20 --concurrency 2 --clean-up"
    ));
}

fn run(flags: &str) -> String {
    let ended = BINARY.run(flags);
    assert_eq!(ended.code, Some(0), "{flags}: {ended:?}");
    ended.stdout
}
