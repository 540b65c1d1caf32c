//! The JSON reports of the load tests, as the library `bench` reads them. The command writes them.

use std::fs;

use bench::{Highlight, Report};
use serde_json::Value;

use crate::{
    Result,
    kind::{Kind, Medium},
    site::Location,
};

pub(super) fn kinds() -> Vec<Kind> {
    vec![
        Kind::new("reports", "760baa3", &[Medium::Files], check),
        Kind::new("report_headlines", "de6869ea", &[Medium::Files], check_headlines),
        Kind::new("report_example", "de6869ea", &[Medium::Files], check_example),
    ]
}

async fn check(location: &Location) -> Result {
    let mut names = Vec::new();
    for entry in fs::read_dir(location.path("reports"))? {
        let file = entry?.file_name().into_string().unwrap();
        names.extend(file.strip_suffix(".json").map(str::to_owned));
    }
    assert!(names.len() >= 4, "{names:?}");

    for name in names {
        let file = format!("reports/{name}.json");
        let report: Report =
            serde_json::from_slice(&location.read(&file)?).map_err(|error| format!("{file}: {error}"))?;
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

/// A report that lacks these members is read without an error, so they are compared with its JSON.
async fn check_headlines(location: &Location) -> Result {
    for name in ["cache", "rate-limiter", "saga"] {
        let (report, json) = read(location, name)?;
        let subject = serde_json::to_value(&report.subject)?;
        for (member, stored) in json["subject"].as_object().ok_or("no subject")? {
            assert_eq!(&subject[member], stored, "{member} of {name}");
        }

        let stored = json["highlights"].as_array().ok_or("no highlights")?;
        let highlight = |stored: &Value| match text(stored, "kind") {
            "warning" => Highlight::warning(text(stored, "text")),
            _ => Highlight::new(text(stored, "name"), text(stored, "value"), text(stored, "note")),
        };
        assert_eq!(
            report.highlights,
            stored.iter().map(highlight).collect::<Vec<_>>()
        );

        let result = stored.iter().find(|stored| stored["kind"] == "result");
        let value = text(result.ok_or("no result")?, "value");
        assert!(bench::html::render(&report).contains(value), "{value} of {name}");
    }
    Ok(())
}

async fn check_example(location: &Location) -> Result {
    let (report, json) = read(location, "saga")?;
    let (example, stored) = (report.example.as_ref().ok_or("no example")?, &json["example"]);
    assert_eq!(example.title, text(stored, "title"));
    assert_eq!(example.introduction, text(stored, "introduction"));

    let events = stored["events"].as_array().ok_or("no events")?;
    assert!(events.len() > 1 && events.len() == example.events.len());
    for (event, stored) in example.events.iter().zip(events) {
        assert_eq!(event.text, text(stored, "text"));
        assert_eq!(Some(event.at_ns), stored["at_ns"].as_u64());
    }

    assert!(bench::html::render(&report).contains(&example.title));
    Ok(())
}

fn read(location: &Location, name: &str) -> Result<(Report, Value)> {
    let bytes = location.read(&format!("reports/{name}.json"))?;
    Ok((serde_json::from_slice(&bytes)?, serde_json::from_slice(&bytes)?))
}

fn text<'a>(object: &'a Value, member: &str) -> &'a str {
    object[member].as_str().unwrap()
}
