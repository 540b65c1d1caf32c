//! Reads a notification as a service posts it, checks it, and makes a [`Notification`] for each recipient.
//!
//! Everything is checked before a recipient is added, so a request that is not valid leaves nothing behind.

use std::{collections::BTreeMap, time::Duration};

use backends::{Error, ErrorKind, Result};
use hashbrown::HashSet;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, value::RawValue};
use service::quote;

use super::{
    contact::{new_recipient, parse_address},
    json,
    state::AppState,
    timing::Timing,
};
use crate::{
    address::split_list,
    content::Content,
    invalid,
    notification::{Channel, Channels, Notification, Priority, RecipientId, Route},
    profile::Profile,
    recipients::Recipients,
};

const MAX_RECIPIENTS: usize = 1_000;
/// The limit for the size of a content, times its recipients.
const MAX_REQUEST_BYTES: usize = 8 << 20;
/// The limit for the contents of all notifications in progress, which are in memory.
const MAX_QUEUE_BYTES: usize = 256 << 20;

/// A notification, as a service posts it.
///
/// The service accepts some more than this type can express: `to` may be a list, the values of `fields` may
/// be numbers and booleans, and there are the members `repeat`, `until` and `digest_s`. The
/// [overview](crate#as-a-service) describes them.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct NewNotification {
    /// The name of the recipient, who is added if the name is new. If that is an e-mail address like
    /// `ada@example.com`, or a phone number like `+493012345678`, messages go there until the recipient gets
    /// other addresses. Several addresses may be separated by commas.
    pub to: Box<str>,
    /// The name of a category. The default is the one that was first when the data was created.
    pub category: Option<Box<str>>,
    /// `critical`, `high`, `normal` or `low`; `normal` if it is missing.
    pub priority: Option<Priority>,
    /// `email`, `sms` and `push`; all of them if it is missing.
    pub channels: Option<Vec<Channel>>,
    /// Sends over the first of `channels` that succeeds. The next one is tried after this many seconds, or
    /// once one has failed.
    pub first_within_s: Option<u32>,
    /// The subject of a message without a template.
    pub subject: Option<Box<str>>,
    /// The text of a message without a template.
    pub text: Option<Box<str>>,
    /// The name of a template.
    pub template: Option<Box<str>>,
    /// The values of the template's fields.
    pub fields: BTreeMap<Box<str>, Box<str>>,
    /// When it is due: `2027-03-28T09:00` by the clocks of `zone`, or of the recipient if that is missing; or
    /// a time with an offset.
    pub at: Option<Box<str>>,
    /// A time zone like `Europe/Berlin`.
    pub zone: Option<Box<str>>,
    /// How many seconds after its due time it is still sent.
    pub within_s: Option<u64>,
    /// The tenant that sends it.
    pub tenant: u32,
    /// The idempotency key. It can also be the header `Idempotency-Key`.
    pub key: Option<Box<str>>,
}

/// A posted notification, with all of its members.
#[derive(Debug)]
pub(super) struct Posted {
    /// The member `to`, which has one name unless it is a list.
    to: Vec<Box<str>>,
    pub(super) is_list: bool,
    pub(super) timing: Timing,
    /// The other members. Those that `to` and `timing` have are empty here.
    pub(super) members: NewNotification,
}

/// A notification for one of the recipients of a request.
#[derive(Debug)]
pub(super) struct Addressed {
    pub(super) notification: Notification,
    /// The recipient has no address for it yet, or only blocked ones.
    pub(super) is_unreachable: bool,
    /// Its channels on which the recipient's address is blocked.
    pub(super) blocked: Channels,
}

/// A recipient of a request, who may have to be added.
struct Target {
    name: String,
    profile: Profile,
    /// `None` for a new recipient.
    id: Option<RecipientId>,
}

/// What two targets have in common if they are the same recipient.
#[derive(PartialEq, Eq, Hash)]
enum Identity {
    Known(RecipientId),
    /// The name, in lower case if it is an address.
    New(String),
}

/// The member `fields`, with each value as it is written. A parsed `19.90` would have lost its zero.
#[derive(Deserialize)]
struct RawFields {
    #[serde(default)]
    fields: BTreeMap<Box<str>, Box<RawValue>>,
}

