//! Pages and filters a list, in the API and on a web page. Feature `http`.
//!
//! A request has the parameters `q` (a text to look for), `after` (a *cursor*: where to continue) and `limit`.
//! The response has the items, and in `next` the cursor of the next page, or `null` at the end. It has `total`
//! too, if the number of all matching items is known.
//!
//! ```
//! use service::list::{Listing, Query};
//!
//! let query = Query::parse(&"/towns?q=BERG&limit=1".parse().unwrap(), 100, 1_000)?;
//! let after = query.cursor::<String>()?.unwrap_or_default();
//!
//! let towns = ["Bamberg", "Bonn", "Heidelberg"].into_iter();
//! let found = towns.filter(|town| **town > *after && query.matches([town]));
//! let listing = Listing::cut(found, query.limit, |town| *town);
//! assert_eq!(listing.next, Some("Bamberg"));
//! let response = listing.json("towns"); // {"towns":["Bamberg"],"next":"Bamberg"}
//! # Ok::<(), service::Problem>(())
//! ```

use std::str::FromStr;

use axum::{
    http::{StatusCode, Uri},
    response::Response,
};
use maud::{Html, html};
use serde::{Serialize, Serializer, ser::SerializeMap};
use url::form_urlencoded;

use crate::{Problem, SearchText, page::grouped, quote, request, response};

/// The most cursors of earlier pages that a link carries, and their max length in bytes. Proxies refuse long URLs.
const MAX_TRAIL_CURSORS: usize = 50;
const MAX_TRAIL_LENGTH: usize = 1024;

/// The part of a list that a request asks for.
#[derive(Clone, Debug)]
pub struct Query {
    /// The parameter `q`, trimmed. Empty for all items.
    pub text: String,
    /// The parameter `after`. `None` for the first page.
    pub after: Option<String>,
    /// The most items to return.
    pub limit: usize,
    wanted: SearchText,
}

impl Query {
    /// Reads the parameters `q`, `after` and `limit`.
    ///
    /// # Errors
    ///
    /// Returns a 400 unless the limit is from 1 to `max_limit`.
    pub fn parse(uri: &Uri, default_limit: usize, max_limit: usize) -> Result<Self, Problem> {
        let text = request::parameter(uri, "q").unwrap_or_default();
        let text = text.trim();

        Ok(Self {
            text: text.to_owned(),
            after: request::parameter(uri, "after").filter(|after| !after.is_empty()),
            limit: request::number(uri, "limit", default_limit as u64, 1..=max_limit as u64)? as usize,
            wanted: SearchText::new(text),
        })
    }

    /// Parses the parameter `after`.
    ///
    /// # Errors
    ///
    /// Returns a 400 if it is not a `C`.
    pub fn cursor<C: FromStr>(&self) -> Result<Option<C>, Problem> {
        let Some(after) = &self.after else { return Ok(None) };

        after.parse().map(Some).map_err(|_| {
            let after = quote(after);
            Problem::bad_request(format!(
                "the parameter after takes `next` of the page before, not {after}"
            ))
        })
    }

    /// Whether an item with these `fields` has all words of the text; see [`SearchText::matches`].
    pub fn matches(&self, fields: impl IntoIterator<Item = impl AsRef<str>>) -> bool {
        self.wanted.matches(fields)
    }
}

/// One page of a list of `T`, with cursors of the type `C`.
#[derive(Clone, Debug)]
pub struct Listing<T, C> {
    /// The items of this page.
    pub items: Vec<T>,
    /// The parameter `after` for the next page. `None` at the end.
    pub next: Option<C>,
    /// The number of matching items on all pages, if it is known.
    pub total: Option<u64>,
}

impl<T, C> Listing<T, C> {
    /// Takes the first `limit` items. Pass at least one more if there is one: it shows that a page follows.
    pub fn cut(items: impl IntoIterator<Item = T>, limit: usize, cursor: impl FnOnce(&T) -> C) -> Self {
        let mut rest = items.into_iter();
        let items: Vec<T> = rest.by_ref().take(limit).collect();
        let has_more = items.len() == limit && rest.next().is_some();

        Self {
            next: items.last().filter(|_| has_more).map(cursor),
            items,
            total: None,
        }
    }

    /// Converts the items.
    pub fn map<U>(self, convert: impl FnMut(T) -> U) -> Listing<U, C> {
        Listing {
            items: self.items.into_iter().map(convert).collect(),
            next: self.next,
            total: self.total,
        }
    }
}

impl<T: Serialize, C: Serialize> Listing<T, C> {
    /// The response of the API, with the items in the member `name`.
    pub fn json(&self, name: &str) -> Response {
        response::json(StatusCode::OK, &Named { name, listing: self })
    }
}

/// Which page of a list a [`Frame`] shows, and the way back from there. The default is the first page.
#[derive(Clone, Debug, Default)]
pub struct Position {
    /// The cursor of this page. Empty for the first.
    after: String,
    /// The cursors of the pages before, the nearest last. A cursor leads only forwards, so the links carry these.
    trail: Vec<String>,
    /// Whether the previous cursor can be computed, so that links need no trail.
    is_offset: bool,
}

impl Position {
    /// Reads the parameters `after` and `back` from a link of a [`Frame`]. "Previous page" leads back up to 50 pages.
    #[must_use]
    pub fn of(uri: &Uri) -> Self {
        let pairs = form_urlencoded::parse(uri.query().unwrap_or_default().as_bytes());
        let trail = pairs.filter(|(name, _)| name == "back").take(MAX_TRAIL_CURSORS);

        Self {
            after: request::parameter(uri, "after").unwrap_or_default(),
            trail: trail.map(|(_, cursor)| cursor.into_owned()).collect(),
            is_offset: false,
        }
    }

