//! The list of links on the home page, with its filter and the clicks on each link.
//!
//! A [`Scope`] says whose links the viewer has asked for.

use axum::http::Uri;
use maud::{Html, html};
use service::{
    Problem,
    list::{Frame, Position, Query},
    page::grouped,
};
use url::form_urlencoded::{self, Serializer};

use super::{path_with, truncate_url};
use crate::{
    Code, DetailedLink,
    http::{Service, access::Scope},
    system::{seconds, utc},
};

/// The number of links on a page of the list.
const PAGE_SIZE: usize = 20;

/// The search and the page of the list from which the viewer has come to a link, so that its page can lead back there.
pub(super) struct Origin {
    /// The query of the home page.
    query: String,
}

impl Origin {
    /// The name of the parameter and of the hidden field that pass it on.
    pub(super) const NAME: &str = "list";

    /// Keeps only the parameters of the list, since anyone can make a link with any query.
    pub(super) fn new(query: &str) -> Self {
        let is_of_list = |name: &str| matches!(name, "all" | "owner" | "q" | "after" | "back");
        let pairs = form_urlencoded::parse(query.as_bytes()).filter(|(name, _)| is_of_list(name));
        Self {
            query: Serializer::new(String::new()).extend_pairs(pairs).finish(),
        }
    }

    /// The path of the preview of a link.
    pub(super) fn preview_path(&self, code: &Code) -> String {
        let parameter = (!self.query.is_empty()).then_some((Self::NAME, &*self.query));
        path_with(&format!("{code}+"), parameter)
    }

    /// The path of the list. For a viewer who has come from elsewhere, it has all links of `scope`.
    pub(super) fn list_path(&self, scope: &Scope) -> String {
        if self.query.is_empty() {
            path_with("", scope.parameter())
        } else {
            format!("?{}", self.query)
        }
    }

    pub(super) fn hidden_field(&self) -> Html {
        html! { input type="hidden" name=(Self::NAME) value=(self.query); }
    }
}

/// The page of the links in `scope` that the parameters `q` and `after` of `uri` ask for.
pub(super) async fn render(service: &Service, scope: &Scope, uri: &Uri) -> Result<Html, Problem> {
    let query = Query::parse(uri, PAGE_SIZE, PAGE_SIZE)?;
    let listing = service.list(scope, &query).await?;
    let codes: Vec<Code> = listing.items.iter().map(|found| found.link.code).collect();
    let counts = service.shortener.store().click_counts(&codes).await?;

    let is_newest = query.text.is_empty() && query.after.is_none();
    if listing.items.is_empty() && is_newest {
        return Ok(html! { p.soft { "There are no links yet." } });
    }

    let heading = if scope.is_all {
        "Links of all owners"
    } else if is_newest {
        "Newest links"
    } else {
        "Links"
    };
    let scope_parameter = scope.parameter();
    let frame = Frame {
        id: "links",
        hint: "Part of a name, title or URL",
        parameters: scope_parameter.as_slice(),
        text: &query.text,
        position: Position::of(uri),
        shown: Some(listing.items.len()),
        next: listing.next,
        ..Frame::default()
    };
    let origin = Origin::new(uri.query().unwrap_or_default());
    let table = html! {
        table {
            @for (found, counts) in listing.items.iter().zip(counts) {
                (row(service, scope, &origin, found, counts.people))
            }
        }
    };

    Ok(html! { section.card { h2 { (heading) } (frame.around(&table)) } })
}

/// A row of the table. The short URL links to `CODE+`, which shows where the link leads without redirecting.
fn row(service: &Service, scope: &Scope, origin: &Origin, found: &DetailedLink, clicks: u64) -> Html {
    let DetailedLink { link, details } = found;
    // A scope has a query parameter only if it is not the viewer's own links.
    let owner = scope.parameter().map(|_| ("owner", &*link.owner));
    let created = utc(seconds(link.created));

    html! {
        tr {
            td {
                a href=(origin.preview_path(&link.code)) { (service.display_url(&link.code)) }
                @if !link.is_live(service.shortener.now()) { " " span.bad { "expired" } }
                @if owner.is_some() {
                    " " span.soft { "(" @if link.owner.is_empty() { "no owner" } @else { (link.owner) } ")" }
                }
                @if !details.title.is_empty() { br; (details.title) }
                small.two-lines { (truncate_url(&link.url)) }
            }
            td.number {
                a href=(path_with(&format!("stats/{}", link.code), owner)) {
                    (grouped(clicks)) @if clicks == 1 { " click" } @else { " clicks" }
                }
                br;
                small { (created[.."YYYY-MM-DD".len()]) }
            }
        }
    }
}
