//! Finds Kafka topics, and creates them when they are needed.

use std::{
    collections::{BTreeSet, HashMap},
    mem,
    sync::{Arc, atomic::AtomicUsize},
    time::Duration,
};

use backends::{Error, ErrorKind, Kafka, Result, Retry, rdkafka_0_39::kafka_error};
use parking_lot::{Mutex as SyncMutex, RwLock};
use rdkafka::{
    admin::{
        AdminClient, AdminOptions, NewTopic, OwnedResourceSpecifier, ResourceSpecifier, TopicReplication,
    },
    client::DefaultClientContext,
    error::KafkaError,
    types::RDKafkaErrorCode as Code,
};
use tokio::{
    sync::Mutex,
    time::{Instant, sleep, timeout},
};

use super::{
    BACKEND,
    names::{Discovery, Names, TopicSelection, are_alike, is_legal},
    producer::BATCHES,
};
use crate::Pattern;

/// The pause between queries for a topic that was just created.
pub(super) const PAUSE: Duration = Duration::from_millis(10);
/// How long to wait for the size limits of topics. Without an answer, the largest batches are used.
const SHORT: Duration = Duration::from_secs(5);
/// How long to wait for the leaders of all partitions of a topic, and until all brokers know it. The other
/// partitions accept messages in the meantime.
const LEADERS: Duration = Duration::from_secs(2);

/// A Kafka topic that exists.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct KafkaTopic {
    pub(super) name: Box<str>,
    pub(super) partitions: i32,
    /// Changes when the topic is deleted and created again; 0 if the brokers have no topic ids.
    pub(super) id: u128,
}

/// A Kafka topic that messages are sent to.
#[derive(Debug)]
pub(super) struct PublishTarget {
    pub(super) name: Box<str>,
    pub(super) partitions: i32,
    /// The index in [`BATCHES`] of the largest batch that the topic accepts.
    pub(super) batch: AtomicUsize,
}

/// The settings of new topics; -1 uses the broker's default.
#[derive(Clone, Copy, Debug)]
pub(super) struct TopicSettings {
    pub(super) partitions: i32,
    pub(super) replication: i32,
}

pub(super) struct Topics {
    pub(super) names: Arc<Names>,
    shape: TopicSettings,
    kafka: Kafka,
    deadline: Duration,
    /// The targets by the first token of their topics.
    known: RwLock<HashMap<Box<str>, Arc<PublishTarget>>>,
    /// The topics that all brokers know, by name, with their ids.
    spread: SyncMutex<HashMap<Box<str>, u128>>,
    /// The client that creates topics; created when a message is first published.
    admin: Mutex<Option<TopicAdmin>>,
}

type TopicAdmin = AdminClient<DefaultClientContext>;

/// The result of a query for each name.
type Answers = HashMap<String, Result<KafkaTopic>>;

impl Topics {
    pub(super) fn new(names: Arc<Names>, shape: TopicSettings, kafka: Kafka) -> Self {
        let deadline = kafka.request_deadline();
        Self {
            names,
            shape,
            kafka,
            deadline,
            known: RwLock::default(),
            spread: SyncMutex::default(),
            admin: Mutex::new(None),
        }
    }

    /// Returns the cached target for messages with this first token.
    pub(super) fn known(&self, token: &str) -> Option<Arc<PublishTarget>> {
        self.known.read().get(token).cloned()
    }

    /// Forgets a topic that no longer exists.
    pub(super) fn forget(&self, token: &str) {
        self.known.write().remove(token);
    }

    /// Returns the existing topics that a pattern may match.
    pub(super) async fn find(&self, pattern: &Pattern) -> Result<Vec<KafkaTopic>> {
        let wanted = self.names.wanted(pattern)?;
        let lists = wanted.others != Discovery::None;
        self.look(wanted, lists).await
    }

    /// Returns the wanted topics that exist. With `lists`, it also lists all topics, to find those without a
    /// known name. Fails if no topic was found and at least one could not be queried.
    pub(super) async fn look(&self, mut wanted: TopicSelection, lists: bool) -> Result<Vec<KafkaTopic>> {
        let mut names = mem::take(&mut wanted.names);
        if lists {
            let is_wanted = |name: &String| self.names.stem(name).is_some_and(|stem| wanted.finds(&stem));
            names.extend(
                self.kafka
                    .topic_names("subscribe")
                    .await?
                    .into_iter()
                    .filter(is_wanted),
            );
        }

        let mut answers = Answers::new();
        self.ask("subscribe", names, &mut answers).await?;
        let mut found = Vec::new();

        let mut refused = None;
        for answer in answers.into_values() {
            match answer {
                Ok(topic) => found.push(topic),
                Err(error) => refused = Some(error),
            }
        }

        self.wait_for_brokers(&found).await;
        refused.filter(|_| found.is_empty()).map_or(Ok(found), Err)
    }

