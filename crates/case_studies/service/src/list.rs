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

use crate::{Problem, page::grouped, quote, request, response, search_text::SearchText};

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

    /// Whether one of the `fields` of an item contains the text, whatever its case and accents are. Without a
    /// text, every item matches.
    pub fn matches(&self, fields: impl IntoIterator<Item = impl AsRef<str>>) -> bool {
        self.text.is_empty() || fields.into_iter().any(|field| self.wanted.is_in(field.as_ref()))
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

/// What surrounds a list on a web page: the filter above it, and below it how much is shown, and the links to
/// other pages.
///
/// The filter and the links load the page at `path`. For a list that the script fills with `pagedList`, set only
/// `id` and `hint`.
#[derive(Clone, Debug, Default)]
pub struct Frame<'a> {
    /// The id of the element around it all.
    pub id: &'a str,
    /// What the filter looks for, such as `Part of a name`.
    pub hint: &'a str,
    /// The path of the web page, relative to the public URL and without a query.
    pub path: &'a str,
    /// Other parameters of the web page, which the filter and the links keep.
    pub parameters: &'a [(&'a str, &'a str)],
    /// The text of the filter.
    pub text: &'a str,
    /// Whether a page precedes this one.
    pub has_previous: bool,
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
        html! {
            div.list id=(self.id) {
                form role="search" action={ "./" (self.path) } {
                    @for (name, value) in self.parameters { input type="hidden" name=(name) value=(value); }
                    input name="q" type="search" value=(self.text) aria-label=(self.hint) placeholder=(self.hint);
                    button.quiet { "Find" }
                }
                div.scroll { (table) }
                // The script shows and hides the links, so all of them are there.
                p.pager {
                    span.count { (self.count()) }
                    a.first href=(self.link(None)) hidden[!self.has_previous] { "First page" }
                    a.previous href=(self.link(None)) hidden { "Previous page" }
                    a.next href=(self.link(self.next.as_deref())) hidden[self.next.is_none()] { "Next page" }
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
            (_, Some(total), _) if total > shown => {
                format!("Showing {} of {}.", grouped(shown), grouped(total))
            }
            (0, _, Some(_)) => "Nothing found so far.".to_owned(),
            (0, _, None) => "Nothing found.".to_owned(),
            (_, _, Some(_)) => format!("Showing {}; there are more.", grouped(shown)),
            (_, _, None) => String::new(),
        }
    }

    fn link(&self, after: Option<&str>) -> String {
        let mut query = form_urlencoded::Serializer::new(String::new());
        query.extend_pairs(self.parameters);
        if !self.text.is_empty() {
            query.append_pair("q", self.text);
        }
        if let Some(after) = after {
            query.append_pair("after", after);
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
