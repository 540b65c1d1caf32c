//! Creates the topics of all patterns, with enough replicas to survive the loss of a broker.
//!
//! A client cannot read the replication factor that a cluster would choose: the controller's setting counts, and it is
//! often still 1 although the brokers' files say 3. Nor does it see brokers that are down. So it asks for the factor
//! that it wants, and for a lower one if the cluster refuses that.

use std::time::Duration;

use rdkafka::{
    admin::{AdminClient, AdminOptions, NewTopic, ResourceSpecifier, TopicReplication},
    client::DefaultClientContext,
    types::RDKafkaErrorCode as Code,
};

use super::{Kafka, blocking, kafka_error, queries};
use crate::{__private::warning::warn, BoxFuture, Result};

/// Stands for the number of replicas that the cluster is configured with.
pub(super) const DEFAULT_REPLICAS: i32 = -1;
/// With this many replicas, two can confirm each record while a broker is down.
const SAFE_REPLICAS: i32 = 3;
const SAFE_IN_SYNC: i32 = 2;
const MIN_IN_SYNC: &str = "min.insync.replicas";

/// Settings that a topic can do without. Managed services refuse some of them.
pub(super) const OPTIONAL_SETTINGS: [&str; 3] = ["segment.bytes", "min.cleanable.dirty.ratio", MIN_IN_SYNC];

/// How long to wait for each of the two requests that read the brokers' defaults.
const DEFAULTS_TIMEOUT: Duration = Duration::from_secs(3);

/// The settings of a new topic.
#[derive(Clone, Copy, Debug)]
pub struct TopicSpec<'a> {
    /// The number of partitions.
    pub partitions: i32,
    /// The number of replicas per partition. With -1, there are three if the cluster has that many brokers, or more if
    /// that is the brokers' default. From three on, a record needs two replicas in sync.
    pub replicas: i32,
    /// Topic settings that override the brokers' defaults. If the brokers reject `segment.bytes` or
    /// `min.cleanable.dirty.ratio`, the topic is created without them, and a warning is logged.
    pub settings: &'a [(&'a str, &'a str)],
}

/// A topic's name, and whether this client created it (`false` if another was faster) or why the brokers refused it.
type Created = (String, Result<bool, Code>);

/// The size of the cluster, and the defaults of a broker; 0 where they are unknown.
#[derive(Clone, Copy, Default)]
struct Defaults {
    brokers: usize,
    replicas: i32,
    in_sync: i32,
}

/// One way to ask for a topic.
#[derive(Debug, PartialEq)]
struct Attempt<'a> {
    replicas: i32,
    settings: Vec<(&'a str, String)>,
    /// The optional settings that it leaves out.
    omitted: Vec<&'a str>,
}

/// Creates topics, with as many replicas and optional settings as the brokers accept. Returns a result for each name,
/// in any order, or an error if the brokers do not reply.
///
/// A dropped call may have created any of the topics.
pub fn create_topics<'a>(
    kafka: &'a Kafka,
    admin: &'a AdminClient<DefaultClientContext>,
    op: &'static str,
    names: Vec<String>,
    spec: &'a TopicSpec<'a>,
) -> BoxFuture<'a, Result<Vec<Created>>> {
    Box::pin(async move {
        let defaults = read_defaults(kafka, admin, op).await.unwrap_or_default();
        let mut results = Vec::new();
        let mut refused: Vec<_> = names
            .into_iter()
            .map(|name| (name, Code::PolicyViolation))
            .collect();

        // The driver drops the text of a refusal, so only trying shows what the brokers object to.
        for replicas in replica_counts(spec.replicas, defaults) {
            for attempt in attempts(spec, replicas, defaults) {
                if refused.is_empty() {
                    return Ok(results);
                }

                let names = refused.drain(..).map(|(name, _)| name).collect();
                for (name, result) in request(kafka, admin, op, names, spec.partitions, &attempt).await? {
                    match result {
                        Err(code) if is_about_settings(code) => refused.push((name, code)),
                        Ok(true) => {
                            for text in warnings(&name, spec, &attempt, defaults) {
                                warn(&kafka.config, &text);
                            }
                            results.push((name, Ok(true)));
                        }
                        result => results.push((name, result)),
                    }
                }

                if refused
                    .iter()
                    .all(|(_, code)| *code == Code::InvalidReplicationFactor)
                {
                    break;
                }
            }
        }

        results.extend(refused.into_iter().map(|(name, code)| (name, Err(code))));
        Ok(results)
    })
}

