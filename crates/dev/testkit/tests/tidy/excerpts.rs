//! Checks that the Rust blocks that rustdoc ignores in Markdown are excerpts of code that we compile.

use crate::{
    report,
    source::{Source, pages, sources},
};

/// Finds the `rust,ignore` blocks of `page` that are in none of the Rust files among `files`.
fn unchecked_blocks(page: &Source, files: &[Source]) -> Vec<String> {
    let mut findings = Vec::new();
    let mut lines = (1..).zip(page.text.lines().map(str::trim));
    while let Some((number, line)) = lines.next() {
        if !(line.starts_with("```") && line.contains("ignore")) {
            continue;
        }

        let rest = lines.by_ref().map(|(_, line)| line);
        let block: Vec<_> = rest.take_while(|line| *line != "```").collect();
        let block = block.join("\n");

        let mut programs = files.iter().filter(|file| file.path.ends_with(".rs"));
        if !programs.any(|program| has_excerpt(&program.text, &block)) {
            findings.push(page.at(
                number,
                "no Rust file has this block: copy it from an example or a test",
            ));
        }
    }

    findings
}

/// Ignores white space, because a page may break lines differently. The excerpt has to start a line, so that a
/// comment does not count.
fn has_excerpt(code: &str, excerpt: &str) -> bool {
    let first_word = excerpt.split([' ', '\n', '.', '(']).next().unwrap_or_default();
    code.match_indices(first_word).any(|(offset, _)| {
        let (before, rest) = code.split_at(offset);
        let starts_line = before.is_empty() || before.trim_end_matches(' ').ends_with('\n');
        let mut rest = visible(rest);
        starts_line && visible(excerpt).all(|byte| rest.next() == Some(byte))
    })
}

fn visible(text: &str) -> impl Iterator<Item = u8> {
    text.bytes().filter(|byte| !byte.is_ascii_whitespace())
}

#[test]
fn ignored_blocks_are_excerpts_of_compiled_code() {
    let findings: Vec<_> = pages()
        .flat_map(|page| unchecked_blocks(page, sources()))
        .collect();
    report(&findings);
}

#[test]
fn a_block_that_differs_from_the_code_is_found() {
    let page = Source::new(
        "README.md",
        "```rust\nother();\n```\n```rust,ignore\nbank.pay(1);\n```\n",
    );
    let check = |path, code| unchecked_blocks(&page, &[Source::new(path, code)]).len();

    assert_eq!(check("main.rs", "fn main() {\n    bank\n        .pay(1);\n}"), 0);
    assert_eq!(check("main.rs", "bank.pay(2);"), 1);
    assert_eq!(check("main.rs", "bank.pay("), 1);
    assert_eq!(check("main.rs", "// bank.pay(1);"), 1);
    assert_eq!(check("other.md", "bank.pay(1);"), 1);
}
