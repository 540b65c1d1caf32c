//! The list of links on the home page, with its search form and the clicks on each link.
//!
//! A [`Scope`] says whose links the viewer has asked for. [`Text`] escapes a value for HTML. Writing to a
//! `String` cannot fail, so those results are ignored.

use std::fmt::Write;

use service::{
    Problem,
    page::{Text, grouped},
};

use super::{query, truncate_url};
use crate::{
    Code, DetailedLink,
    http::{Service, access::Scope},
    system::{seconds, utc},
};

/// The number of links on a page of the list.
const PAGE_SIZE: usize = 20;

/// The style that truncates a long URL to two lines, for phones.
const TWO_LINES: &str =
    "display:-webkit-box;-webkit-box-orient:vertical;-webkit-line-clamp:2;overflow:hidden";

impl Service {
    /// A page of the links in `scope` that contain `text`, beginning after the link `after`.
    pub(super) async fn list_html(
        &self,
        scope: &Scope,
        text: &str,
        after: Option<&Code>,
    ) -> Result<String, Problem> {
        let links = self.search(scope, text, after, PAGE_SIZE).await?;
        let codes: Vec<Code> = links.iter().map(|found| found.link.code).collect();
        let counts = self.shortener.store().click_counts(&codes).await?;

        let is_first_page = text.is_empty() && after.is_none();
        if links.is_empty() && is_first_page {
            return Ok("<p class=\"soft\">There are no links yet.</p>".to_owned());
        }

        let heading = if scope.is_all {
            "Links of all owners"
        } else if is_first_page {
            "Newest links"
        } else {
            "Links"
        };

        let mut html = format!(
            "<section class=\"card\">\n<h2>{heading}</h2>\n{}<table>\n",
            search_form(scope, text)
        );
        for (found, counts) in links.iter().zip(counts) {
            html += &self.row_html(scope, found, counts.people);
        }
        html += "</table>\n";

        match links.last() {
            None => html += "<p class=\"soft\">No more links.</p>\n",
            // A full page may be followed by another one.
            Some(last) if links.len() == PAGE_SIZE => {
                let mut pairs = vec![("q", text), ("after", last.link.code.as_str())];
                pairs.extend(scope.parameter());
                let _ = writeln!(html, "<p><a href=\"./?{}\">More</a></p>", query(&pairs));
            }
            Some(_) => {}
        }

        Ok(html + "</section>\n")
    }

    /// A row of the table. The short URL links to `CODE+`, which shows where the link leads without
    /// redirecting.
    fn row_html(&self, scope: &Scope, DetailedLink { link, details }: &DetailedLink, clicks: u64) -> String {
        let code = link.code;
        let mut notes = String::new();
        let mut statistics = format!("stats/{code}");

        if !link.is_live(self.shortener.now()) {
            notes += " <span class=\"bad\">expired</span>";
        }
        // A scope has a query parameter only if it is not the viewer's own links.
        let shows_other_owners = scope.parameter().is_some();
        if shows_other_owners {
            let owner = if link.owner.is_empty() {
                "no owner"
            } else {
                &link.owner
            };
            let _ = write!(notes, " <span class=\"soft\">({})</span>", Text(owner));
            let _ = write!(statistics, "?{}", query(&[("owner", &link.owner)]));
        }
        if !details.title.is_empty() {
            let _ = write!(notes, "<br>{}", Text(&details.title));
        }

        format!(
            "<tr><td style=\"overflow-wrap:anywhere\"><a href=\"{code}+\">{short_url}</a>{notes}<br><small style=\"{TWO_LINES}\">{url}</small></td>\
             <td class=\"number\" style=\"white-space:nowrap;width:1%\"><a href=\"{statistics}\">{count} {unit}</a><br><small>{date}</small></td></tr>\n",
            short_url = Text(self.display_url(&code)),
            url = Text(truncate_url(&link.url)),
            count = grouped(clicks),
            unit = if clicks == 1 { "click" } else { "clicks" },
            date = &utc(seconds(link.created))[.."YYYY-MM-DD".len()],
        )
    }
}

fn search_form(scope: &Scope, text: &str) -> String {
    // A search keeps to the links that the page shows.
    let hidden = scope.parameter().map_or_else(String::new, |(name, value)| {
        format!(
            "<input type=\"hidden\" name=\"{name}\" value=\"{}\">",
            Text(value)
        )
    });

    format!(
        "<form action=\"./\" role=\"search\" style=\"display:flex;gap:.5rem;margin-bottom:.75rem\">{hidden}\
         <input name=\"q\" type=\"search\" value=\"{}\" aria-label=\"Part of a name, title or URL\" placeholder=\"Part of a name, title or URL\">\
         <button class=\"quiet\" style=\"flex:none\">Find</button></form>\n",
        Text(text)
    )
}
