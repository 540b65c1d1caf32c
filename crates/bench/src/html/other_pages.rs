//! Pages in the style of the reports, for results that are no report.

use super::{document, escape, markup};

/// Renders a page in the style of the reports, for results that are no report. `title` is plain text.
/// `body` is HTML, such as `<section>` elements with a [`table`] or a `LinePlot`.
#[must_use]
pub fn page(title: &str, body: &str) -> String {
    let title = escape(title);
    document(&title, &format!("<h1>{title}</h1>\n{body}"), "")
}

/// Renders a table of plain texts, which scrolls if it is too wide. The first cell of a row is its header.
/// `label` names the table for screen readers.
#[must_use]
pub fn table(label: &str, headings: &[&str], rows: &[Vec<String>]) -> String {
    let headings: Vec<_> = headings.iter().copied().map(escape).collect();
    let headings: Vec<_> = headings.iter().map(String::as_str).collect();

    let mut body = String::new();
    for (header, cells) in rows.iter().filter_map(|row| row.split_first()) {
        body += &format!("<tr><th scope=\"row\">{}</th>", escape(header));
        for cell in cells {
            body += &format!("<td>{}</td>", escape(cell));
        }
        body += "</tr>\n";
    }

    markup::table(&escape(label), "", &markup::header_cells(&headings), &body)
}