async fn request(
    kafka: &Kafka,
    admin: &AdminClient<DefaultClientContext>,
    op: &'static str,
    names: Vec<String>,
    partitions: i32,
    attempt: &Attempt<'_>,
) -> Result<Vec<Created>> {
    let mut topics = Vec::with_capacity(names.len());
    for name in &names {
        let mut topic = NewTopic::new(name, partitions, TopicReplication::Fixed(attempt.replicas));
        for (key, value) in &attempt.settings {
            topic = topic.set(key, value);
        }
        topics.push(topic);
    }

    let timeout = Some(kafka.request_timeout());
    let options = AdminOptions::new()
        .operation_timeout(timeout)
        .request_timeout(timeout);
    let replies = admin.create_topics(&topics, &options).await;

    let mut results = Vec::with_capacity(names.len());
    for reply in replies.map_err(|error| kafka_error(op, error))? {
        results.push(match reply {
            Ok(name) => (name, Ok(true)),
            Err((name, Code::TopicAlreadyExists)) => (name, Ok(false)),
            Err((name, code)) => (name, Err(code)),
        });
    }
    Ok(results)
}

/// Reads the defaults of one broker, so that a topic does not get less. They cannot exceed ours on a smaller cluster.
async fn read_defaults(
    kafka: &Kafka,
    admin: &AdminClient<DefaultClientContext>,
    op: &'static str,
) -> Option<Defaults> {
    let producer = kafka.producer.driver(op).ok()?;
    let timeout = DEFAULTS_TIMEOUT.min(kafka.request_timeout());
    let brokers = blocking(op, move || queries::broker_ids(&producer, timeout))
        .await
        .ok()?;
    let mut defaults = Defaults {
        brokers: brokers.len(),
        ..Defaults::default()
    };
    let [broker, _, _, ..] = brokers[..] else {
        return Some(defaults);
    };

    let options = AdminOptions::new().request_timeout(Some(timeout));
    let described = admin
        .describe_configs([&ResourceSpecifier::Broker(broker)], &options)
        .await;
    if let Ok([Ok(settings)]) = described.as_deref() {
        let number = |name| settings.get(name)?.value.as_ref()?.parse().ok();
        defaults.replicas = number("default.replication.factor").unwrap_or(0);
        defaults.in_sync = number(MIN_IN_SYNC).unwrap_or(0);
    }
    Some(defaults)
}

/// The numbers of replicas to ask for, in order.
fn replica_counts(wanted: i32, defaults: Defaults) -> Vec<i32> {
    if wanted != DEFAULT_REPLICAS {
        return vec![wanted];
    }

    let mut counts = vec![
        defaults.replicas.max(SAFE_REPLICAS),
        SAFE_REPLICAS,
        2,
        DEFAULT_REPLICAS,
    ];
    counts.dedup();
    counts
}

/// The attempts with this many replicas: one for each subset of the optional settings, the most complete first.
fn attempts<'a>(spec: &TopicSpec<'a>, replicas: i32, defaults: Defaults) -> Vec<Attempt<'a>> {
    let mut settings: Vec<_> = spec
        .settings
        .iter()
        .map(|&(key, value)| (key, value.to_owned()))
        .collect();
    if replicas >= SAFE_REPLICAS {
        settings.push((
            MIN_IN_SYNC,
            defaults.in_sync.clamp(SAFE_IN_SYNC, replicas).to_string(),
        ));
    }

    let mut omissions = vec![Vec::new()];
    for &(key, _) in settings
        .iter()
        .rev()
        .filter(|(key, _)| OPTIONAL_SETTINGS.contains(key))
    {
        let with_key: Vec<_> = omissions
            .iter()
            .map(|others| [&[key], &others[..]].concat())
            .collect();
        omissions.extend(with_key);
    }
    // The other optional settings only decide how soon brokers free space, so they go first.
    omissions.sort_by_key(|omitted| (omitted.contains(&MIN_IN_SYNC), omitted.len()));

    let attempt = |omitted: Vec<&'a str>| Attempt {
        replicas,
        settings: settings
            .iter()
            .filter(|(key, _)| !omitted.contains(key))
            .cloned()
            .collect(),
        omitted,
    };
    omissions.into_iter().map(attempt).collect()
}

/// Whether the brokers may accept the topic with other settings.
const fn is_about_settings(code: Code) -> bool {
    matches!(
        code,
        Code::PolicyViolation | Code::InvalidConfig | Code::InvalidRequest | Code::InvalidReplicationFactor
    )
}

