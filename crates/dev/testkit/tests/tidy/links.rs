//! Checks that every relative link in Markdown and in `doc_links.txt` leads to a file, and to a heading in it.
//!
//! Rustdoc checks the links to items, but not those to files and anchors.

use std::{fs, path::Path};

use crate::{
    report,
    source::{Source, pages, root, sources},
};

/// Finds the broken links of a Markdown page.
fn broken_links(page: &Source) -> Vec<String> {
    let directory = root().join(&page.path).with_file_name("");
    let exists = |target: &str| {
        let (file, anchor) = target.split_once('#').unwrap_or((target, ""));
        if file.is_empty() {
            return has_anchor(&page.text, anchor);
        }

        let path = directory.join(file);
        path.exists() && (anchor.is_empty() || has_anchor(&read(&path), anchor))
    };

    findings(page, exists)
}

/// Finds the broken links of a `doc_links.txt`. Its targets are relative to the front page of the API docs,
/// which consists of the crate's README and the comment in `lib.rs`.
fn broken_doc_links(links: &Source) -> Vec<String> {
    let package = root().join(links.package());
    let comment = read(&package.join("src/lib.rs")).replace("//! ", "");
    let front_page = read(&package.join("README.md")) + &comment;

    let exists = |target: &str| {
        if let Some(anchor) = target.strip_prefix('#') {
            return has_anchor(&front_page, anchor);
        }

        // Rustdoc shows the file `src/FILE` of a crate at `../src/CRATE/FILE.html`.
        let Some((name, file)) = target
            .strip_prefix("../src/")
            .and_then(|rest| rest.split_once('/'))
        else {
            return target.contains("::");
        };
        let directory = package.with_file_name(name).join("src");
        file.strip_suffix(".html")
            .is_some_and(|file| directory.join(file).exists())
    };

    findings(links, exists)
}

fn findings(source: &Source, exists: impl Fn(&str) -> bool) -> Vec<String> {
    let mut findings = Vec::new();
    for (number, line) in prose(&source.text) {
        for target in targets(line) {
            if !target.contains("://") && !exists(&target) {
                findings.push(source.at(number, format!("the link to {target} leads nowhere")));
            }
        }
    }
    findings
}

/// Returns the lines outside of code blocks, with their numbers.
fn prose(text: &str) -> impl Iterator<Item = (usize, &str)> {
    let mut in_block = false;
    (1..).zip(text.lines()).filter(move |(_, line)| {
        let is_fence = line.trim_start().starts_with("```");
        in_block ^= is_fence;
        !in_block && !is_fence
    })
}

/// Returns the target of each `[text](target)` in the line, or that of the definition `[label]: target`.
fn targets(line: &str) -> Vec<String> {
    let outside_code: String = line.split('`').step_by(2).collect();
    if let Some((label, target)) = outside_code.split_once("]: ")
        && label.starts_with('[')
        && !label.contains(']')
    {
        return vec![target.to_owned()];
    }

    let starts = outside_code.split("](").skip(1);
    starts
        .filter_map(|rest| Some(rest.split_once(')')?.0.to_owned()))
        .collect()
}

fn has_anchor(markdown: &str, anchor: &str) -> bool {
    prose(markdown)
        .filter(|(_, line)| line.starts_with('#'))
        .any(|(_, heading)| anchor_of(heading) == anchor)
}

/// Derives an anchor as GitHub and rustdoc do: lower case, without punctuation, and with hyphens for spaces.
fn anchor_of(heading: &str) -> String {
    let text = heading.trim_start_matches('#').trim().to_lowercase();
    text.replace(' ', "-")
        .replace(|c: char| !c.is_alphanumeric() && c != '-' && c != '_', "")
}

fn read(path: &Path) -> String {
    fs::read_to_string(path).unwrap_or_default()
}

#[test]
fn every_relative_link_leads_somewhere() {
    let doc_links: Vec<_> = sources()
        .iter()
        .filter(|source| source.path.ends_with("/doc_links.txt"))
        .collect();
    assert!(!doc_links.is_empty(), "no doc_links.txt was found");

    let mut findings: Vec<_> = pages().flat_map(broken_links).collect();
    findings.extend(doc_links.into_iter().flat_map(broken_doc_links));
    report(&findings);
}

#[test]
fn a_link_to_a_missing_file_or_heading_is_found() {
    let check = |text: &str| broken_links(&Source::new("docs/page.md", text)).len();

    assert_eq!(check("[a](../README.md), [`b`](../README.md#limitations)"), 0);
    assert_eq!(check("[a](README.md), [`b`](../README.md#nothing)"), 2);
    assert_eq!(check("[`a`]: ../LICENSE\n[`b`]: ../LICENCE"), 1);
    assert_eq!(check("## Pub/sub, or `a_b`?\n[a](#pubsub-or-a_b)"), 0);
    assert_eq!(check("```sh\n# comment\n```\n[a](#comment)"), 1);
    assert_eq!(check("[a](https://example.org) `b[0](c)`\n```\nd[0](e)\n```"), 0);
}

#[test]
fn a_doc_link_to_a_missing_file_or_heading_is_found() {
    let check = |target: &str| {
        let links = Source::new("crates/saga/src/doc_links.txt", &format!("[`a`]: {target}"));
        broken_doc_links(&links).len()
    };

    for target in [
        "crate::Saga",
        "#files-in-the-repository",
        "../src/saga/lib.rs.html",
    ] {
        assert_eq!(check(target), 0, "{target}");
    }
    for target in ["#nothing", "../src/saga/nothing.rs.html", "../../docs/sagas.md"] {
        assert_eq!(check(target), 1, "{target}");
    }
}