    /// Waits until all brokers know new topics, because consumer groups could leave them out otherwise.
    pub(super) async fn wait_for_brokers(&self, topics: &[KafkaTopic]) {
        let mut new = topics.to_vec();
        {
            let spread = self.spread.lock();
            new.retain(|topic| spread.get(&topic.name) != Some(&topic.id));
        }

        if !new.is_empty() {
            let names = new.iter().map(|topic| String::from(&*topic.name)).collect();
            self.kafka
                .wait_for_brokers(names, self.deadline.min(LEADERS))
                .await;
            self.spread
                .lock()
                .extend(new.into_iter().map(|topic| (topic.name, topic.id)));
        }
    }

    /// Returns the target for each first token, and the current state of their topics. Creates missing
    /// topics.
    pub(super) async fn make(&self, tokens: &[&str]) -> (Vec<Result<Arc<PublishTarget>>>, Vec<KafkaTopic>) {
        // Only one call creates topics at a time. Publishers that start together then find the topics that
        // the first one created. If that call uses up the deadline, the others fail as well instead of trying
        // in turn.
        let Ok(mut admin) = timeout(self.deadline, self.admin.lock()).await else {
            return (tokens.iter().map(|_| Err(late())).collect(), Vec::new());
        };

        let known: Vec<_> = tokens.iter().map(|token| self.known(token)).collect();
        let unknown = tokens.iter().zip(&known).filter(|(_, known)| known.is_none());
        let names = unknown
            .filter_map(|(token, _)| self.names.kafka_topic(token).ok())
            .collect();
        let mut answers = Answers::new();
        let mut batches = HashMap::new();
        let mut failure = self
            .make_all(&mut admin, names, &mut answers, &mut batches)
            .await
            .err();

        let mut topics = Vec::new();
        let target = |(token, known): (&&str, Option<_>)| -> Result<_> {
            if let Some(target) = known {
                return Ok(target);
            }

            let name = self.names.kafka_topic(token)?;
            let answer = answers.remove(&name);
            let topic = answer.unwrap_or_else(|| Err(failure.as_mut().map_or_else(late, share)))?;
            let batch = batches.get(&name).copied().unwrap_or_default().into();

            let target = Arc::new(PublishTarget {
                name: name.into(),
                partitions: topic.partitions,
                batch,
            });

            topics.push(topic);
            self.known.write().insert((*token).into(), Arc::clone(&target));
            Ok(target)
        };

        let targets = tokens.iter().zip(known).map(target).collect();
        (targets, topics)
    }

    async fn make_all(
        &self,
        admin: &mut Option<TopicAdmin>,
        names: BTreeSet<String>,
        answers: &mut Answers,
        batches: &mut HashMap<String, usize>,
    ) -> Result<()> {
        if names.is_empty() {
            return Ok(());
        }

        let admin = match admin {
            Some(admin) => admin,
            none => {
                let admin = self.kafka.client_config().create();
                none.insert(admin.map_err(|error| kafka_error("publish", error))?)
            }
        };

        let missing = self.ask("publish", names, answers).await?;
        let mut made = if missing.is_empty() {
            missing
        } else {
            self.create(admin, missing, answers).await?
        };

        // The broker that answers the query may learn of new topics later than the controller.
        let until = Instant::now() + self.deadline;
        while !made.is_empty() && Instant::now() < until {
            made = self.ask("publish", made, answers).await?;
            if !made.is_empty() {
                sleep(PAUSE).await;
            }
        }

        tokio::join!(
            self.measure(admin, answers, batches),
            self.wait_for_leaders(answers)
        );
        Ok(())
    }

    /// Waits for the leaders of new partitions, because messages that arrive earlier may be lost.
    async fn wait_for_leaders(&self, topics: &Answers) {
        let there = topics
            .iter()
            .filter_map(|(name, topic)| Some((name.clone(), topic.as_ref().ok()?.partitions)));
        self.kafka
            .wait_for_leaders(there.collect(), self.deadline.min(LEADERS))
            .await;
    }

    /// Creates these topics, and returns those that now exist.
    async fn create(
        &self,
        admin: &TopicAdmin,
        names: BTreeSet<String>,
        answers: &mut Answers,
    ) -> Result<BTreeSet<String>> {
        let TopicSettings {
            partitions,
            replication,
        } = self.shape;
        let new: Vec<_> = names
            .iter()
            .map(|name| NewTopic::new(name, partitions, TopicReplication::Fixed(replication)))
            .collect();

        let options = AdminOptions::new()
            .operation_timeout(Some(self.deadline))
            .request_timeout(Some(self.deadline));
        let results = admin
            .create_topics(&new, &options)
            .await
            .map_err(|error| kafka_error("publish", error))?;

        let mut made = BTreeSet::new();
        for result in results {
            match result {
                Ok(name) | Err((name, Code::TopicAlreadyExists)) => _ = made.insert(name),
                Err((name, code)) => {
                    let alike = if code == Code::InvalidTopic {
                        self.alike(&name).await
                    } else {
                        None
                    };

                    let error = alike.unwrap_or_else(|| kafka_error("publish", KafkaError::AdminOp(code)));
                    answers.insert(name, Err(error));
                }
            }
        }

        Ok(made)
    }