impl Posted {
    pub(super) fn parse(body: &[u8]) -> Result<Self> {
        let mut members: Map<String, Value> = json::parse(body).map_err(|error| {
            let cause = json::bare_message(&error);
            invalid(
                "read",
                format!(r#"{cause}; write it like {{"to": "ada", "text": "Hi"}}"#),
            )
        })?;

        // A missing `to` becomes `null`, which fails below with the same message as any other wrong type.
        let to = members.remove("to").unwrap_or_default();
        let is_list = to.is_array();
        let to = if is_list { to } else { Value::Array(vec![to]) };
        let to = serde_json::from_value(to).map_err(|_| {
            invalid(
                "read",
                r#""to" must be a recipient's name or address, or a list of names and addresses"#,
            )
        })?;

        // The members that `NewNotification` cannot express are taken out first, since it refuses unknown
        // ones.
        let timing = Timing::take_from(&mut members)?;
        // `fields` is read from the body again, where its numbers are still as they were written.
        let has_fields = members.remove("fields").is_some();
        let mut other_members: NewNotification =
            json::parse_members(&members).map_err(mention_timing_members)?;
        if has_fields {
            other_members.fields = parse_fields(body)?;
        }

        Ok(Self {
            to,
            is_list,
            timing,
            members: other_members,
        })
    }

    /// What the request asks for apart from its recipients, whatever the order and the spacing of its members.
    /// A `Notification` would not do: its times depend on when the request arrives.
    pub(super) fn canonical_form(&self) -> String {
        let members = NewNotification {
            key: None,
            ..self.members.clone()
        };
        serde_json::json!([members, self.timing.without_times()]).to_string()
    }

    /// Makes a notification for each recipient, and adds those that are new. A recipient that is named twice
    /// gets one.
    pub(super) async fn to_notifications(
        &self,
        app: &AppState,
        max_recipients: usize,
    ) -> Result<Vec<Addressed>> {
        let common = self.without_recipient(app)?;
        let targets = self.targets(app.recipients(), max_recipients.min(MAX_RECIPIENTS))?;
        check_size(app, &common, targets.len())?;

        let now = app.center.clock().now();
        let mut addressed = Vec::with_capacity(targets.len());
        for target in &targets {
            let mut notification = common.clone();
            self.timing.apply(target.profile.zone, now, &mut notification)?;

            check_has_address(app, target, &notification)?;
            addressed.push(Addressed::new(app, target, notification));
        }

        // All checks have passed, so new recipients may be added now.
        let mut new_names = Vec::new();
        let mut new_ids = Vec::new();
        for (target, Addressed { notification, .. }) in targets.iter().zip(&mut addressed) {
            if let Some(id) = target.id {
                notification.to = id;
            } else {
                new_names.push(&*target.name);
                new_ids.push(&mut notification.to);
            }
        }
        for (to, id) in new_ids.into_iter().zip(app.find_or_add_all(&new_names).await?) {
            *to = id;
        }
        Ok(addressed)
    }

    /// Builds the part of the notification that is the same for all recipients.
    fn without_recipient(&self, app: &AppState) -> Result<Notification> {
        let posted = &self.members;
        let category = app.recipients().configured_category(posted.category.as_deref())?;

        let channels = posted.channels.as_deref().unwrap_or(&Channel::ALL);
        if channels.is_empty() {
            return Err(invalid(
                "read",
                r#""channels" names none of the channels; list at least one"#,
            ));
        }
        let route = match posted.first_within_s {
            Some(seconds) => Route::first(channels, Duration::from_secs(seconds.into())),
            None => Route::all(channels.iter().copied().collect()),
        };

        // The recipient 0 is a placeholder, which `to_notifications` replaces.
        Ok(Notification::new(RecipientId(0))
            .category(category)
            .priority(posted.priority.unwrap_or(Priority::Normal))
            .route(route)
            .tenant(posted.tenant)
            .content(self.content(app)?))
    }

    fn content(&self, app: &AppState) -> Result<Content> {
        let posted = &self.members;
        let content = match (&posted.template, &posted.subject, &posted.text) {
            (Some(template), None, None) => Content {
                template: template.clone(),
                fields: posted.fields.clone().into_iter().collect(),
            },
            (None, subject, Some(text)) => {
                let subject = subject.as_deref().unwrap_or_default();
                refuse_placeholders(&posted.fields, [subject, text])?;
                Content::message(subject, text)
            }
            _ => {
                return Err(invalid(
                    "read",
                    r#"the request must say either "text" (with an optional "subject") or "template" (with optional "fields")"#,
                ));
            }
        };

        // Render it once now, so that the sender learns of a missing template or field. It is rendered again
        // when it is sent.
        let rendered = app.templates.render(&content)?;
        if !self.timing.is_digest() {
            return Ok(content);
        }

        // A digest merges several notifications, which may have different templates. So each is stored as it
        // was rendered, with its values escaped in the HTML.
        let mut item = Content::message(&rendered.subject, &rendered.text);
        item.fields
            .push((Content::RENDERED_HTML.into(), rendered.html.into()));
        Ok(item)
    }

    /// The distinct recipients that `to` names. Fails if there are none, or more than `max`.
    fn targets(&self, recipients: &Recipients, max: usize) -> Result<Vec<Target>> {
        let names: Vec<&str> = self.to.iter().flat_map(|to| names_in(recipients, to)).collect();

        let mut seen = HashSet::new();
        let mut targets = Vec::new();
        for name in names {
            let target = Target::find(recipients, name)?;
            if seen.insert(target.identity()) {
                targets.push(target);
            }
            if targets.len() > max {
                return Err(invalid(
                    "read",
                    format!(r#""to" names too many recipients; the maximum here is {max}"#),
                ));
            }
        }

        if targets.is_empty() {
            return Err(invalid("read", r#""to" must name at least one recipient"#));
        }
        Ok(targets)
    }
}

impl Addressed {
    /// A blocked address is reported but not refused, since one bounce must not stop a whole list.
    fn new(app: &AppState, target: &Target, notification: Notification) -> Self {
        let all_blocked = target
            .id
            .map_or(Channels::NONE, |id| app.recipients().blocked_channels(id));
        let route = notification.route;
        let can_reach =
            |channel| !all_blocked.contains(channel) && app.center.can_reach(channel, &target.profile);

        Self {
            notification,
            is_unreachable: !route.order().any(can_reach),
            blocked: route
                .order()
                .filter(|channel| all_blocked.contains(*channel))
                .collect(),
        }
    }
}

impl Target {
    fn find(recipients: &Recipients, name: &str) -> Result<Self> {
        if let Some(id) = recipients.find_any_spelling(name) {
            let profile = recipients.profile(id).unwrap_or_default();
            return Ok(Self {
                name: name.to_owned(),
                profile,
                id: Some(id),
            });
        }

        let (name, profile) = new_recipient(name);
        Recipients::check_name(&name)?;
        Ok(Self {
            name,
            profile,
            id: None,
        })
    }

    fn identity(&self) -> Identity {
        // A new recipient has an address only if the name is one.
        let is_address = !self.profile.channels().is_empty();
        match self.id {
            Some(id) => Identity::Known(id),
            None if is_address => Identity::New(self.name.to_lowercase()),
            None => Identity::New(self.name.clone()),
        }
    }
}

/// Refuses a message that has the placeholder of one of its `fields`. Only templates are filled in, so the
/// recipient would read the placeholder. Other fields beside a text do no harm.
fn refuse_placeholders(fields: &BTreeMap<Box<str>, Box<str>>, texts: [&str; 2]) -> Result<()> {
    let mut placeholders = texts
        .into_iter()
        .flat_map(|text| text.split("{{").skip(1))
        .filter_map(|rest| rest.split_once("}}"))
        .map(|(name, _)| name.trim_start_matches('{').trim());

    match placeholders.find(|name| fields.contains_key(*name)) {
        Some(name) => {
            let text = format!(
                r#"the message contains a placeholder for the field {}, but only templates are filled in; use "template", or remove the placeholder"#,
                quote(name)
            );
            Err(invalid("read", text))
        }
        None => Ok(()),
    }
}

/// The recipients in one text of `to`: several if it is a list of addresses, unless a recipient who can be
/// reached has exactly that name.
fn names_in<'a>(recipients: &Recipients, to: &'a str) -> Vec<&'a str> {
    let profile = recipients
        .find(recipients.resolve_name(to))
        .and_then(|id| recipients.profile(id));
    let is_name = profile.is_some_and(|profile| !profile.channels().is_empty());

    match split_list(to) {
        Some(addresses) if !is_name => addresses,
        _ => vec![to],
    }
}

/// Fails if no channel of the notification has an address for the recipient, unless the notification is for
/// later: the recipient may have one by then.
fn check_has_address(app: &AppState, target: &Target, notification: &Notification) -> Result<()> {
    let channels = || notification.route.order();
    if channels().any(|channel| app.center.can_reach(channel, &target.profile)) {
        return Ok(());
    }

    // A new name with `@` or `+` was meant as an address. If it is not valid, the error of the parser says
    // more than "no address".
    if target.id.is_none() && target.name.contains('@') {
        parse_address(Channel::Email, &target.name)?;
    } else if target.id.is_none() && target.name.starts_with('+') {
        parse_address(Channel::Sms, &target.name)?;
    }

    let is_for_later = notification.at.is_some();
    if is_for_later {
        return Ok(());
    }

    // If the recipient has an address on one of the channels, what is missing is a server for that channel.
    let without_server = channels().find(|channel| target.profile.channels().contains(*channel));
    let text = match without_server {
        Some(channel) => format!(
            "{} cannot be reached: no server is configured for {channel}",
            quote(&target.name)
        ),
        None => {
            let channels = channels().map(Channel::as_str).collect::<Vec<_>>().join(" or ");
            format!(
                "{} has no address for {channels}; put an address in \"to\", or save one under /people",
                quote(&target.name)
            )
        }
    };
    Err(invalid("read", text))
}

/// Fails if `copies` of the notification are too much for one request, or for the queue at the moment.
fn check_size(app: &AppState, notification: &Notification, copies: usize) -> Result<()> {
    let bytes = copies * notification.content.as_deref().map_or(0, Content::memory_bytes);
    if bytes > MAX_REQUEST_BYTES {
        let text =
            format!("the messages to {copies} recipients would exceed 8 MiB in total; split the request");
        return Err(invalid("read", text));
    }

    let queued_bytes = app.center.queue().content_bytes_against(notification.priority);
    if queued_bytes + bytes > MAX_QUEUE_BYTES {
        let text = "the queue is full, with 256 MiB of messages";
        return Err(Error::new(ErrorKind::Overloaded, "notification", "put", text));
    }
    Ok(())
}

/// Reads the member `fields` of a body. Numbers and booleans become the text with which they are written.
fn parse_fields(body: &[u8]) -> Result<BTreeMap<Box<str>, Box<str>>> {
    let raw: RawFields =
        json::parse(body).map_err(|_| invalid("read", r#""fields" must be a single JSON object"#))?;

    let mut fields = BTreeMap::new();
    for (name, raw) in raw.fields {
        // This also keeps clients from setting `Content::RENDERED_HTML`, whose value is sent unescaped.
        if name.contains("{{") {
            return Err(invalid(
                "read",
                format!("write the name of the field {} without braces", quote(&name)),
            ));
        }

        let value = match serde_json::from_str(raw.get()) {
            Ok(Value::String(text)) => text.into(),
            Ok(Value::Number(_) | Value::Bool(_)) => raw.get().into(),
            _ => {
                return Err(invalid(
                    "read",
                    format!(
                        "the field {} must be a string, a number or a boolean",
                        quote(&name)
                    ),
                ));
            }
        };
        fields.insert(name, value);
    }
    Ok(fields)
}

/// An error about an unknown member lists the fields of `NewNotification`. This adds the three members that
/// only `Timing` has.
fn mention_timing_members(error: Error) -> Error {
    let message = json::bare_message(&error);
    if !message.contains(": unknown field") {
        return error;
    }
    invalid("read", format!("{message}, `repeat`, `until`, `digest_s`"))
}
