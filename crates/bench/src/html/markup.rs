//! The elements that several parts of the page share. All arguments are HTML.

/// A section with a title and an introduction.
pub(super) fn section(title: &str, introduction: &str, body: &str) -> String {
    format!("<section>\n<h2>{title}</h2>\n<p>{introduction}</p>\n{body}</section>\n")
}

/// A table that scrolls if it is too wide. `header_cells` are the cells of its first row.
pub(super) fn table(label: &str, class: &str, header_cells: &str, rows: &str) -> String {
    format!(
        "<div class=\"scroll\" role=\"region\" aria-label=\"{label}\" tabindex=\"0\">\n<table class=\"{class}\">\n\
         <thead><tr>{header_cells}</tr></thead>\n<tbody>\n{rows}</tbody>\n</table>\n</div>\n"
    )
}

/// The headers of columns with these names.
pub(super) fn header_cells(names: &[&str]) -> String {
    names
        .iter()
        .map(|name| format!("<th scope=\"col\">{name}</th>"))
        .collect()
}

/// The header of a column of [bars](bar).
pub(super) const BAR_HEADER: &str = "<td class=\"bar\"></td>";

/// A cell with a bar that fills `width` percent of it.
pub(super) fn bar(class: &str, width: f64) -> String {
    span_bar(class, 0.0, width)
}

/// A cell with a bar between two positions, in percent of its width.
pub(super) fn span_bar(class: &str, from: f64, to: f64) -> String {
    format!(
        "<td class=\"bar\"><svg viewBox=\"0 0 100 8\" preserveAspectRatio=\"none\" aria-hidden=\"true\">\
         <path class=\"track\" d=\"M0 0H100V8H0z\"/><path class=\"{class} area\" d=\"M{from:.2} 0H{to:.2}V8H{from:.2}z\"/></svg></td>"
    )
}
