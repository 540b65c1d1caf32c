//! The JSON reports of the load tests, as the library `bench` reads them. The command writes them.

use std::fs;

use bench::Report;

use crate::{
    Result,
    kind::{Kind, Medium},
    site::Place,
};

pub(super) fn kinds() -> Vec<Kind> {
    vec![Kind::new("reports", "760baa3", &[Medium::Files], check)]
}

async fn check(place: &Place) -> Result {
    let mut names = Vec::new();
    for entry in fs::read_dir(place.path("reports"))? {
        let file = entry?.file_name().into_string().unwrap();
        names.extend(file.strip_suffix(".json").map(str::to_owned));
    }
    assert!(names.len() >= 4, "{names:?}");

    for name in names {
        let file = format!("reports/{name}.json");
        let report: Report =
            serde_json::from_slice(&place.read(&file)?).map_err(|error| format!("{file}: {error}"))?;
        assert_eq!((report.schema, &report.benchmark), (1, &name));

        let classified: u64 = report.classes.iter().map(|class| class.count).sum();
        assert!(classified > 0, "{file}");
        assert_eq!(classified, report.summary.operations, "{file}");
        assert!(report.latency().unwrap().at(0.99).is_some(), "{file}");
        assert!(report.invariants.iter().all(|invariant| invariant.held), "{file}");

        assert!(!report.to_string().is_empty(), "{file}");
        assert!(
            bench::html::render(&report).starts_with("<!DOCTYPE html>"),
            "{file}"
        );
    }
    Ok(())
}
