//! The settings that a URL passes to librdkafka, the driver of Kafka, and those that it may not change.
//!
//! The driver checks names and values when a client is created. No message repeats a value, which may be a
//! password.

use crate::__private::excerpt;

/// Settings that a URL cannot change, and why. A name that ends with a dot stands for all that begin so.
const RESERVED: [(&[&str], &str); 10] = [
    (
        &["acks", "request.required.acks", "delivery.report.only.error"],
        "a record counts as stored only once all in-sync replicas have confirmed it",
    ),
    (
        &[
            "enable.idempotence",
            "enable.gapless.guarantee",
            "max.in.flight",
            "max.in.flight.requests.per.connection",
            "retries",
            "message.send.max.retries",
            "queuing.strategy",
            "partitioner",
        ],
        "records with the same key must be stored once each, and in their order of sending",
    ),
    (
        &["transactional.id", "transaction.timeout.ms", "isolation.level"],
        "this library manages transactions itself, to stop a replaced process from writing",
    ),
    (
        &[
            "enable.auto.commit",
            "auto.commit.",
            "enable.auto.offset.store",
            "offset.store.",
            "auto.offset.reset",
            "enable.partition.eof",
        ],
        "with another value, a consumer would skip records that it has not handled",
    ),
    (
        &[
            "group.",
            "partition.assignment.strategy",
            "session.timeout.ms",
            "heartbeat.interval.ms",
            "max.poll.interval.ms",
        ],
        "this library manages consumer groups itself, so that each partition has one reader",
    ),
    (
        &["allow.auto.create.topics", "topic.blacklist"],
        "this library looks up and creates topics itself, with settings that prevent data loss",
    ),
    (
        &[
            "message.timeout.ms",
            "delivery.timeout.ms",
            "socket.timeout.ms",
            "socket.connection.setup.timeout.ms",
        ],
        "use the timeout and connect_timeout options instead",
    ),
    (
        &[
            "bootstrap.servers",
            "metadata.broker.list",
            "security.protocol",
            "sasl.",
            "ssl.ca.location",
            "ssl.certificate.location",
            "ssl.key.location",
            "ssl.key.pem",
        ],
        "it is redundant because the url says it already, as in \
         kafka+ssl://user:password@host?sasl=plain&ca=FILE&cert=FILE&key=FILE",
    ),
    (
        &["enable.ssl.certificate.verification"],
        "certificates are always verified; use the ca option to trust their authority",
    ),
    (
        &["plugin.library.paths", "ssl.engine.", "ssl.providers"],
        "it loads native code, which is not allowed from a url",
    ),
];

/// Second names of settings, and the names that patterns use. If a client had both, chance would decide.
const ALIASES: [(&str, &str); 2] = [
    ("queue.buffering.max.ms", "linger.ms"),
    ("compression.codec", "compression.type"),
];

/// Whether an option of a URL is meant for the driver. The options of [`Config`](super::Config) have no dot.
pub(super) fn is_setting(name: &str) -> bool {
    name.contains('.') || reason_to_refuse(name).is_some()
}

/// The name under which the driver gets a setting, or the reason why it is refused.
pub(super) fn check_setting(name: &str, has_tls: bool) -> Result<&str, String> {
    // The driver also knows the settings of topics with this prefix.
    let plain_name = name.strip_prefix("topic.").unwrap_or(name);
    if let Some(reason) = reason_to_refuse(name).or_else(|| reason_to_refuse(plain_name)) {
        return Err(format!(
            "the setting {} cannot be changed: {reason}",
            excerpt(name)
        ));
    }

    if name.starts_with("ssl.") && !has_tls {
        return Err(format!(
            "the setting {} is for tls: use kafka+ssl://",
            excerpt(name)
        ));
    }

    let alias = ALIASES.iter().find(|(alias, _)| *alias == name);
    Ok(alias.map_or(name, |(_, usual_name)| usual_name))
}

fn reason_to_refuse(name: &str) -> Option<&'static str> {
    let matches = |entry: &&str| name == *entry || (entry.ends_with('.') && name.starts_with(entry));
    let reserved = RESERVED.iter().find(|(names, _)| names.iter().any(matches));
    reserved.map(|(_, reason)| *reason)
}