/// What the topic `name` lacks, now that `attempt` has created it.
fn warnings(name: &str, spec: &TopicSpec<'_>, attempt: &Attempt<'_>, defaults: Defaults) -> Vec<String> {
    let mut warnings = Vec::new();
    if !attempt.omitted.is_empty() {
        let omitted = attempt.omitted.join(" and ");
        warnings.push(format!(
            "the brokers reject {omitted} for the topic {name}, so it uses their defaults"
        ));
    }

    let possible = defaults.brokers.min(SAFE_REPLICAS as usize) as i32;
    let replicas = match attempt.replicas {
        DEFAULT_REPLICAS => defaults.replicas.max(1),
        replicas => replicas,
    };
    if spec.replicas == DEFAULT_REPLICAS && replicas < possible {
        warnings.push(format!(
            "the brokers reject {possible} replicas for the topic {name}, so it may have fewer, and lose records with a \
             broker: check their policy for new topics"
        ));
    }
    warnings
}

#[cfg(test)]
mod tests {
    use super::*;

    const SPEC: TopicSpec<'static> = TopicSpec {
        partitions: 1,
        replicas: DEFAULT_REPLICAS,
        settings: &[("retention.ms", "-1"), ("segment.bytes", "1")],
    };

    #[test]
    fn three_replicas_come_first_unless_the_brokers_want_more_or_the_user_has_chosen() {
        let counts = |wanted, replicas| {
            replica_counts(
                wanted,
                Defaults {
                    replicas,
                    ..Defaults::default()
                },
            )
        };
        assert_eq!(counts(DEFAULT_REPLICAS, 0), [3, 2, -1]);
        assert_eq!(counts(DEFAULT_REPLICAS, 1), [3, 2, -1]);
        assert_eq!(counts(DEFAULT_REPLICAS, 5), [5, 3, 2, -1]);
        assert_eq!(counts(1, 5), [1]);
    }

    #[test]
    fn fewer_replicas_than_the_cluster_could_have_cause_a_warning() {
        for (wanted, brokers, granted, is_warned) in [
            (DEFAULT_REPLICAS, 3, 2, true),
            (DEFAULT_REPLICAS, 5, DEFAULT_REPLICAS, true),
            (DEFAULT_REPLICAS, 2, DEFAULT_REPLICAS, true),
            (DEFAULT_REPLICAS, 5, 3, false),
            (DEFAULT_REPLICAS, 2, 2, false),
            (DEFAULT_REPLICAS, 1, DEFAULT_REPLICAS, false),
            (1, 3, 1, false),
        ] {
            let spec = TopicSpec {
                replicas: wanted,
                ..SPEC
            };
            let defaults = Defaults {
                brokers,
                ..Defaults::default()
            };
            let attempt = attempts(&spec, granted, defaults).remove(0);

            let warnings = warnings("orders", &spec, &attempt, defaults);
            assert_eq!(
                !warnings.is_empty(),
                is_warned,
                "{brokers} brokers, {granted} replicas"
            );
        }
    }

    #[test]
    fn from_three_replicas_on_at_least_two_have_to_be_in_sync() {
        for (replicas, in_sync, expected) in [
            (DEFAULT_REPLICAS, 0, None),
            (2, 0, None),
            (3, 0, Some("2")),
            (3, 1, Some("2")),
            (5, 3, Some("3")),
            (3, 4, Some("3")),
        ] {
            let first = attempts(
                &SPEC,
                replicas,
                Defaults {
                    in_sync,
                    ..Defaults::default()
                },
            )
            .remove(0);
            let setting = first.settings.iter().find(|(key, _)| *key == MIN_IN_SYNC);
            assert_eq!(
                setting.map(|(_, value)| &**value),
                expected,
                "{replicas} {in_sync}"
            );
        }
    }

    #[test]
    fn the_minimum_in_sync_is_given_up_last_and_required_settings_never() {
        let attempts = attempts(&SPEC, 3, Defaults::default());
        let omitted: Vec<_> = attempts.iter().map(|attempt| attempt.omitted.join(" ")).collect();

        assert_eq!(
            omitted,
            [
                "",
                "segment.bytes",
                MIN_IN_SYNC,
                "segment.bytes min.insync.replicas"
            ]
        );
        assert!(
            attempts
                .iter()
                .all(|attempt| attempt.settings[0].0 == "retention.ms")
        );
    }
}