    /// The position in a list whose cursor is the number of items before a page.
    #[must_use]
    pub fn offset(after: u64, page_size: u64) -> Self {
        let cursor = |offset: u64| {
            if offset == 0 {
                String::new()
            } else {
                offset.to_string()
            }
        };
        Self {
            after: cursor(after),
            trail: vec![cursor(after.saturating_sub(page_size))],
            is_offset: true,
        }
    }

    const fn is_first(&self) -> bool {
        self.after.is_empty()
    }

    /// `None` on the first page, and at the end of the trail.
    fn previous(&self) -> Option<Self> {
        let (after, trail) = self.trail.split_last().filter(|_| !self.is_first())?;
        Some(Self {
            after: after.clone(),
            trail: trail.to_vec(),
            is_offset: self.is_offset,
        })
    }

    fn next(&self, after: &str) -> Self {
        let mut trail = Vec::new();
        if !self.is_offset {
            let mut length = 0;
            let nearest_first = self.trail.iter().chain([&self.after]).rev();
            let fitting = nearest_first.take(MAX_TRAIL_CURSORS).take_while(|cursor| {
                length += cursor.len();
                length <= MAX_TRAIL_LENGTH
            });
            trail.extend(fitting.cloned());
            trail.reverse();
        }

        Self {
            after: after.to_owned(),
            trail,
            is_offset: self.is_offset,
        }
    }
}

/// What surrounds a list on a web page: the filter above it, and below it how much is shown, and the links to
/// other pages.
///
/// The filter and the links load the page at `path`, and after a search the filter has the focus. For a list that the script fills with `pagedList`, set only
/// `id`, `hint` and `empty`.
#[derive(Clone, Debug, Default)]
pub struct Frame<'a> {
    /// The id of the element around it all.
    pub id: &'a str,
    /// What the filter looks for, such as `Part of a name`.
    pub hint: &'a str,
    /// What a list without any items says, such as `No points yet.` The default is `Nothing here yet.`
    pub empty: &'a str,
    /// The path of the web page, relative to the public URL and without a query.
    pub path: &'a str,
    /// Other parameters of the web page, which the filter and the links keep.
    pub parameters: &'a [(&'a str, &'a str)],
    /// The text of the filter.
    pub text: &'a str,
    /// Which page this is.
    pub position: Position,
    /// The number of items on this page. `None` if the script loads them.
    pub shown: Option<usize>,
    /// The cursor of the next page.
    pub next: Option<String>,
    /// The number of matching items on all pages, if it is known.
    pub total: Option<u64>,
}

impl Frame<'_> {
    /// Renders the frame around a table.
    #[must_use]
    pub fn around(&self, table: &Html) -> Html {
        let first = Position::default();
        let previous = self.position.previous();
        let next = self.next.as_deref().map(|after| self.position.next(after));

        html! {
            div.list id=(self.id) data-empty=(self.empty_text()) {
                form role="search" action={ "./" (self.path) } {
                    @for (name, value) in self.parameters { input type="hidden" name=(name) value=(value); }
                    input name="q" type="search" value=(self.text) aria-label=(self.hint) placeholder=(self.hint)
                        autofocus[!self.text.is_empty()];
                    button.quiet { "Find" }
                }
                div.scroll { (table) }
                // The script shows and hides the links, so all of them are there.
                p.pager {
                    span.count { (self.count()) }
                    a.first href=(self.link(&first)) hidden[self.position.is_first()] { "First page" }
                    a.previous href=(self.link(previous.as_ref().unwrap_or(&first))) hidden[previous.is_none()] {
                        "Previous page"
                    }
                    a.next href=(self.link(next.as_ref().unwrap_or(&first))) hidden[next.is_none()] { "Next page" }
                }
            }
        }
    }

    /// Empty for a list that is shown whole. `showPager` in the script has the same words.
    fn count(&self) -> String {
        let Some(shown) = self.shown.map(|shown| shown as u64) else {
            return String::new();
        };

        match (shown, self.total, &self.next) {
            (0, _, None) if !self.position.is_first() => "There is nothing on this page any more.".to_owned(),
            (_, Some(total), _) if total > shown => {
                format!("Showing {} of {}.", grouped(shown), grouped(total))
            }
            (0, _, Some(_)) => "Nothing found so far.".to_owned(),
            (0, _, None) if self.text.is_empty() => self.empty_text().to_owned(),
            (0, _, None) => "Nothing found.".to_owned(),
            (_, _, Some(_)) => format!("Showing {}; there are more.", grouped(shown)),
            (_, _, None) => String::new(),
        }
    }

    const fn empty_text(&self) -> &str {
        if self.empty.is_empty() {
            "Nothing here yet."
        } else {
            self.empty
        }
    }

    fn link(&self, position: &Position) -> String {
        let mut query = form_urlencoded::Serializer::new(String::new());
        query.extend_pairs(self.parameters);
        if !self.text.is_empty() {
            query.append_pair("q", self.text);
        }
        if !position.is_first() {
            query.append_pair("after", &position.after);
            query.extend_pairs(position.trail.iter().map(|cursor| ("back", cursor)));
        }

        match query.finish() {
            query if query.is_empty() => format!("./{}", self.path),
            query => format!("./{}?{query}", self.path),
        }
    }
}

/// A listing as JSON.
struct Named<'a, T, C> {
    name: &'a str,
    listing: &'a Listing<T, C>,
}

impl<T: Serialize, C: Serialize> Serialize for Named<'_, T, C> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let Listing { items, next, total } = self.listing;

        let mut object = serializer.serialize_map(None)?;
        object.serialize_entry(self.name, items)?;
        object.serialize_entry("next", next)?;
        if let Some(total) = total {
            object.serialize_entry("total", total)?;
        }
        object.end()
    }
}
