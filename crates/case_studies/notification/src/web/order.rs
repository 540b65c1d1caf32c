//! A notification, as a service posts it.

use std::{collections::BTreeMap, time::Duration};

use backends::Result;
use clock::Time;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use super::{Site, reach};
use crate::{
    content::Content,
    invalid,
    moment::Moment,
    notice::{Channel, Notice, Priority, Route},
    recurrence::Recurrence,
    zone::Zone,
};

/// A notification, as a service posts it.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Order {
    /// The name of the recipient, who is added if the name is new. If that is an e-mail address like
    /// `ada@example.com`, or a phone number like `+493012345678`, messages go there until the recipient gets
    /// other addresses.
    pub to: Box<str>,
    /// The name of a category; the first one if it is missing.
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

/// The members of a posted notification beside those of an [`Order`].
#[derive(Debug, Default, Deserialize)]
pub(super) struct Plan {
    /// Sends it again and again: `daily 09:00`, `weekly mon,thu 09:00`, `monthly 1 09:00` or `every 6h`.
    repeat: Option<Box<str>>,
    /// The end of `repeat`, written like `at`.
    until: Option<Box<str>>,
    /// Collects notifications for this many seconds, and sends them as one.
    digest_s: Option<u64>,
}

/// Reads a notification as a service posts it.
pub(super) fn read(body: &[u8]) -> Result<(Order, Plan)> {
    let wrong = |error: serde_json::Error| {
        let text = error.to_string();
        let others = if text.starts_with("unknown field") {
            ", `repeat`, `until`, `digest_s`"
        } else {
            ""
        };

        let example = if error.is_data() {
            ""
        } else {
            "; write it like {\"to\": \"ada\", \"text\": \"Hi\"}"
        };

        invalid("read", format!("{text}{others}{example}"))
    };

    let mut order: Map<String, Value> = serde_json::from_slice(body).map_err(wrong)?;
    let plan = ["repeat", "until", "digest_s"]
        .into_iter()
        .filter_map(|name| order.remove_entry(name));
    let plan = Value::Object(plan.collect());
    let order = serde_json::from_value(Value::Object(order)).map_err(wrong)?;
    Ok((order, serde_json::from_value(plan).map_err(wrong)?))
}

impl Plan {
    /// When a notification is due that has `at`.
    fn moment(self, at: Option<Moment>, zone: Zone, now: Time) -> Result<Option<Moment>> {
        /// More than anyone waits for a digest.
        const LONGEST: u64 = 366 * 24 * 3_600;

        match (self.repeat, self.until, self.digest_s, at) {
            (None, None, None, at) => Ok(at),
            (Some(repeat), until, None, at) => {
                let mut recurrence: Recurrence = repeat.parse()?;
                if let Some(until) = until {
                    recurrence = recurrence.until(Moment::parse(&until, zone)?.time());
                }
                let from = at.map_or(now, |at| at.time().max(now));
                Moment::recurring(recurrence, zone, from).map(Some)
            }
            (None, None, Some(seconds), None) if (1..=LONGEST).contains(&seconds) => {
                Ok(Some(Moment::digest(Duration::from_secs(seconds))))
            }
            (None, None, Some(_), None) => Err(invalid(
                "read",
                format!("\"digest_s\" takes from 1 to {LONGEST} seconds"),
            )),
            _ => Err(invalid(
                "read",
                "\"until\" needs \"repeat\", and \"digest_s\" goes with neither of them nor with \"at\"",
            )),
        }
    }
}

impl Order {
    pub(super) async fn notice(self, plan: Plan, site: &Site) -> Result<Notice> {
        let people = site.center.people();
        let content = match (self.template, self.subject, self.text) {
            (Some(template), None, None) => Content {
                template,
                fields: self.fields.into_iter().collect(),
            },
            (None, subject, Some(text)) => Content::message(&subject.unwrap_or_default(), &text),
            _ => {
                return Err(invalid(
                    "read",
                    "say either \"text\" and \"subject\", or \"template\" and \"fields\"",
                ));
            }
        };

        // The service that posts the notification can still correct an error now.
        let message = site.templates.render(&content)?;
        let content = match plan.digest_s {
            Some(_) => Content::message(&message.subject, &message.text),
            None => content,
        };

        let category = self
            .category
            .map_or(Ok(0), |category| people.category(&category))?;

        let channels = self.channels.unwrap_or_else(|| Channel::ALL.to_vec());
        if channels.is_empty() {
            return Err(invalid("read", "\"channels\" names none"));
        }

        let zone = self.zone.map(|zone| Zone::named(&zone)).transpose()?;
        let to = people
            .find_or_add_as(&self.to, || reach::profile_of(&self.to))
            .await?;
        let own_zone = || people.profile(to).map(|profile| profile.zone).unwrap_or_default();
        let zone = zone.unwrap_or_else(own_zone);
        let at = self.at.map(|at| Moment::parse(&at, zone)).transpose()?;

        let route = match self.first_within_s {
            Some(seconds) => Route::first(&channels, Duration::from_secs(seconds.into())),
            None => Route::all(channels.into_iter().collect()),
        };

        let mut notice = Notice::new(to)
            .category(category)
            .priority(self.priority.unwrap_or(Priority::Normal))
            .route(route)
            .tenant(self.tenant)
            .content(content);

        notice.at = plan.moment(at, zone, site.center.clock().now())?;
        notice.lifetime = self.within_s.map(Duration::from_secs);
        notice.key = self.key;
        Ok(notice)
    }
}
