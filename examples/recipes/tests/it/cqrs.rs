//! The recipe for CQRS that needs no server.

use std::fs;

use testkit::Scratch;

use crate::process::run;

#[test]
fn an_erased_customer_keeps_her_revenue_and_the_store_has_no_address() {
    let data = Scratch::new().unwrap();
    for storage in [String::new(), format!("'{}'", data.path().display())] {
        let lines = run(env!("CARGO_BIN_EXE_erasable_data"), &storage);
        assert_eq!(
            lines,
            [
                "an erased customer paid 500 cents",
                "bob@example.org paid 300 cents"
            ]
        );
    }

    let files = fs::read_dir(data.path()).unwrap();
    let bytes: Vec<u8> = files
        .flat_map(|file| fs::read(file.unwrap().path()).unwrap())
        .collect();
    let stored = String::from_utf8_lossy(&bytes);
    assert!(stored.contains(r#""cents":500"#), "the events are readable");
    assert!(!stored.contains("example.org"));
}
