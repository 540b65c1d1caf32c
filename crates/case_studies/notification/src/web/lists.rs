//! HTTP handlers for the lists: recurring notifications, dead letters and blocked addresses.
//!
//! A page begins after a *position*, which is the key of the last row of the page before. So reading a whole list
//! takes linear time, and rows that come or go meanwhile make it neither skip nor repeat another one.

use std::ops::RangeInclusive;

use axum::{
    body::Bytes,
    extract::{Path, State},
    http::{StatusCode, Uri, header},
    response::IntoResponse,
};
use backends::Result;
use serde_json::json;
use service::{
    SearchText,
    list::{Listing, Query},
    request::{number, parameter},
    response::with_header,
};
use tokio::task::yield_now;
use url::form_urlencoded;

use super::{
    json::{self, HandlerResult},
    state::AppState,
    views::{DeadLetterView, LetterKey, Row},
};
use crate::{
    center::Center,
    notification::{Channel, Channels},
};

const MAX_PAGE_ROWS: usize = 1_000;
/// How many rows are read or changed under the lock of the queue at a time.
const BATCH_ROWS: usize = 256;

/// Selects rows by the parameters of a request. A condition on something that a list lacks has no effect.
pub(super) struct Filter {
    query: Query,
    /// The search for dead letters, and the same without its word for a channel, if it has one.
    phrase: SearchText,
    phrase_in_channel: Option<(Channel, SearchText)>,
    channel: Option<Channel>,
    /// In milliseconds since 1970.
    times: RangeInclusive<u64>,
}

/// `GET` of the list that consists of `R`.
pub(super) async fn page<R: Row>(State(app): State<AppState>, uri: Uri) -> HandlerResult {
    let filter = Filter::parse(&uri)?;
    let limit = filter.query.limit;

    // One more row shows whether there is a next page.
    let rows: Vec<R> = select(&app.center, &filter, filter.query.cursor()?, limit + 1).await?;
    let listing = Listing::cut(rows, limit, R::position);

    // The body is a plain array, so the cursor goes into a header.
    let response = json::response(StatusCode::OK, &listing.items);
    let Some(next) = listing.next else {
        return Ok(response);
    };

    let parameters = form_urlencoded::parse(uri.query().unwrap_or_default().as_bytes());
    let query = form_urlencoded::Serializer::new(String::new())
        .extend_pairs(parameters.filter(|(name, _)| name != "after"))
        .append_pair("after", &next.to_string())
        .finish();
    Ok(with_header(
        response,
        header::LINK,
        &format!("<?{query}>; rel=\"next\""),
    ))
}

/// `POST /dead-letters/{id}/{channel}`.
pub(super) async fn send_again(
    State(app): State<AppState>,
    Path((id, channel)): Path<(u64, Channel)>,
    body: Bytes,
) -> HandlerResult {
    json::refuse_members(&body)?;
    let queue = app.center.queue();

    // The letter would come back, but without the reason for which it has failed.
    let letter = queue.dead_letter(id, channel).await?;
    if let Some(obstacle) = letter.and_then(|letter| app.center.obstacle(&letter)) {
        let text = format!("the letter stays, because {obstacle}");
        return Ok(json::error(StatusCode::CONFLICT, &text));
    }

    if queue.send_again(&[(id, channel)]).await? == 0 {
        return Ok(json::not_found("dead letter"));
    }
    Ok(json::response(StatusCode::ACCEPTED, &json!({ "id": id })))
}

/// `GET /dead-letters/resend`: what a `POST` would do.
pub(super) async fn preview_send_all_again(State(app): State<AppState>, uri: Uri) -> HandlerResult {
    let filter = Filter::parse(&uri)?;
    let mut batches = Batches::new(&app.center, &filter);

    let (mut count, mut kept, mut until) = (0, 0, 0);
    while let Some(letters) = batches.next().await? {
        for letter in letters {
            until = until.max(letter.at);
            match letter.obstacle {
                Some(_) => kept += 1,
                None => count += 1,
            }
        }
    }

    let response = json!({ "count": count, "kept": kept, "until": until });
    Ok(json::response(StatusCode::OK, &response))
}

/// `POST /dead-letters/resend`.
pub(super) async fn send_all_again(State(app): State<AppState>, uri: Uri, body: Bytes) -> HandlerResult {
    json::refuse_members(&body)?;
    let filter = Filter::parse(&uri)?;
    let mut batches = Batches::new(&app.center, &filter);

    let (mut count, mut kept) = (0, 0);
    while let Some(mut letters) = batches.next().await? {
        kept += letters.extract_if(.., |letter| letter.obstacle.is_some()).count();
        count += app.center.queue().send_again(&keys(&letters)).await?;
    }
    Ok(json::response(
        StatusCode::ACCEPTED,
        &json!({ "count": count, "kept": kept }),
    ))
}

