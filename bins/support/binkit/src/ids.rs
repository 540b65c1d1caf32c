//! Gives the invariants, facts and ceilings of a report their stable ids, at the place where each is created.
//!
//! These types of `bench` have a name but no field for an id, and adding one would break programs that construct
//! them. So [`with_id`] records the id of a name for the whole process, which runs only one command, and
//! [`measure`](crate::measure) copies the records into the report.
//!
//! Scripts look entries up by id or by name, so neither may change. docs/report-ids.csv lists both. To reword an
//! entry, keep its name and use [`with_label`].

use std::{
    collections::BTreeMap,
    sync::{Mutex, PoisonError},
};

use bench::ExtendedReport;

/// The id and the label of each name.
static IDS: Mutex<BTreeMap<String, (&str, Option<&str>)>> = Mutex::new(BTreeMap::new());

/// Gives `id` to the entry called `name`, and returns the name.
pub fn with_id<N: AsRef<str>>(id: &'static str, name: N) -> N {
    record(id, name.as_ref(), None);
    name
}

/// Like [`with_id`], but people see `label` instead of the name.
pub fn with_label<N: AsRef<str>>(id: &'static str, name: N, label: &'static str) -> N {
    record(id, name.as_ref(), Some(label));
    name
}

pub(crate) fn apply(report: &mut ExtendedReport) {
    for (name, (id, label)) in &*IDS.lock().unwrap_or_else(PoisonError::into_inner) {
        report.set_id(name, id, *label);
    }
}

fn record(id: &'static str, name: &str, label: Option<&'static str>) {
    let mut ids = IDS.lock().unwrap_or_else(PoisonError::into_inner);
    ids.insert(name.to_owned(), (id, label));
}

#[cfg(test)]
mod tests {
    use std::{fs, path::Path};

    /// The Rust code below `directory`, without white space.
    fn code_in(directory: &Path) -> String {
        let read = |path: &Path| match path.extension() {
            Some(extension) if extension == "rs" => {
                fs::read_to_string(path).unwrap().split_whitespace().collect()
            }
            _ if path.is_dir() => code_in(path),
            _ => String::new(),
        };
        fs::read_dir(directory)
            .unwrap()
            .map(|entry| read(&entry.unwrap().path()))
            .collect()
    }

    /// Many entries appear only on some server or after some failure, so this test reads the code. The tests
    /// of `patterns` compare real reports with the same file.
    #[test]
    fn every_published_id_is_still_given_to_its_name() {
        let bins = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
        let code = code_in(&bins);

        let mut missing = Vec::new();
        for line in include_str!("../../../../docs/report-ids.csv").lines().skip(1) {
            let [_commands, id, name] = line.splitn(3, ',').collect::<Vec<_>>()[..] else {
                panic!("{line}");
            };

            // The code builds some names from parts, so only their ids can be found.
            let is_built = name.contains('*') || (id.starts_with("time_to_") && name.contains(','));
            let name: String = name.split_whitespace().filter(|_| !is_built).collect();
            if !code.contains(&format!("\"{id}\",{name}")) {
                missing.push(line);
            }
        }

        assert!(
            missing.is_empty(),
            "published ids and names must not change: {missing:#?}"
        );
    }
}
