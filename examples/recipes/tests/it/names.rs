//! Checks that you can copy all recipes into one service.

use std::{collections::HashMap, fs};

/// If two kinds of saga shared a log, the second would report an order as completed without running.
#[test]
fn no_two_recipes_open_the_same_data() {
    let mut owners = HashMap::new();
    for file in fs::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/src/bin")).unwrap() {
        let path = file.unwrap().path();
        for data in fs::read_to_string(&path).unwrap().lines().filter_map(opened) {
            let other = owners.insert(data.clone(), path.clone());
            assert_eq!(other, None, "{} also opens {data}", path.display());
        }
    }
    assert!(owners.contains_key("saga::orders"), "{owners:?}");
}

/// Returns `saga::orders` for a line with `saga::open(&backend, "orders")`.
fn opened(line: &str) -> Option<String> {
    let (before, arguments) = line.split_once("open(&")?;
    let pattern = before.rsplit([' ', '(']).next()?;
    let name = arguments.split_once(", \"")?.1.split('"').next()?;
    Some(format!("{pattern}{name}"))
}