/// `POST /dead-letters/discard`.
pub(super) async fn discard(State(app): State<AppState>, uri: Uri, body: Bytes) -> HandlerResult {
    json::refuse_members(&body)?;
    let filter = Filter::parse(&uri)?;
    let mut batches = Batches::new(&app.center, &filter);

    let mut count = 0;
    while let Some(letters) = batches.next().await? {
        count += app.center.queue().discard(&keys(&letters)).await?;
    }
    Ok(json::response(StatusCode::OK, &json!({ "count": count })))
}

/// `DELETE /blocked/{name}`.
pub(super) async fn unblock(
    State(app): State<AppState>,
    Path(name): Path<String>,
    body: Bytes,
) -> HandlerResult {
    json::refuse_members(&body)?;

    // The list has exact names, and two recipients may be named by spellings of one address.
    let recipients = app.recipients();
    let Some(id) = recipients
        .find(&name)
        .or_else(|| recipients.find_any_spelling(&name))
    else {
        return Ok(json::not_found("person"));
    };

    recipients.unblock(id, Channels::ALL).await?;
    Ok(StatusCode::NO_CONTENT.into_response())
}

/// Reads the dead letters that a filter selects, a few at a time.
struct Batches<'a> {
    center: &'a Center,
    filter: &'a Filter,
    /// A letter that fails again at once keeps its position, which is behind this by then. So it is read once.
    after: Option<LetterKey>,
}

impl<'a> Batches<'a> {
    const fn new(center: &'a Center, filter: &'a Filter) -> Self {
        Self {
            center,
            filter,
            after: None,
        }
    }

    async fn next(&mut self) -> Result<Option<Vec<DeadLetterView>>> {
        yield_now().await;
        let letters: Vec<DeadLetterView> = select(self.center, self.filter, self.after, BATCH_ROWS).await?;
        let Some(last) = letters.last() else {
            return Ok(None);
        };

        self.after = Some(last.position());
        Ok(Some(letters))
    }
}

fn keys(letters: &[DeadLetterView]) -> Vec<(u64, Channel)> {
    letters.iter().map(|letter| letter.position().into()).collect()
}

/// The first `max` rows behind `after` that `filter` selects.
async fn select<R: Row>(
    center: &Center,
    filter: &Filter,
    mut after: Option<R::Position>,
    max: usize,
) -> Result<Vec<R>> {
    let mut selected = Vec::new();
    loop {
        let batch = R::read(center, after, BATCH_ROWS).await?;
        let Some(last) = batch.last() else {
            return Ok(selected);
        };
        after = Some(last.position());

        selected.extend(batch.into_iter().filter(|row| row.matches(filter)));
        if selected.len() >= max {
            selected.truncate(max);
            return Ok(selected);
        }

        // A search may read the whole list, and reading never waits.
        yield_now().await;
    }
}

impl Filter {
    fn parse(uri: &Uri) -> Result<Self, json::ErrorResponse> {
        let since = number(uri, "since", 0, 0..=u64::MAX)?;
        let until = number(uri, "until", u64::MAX, 0..=u64::MAX)?;
        let channel = parameter(uri, "channel").map(|name| name.parse());
        let query = Query::parse(uri, MAX_PAGE_ROWS, MAX_PAGE_ROWS)?;

        Ok(Self {
            phrase: SearchText::new(&query.text),
            phrase_in_channel: split_off_channel(&query.text),
            query,
            channel: channel.transpose()?,
            times: since..=until,
        })
    }

    pub(super) fn accepts_texts<'a>(&self, texts: impl IntoIterator<Item = &'a str>) -> bool {
        self.query.matches(texts)
    }

    /// A search also selects the letters to resend or discard, so `Order 1` must not find `Order 2` by a digit of its reason.
    pub(super) fn accepts_letter(&self, channel: Channel, texts: &[&str]) -> bool {
        let is_found = |phrase: &SearchText| texts.iter().any(|text| phrase.is_phrase_in(text));
        let in_channel = self.phrase_in_channel.as_ref();
        is_found(&self.phrase) || in_channel.is_some_and(|(named, rest)| *named == channel && is_found(rest))
    }

    pub(super) fn accepts_channel(&self, channel: Channel) -> bool {
        self.channel.is_none_or(|wanted| wanted == channel)
    }

    pub(super) fn accepts_time(&self, millis: u64) -> bool {
        self.times.contains(&millis)
    }
}

/// Returns the channel that a word of `search` names, and the other words. A part of its name does not count, since `mai` for
/// Maik would find all e-mails.
fn split_off_channel(search: &str) -> Option<(Channel, SearchText)> {
    let mut words: Vec<&str> = search.split_whitespace().collect();
    let (index, channel) = words.iter().enumerate().find_map(|(index, word)| {
        let channel = word.replace('-', "").to_ascii_lowercase().parse().ok()?;
        Some((index, channel))
    })?;

    words.remove(index);
    Some((channel, SearchText::new(&words.join(" "))))
}