    /// Explains a refusal when the name collides with that of another topic.
    async fn alike(&self, name: &str) -> Option<Error> {
        if !is_legal(name) {
            return None;
        }

        let until = Instant::now() + self.deadline;
        let other = loop {
            let all = self.kafka.topic_names("publish").await.ok()?;
            match all.into_iter().find(|other| are_alike(name, other)) {
                Some(other) => break other,
                // The broker that answers the query may learn of a new topic later than the controller.
                None if Instant::now() < until => sleep(PAUSE).await,
                None => return None,
            }
        };

        let text = format!(
            "there is a Kafka topic {other:?}, which collides with {name:?}: the names differ only in . and _"
        );
        Some(Error::new(ErrorKind::Invalid, BACKEND, "publish", text))
    }

    /// Queries the size limits of these topics. Without the right to do so, the first refused batch reveals
    /// the limit.
    async fn measure(&self, admin: &TopicAdmin, topics: &Answers, batches: &mut HashMap<String, usize>) {
        let of = topics.iter().filter(|(_, topic)| topic.is_ok());
        let of: Vec<_> = of.map(|(name, _)| ResourceSpecifier::Topic(name)).collect();
        if of.is_empty() {
            return;
        }

        let options = AdminOptions::new().request_timeout(Some(self.deadline.min(SHORT)));
        let configs = admin.describe_configs(&of, &options).await.unwrap_or_default();
        for settings in configs.into_iter().flatten() {
            let most = settings
                .get("max.message.bytes")
                .and_then(|entry| entry.value.as_deref());
            let most = most.and_then(|value| value.parse::<usize>().ok());

            let OwnedResourceSpecifier::Topic(name) = settings.specifier else {
                continue;
            };

            let batch = BATCHES
                .iter()
                .position(|&bytes| most.is_none_or(|most| bytes <= most));
            batches.insert(name, batch.unwrap_or(BATCHES.len() - 1));
        }
    }

    /// Queries these topics, and returns the missing ones.
    async fn ask(
        &self,
        op: &'static str,
        names: BTreeSet<String>,
        answers: &mut Answers,
    ) -> Result<BTreeSet<String>> {
        let mut missing = BTreeSet::new();
        if names.is_empty() {
            return Ok(missing);
        }

        let topics = self.kafka.topics(op, names.iter().cloned().collect()).await?;
        for (name, topic) in names.into_iter().zip(topics) {
            match topic {
                Ok(Some(topic)) if topic.partitions > 0 => {
                    let partitions = topic.partitions;
                    let id = topic.id;

                    answers.insert(
                        name,
                        Ok(KafkaTopic {
                            name: topic.name.into(),
                            partitions,
                            id,
                        }),
                    );
                }
                Ok(_) => _ = missing.insert(name),
                Err(error) => _ = answers.insert(name, Err(error)),
            }
        }

        Ok(missing)
    }
}

/// Takes the error, and leaves an equivalent one for later messages.
pub(super) fn share(error: &mut Error) -> Error {
    let again = repeat(error);
    mem::replace(error, again)
}

/// Copies an error for another message.
fn repeat(error: &Error) -> Error {
    let text = "the Kafka topic does not exist, and could not be created";
    Error::new(error.kind(), BACKEND, error.op(), text)
        .with_retry(error.retry())
        .with_source(error.to_string())
}

fn late() -> Error {
    Error::new(
        ErrorKind::Timeout,
        BACKEND,
        "publish",
        "a new topic did not appear",
    )
    .with_retry(Retry::Safe)
}

#[cfg(test)]
mod tests {
    use backends::Config;
    use tokio::task::JoinSet;

    use super::*;
    use crate::{Bus as _, KafkaBus, Message};

    #[tokio::test(flavor = "multi_thread")]
    async fn publishing_fails_in_time_while_no_broker_answers() {
        let config = Config::parse("kafka://127.0.0.1:1?timeout=1s").unwrap();
        let bus = KafkaBus::new(Kafka::connect_later(&config).unwrap()).unwrap();

        let mut publishers = JoinSet::new();
        for _ in 0..30 {
            let bus = bus.clone();
            publishers.spawn(async move {
                bus.publish(Message::new(&"orders.new".parse().unwrap(), "7"))
                    .await
            });
        }

        // All calls time out together. One after the other, they would take 30 s.
        let all = timeout(Duration::from_secs(15), publishers.join_all())
            .await
            .unwrap();
        assert!(all.iter().all(Result::is_err));
    }
}
