//! Converts the errors of the Kafka driver: decides their kind, and whether the request may be repeated.

use rdkafka::{error::KafkaError, types::RDKafkaErrorCode as Code};

use super::BACKEND;
use crate::{Error, ErrorKind as Kind, Retry};

/// Converts a driver error from the operation `op`. The `Retry` is `Safe` if the failure is temporary and the
/// request had no effect, `Ambiguous` if a record may have been stored, and `Never` if a retry would fail
/// again.
pub fn kafka_error(op: &'static str, error: KafkaError) -> Error {
    let (kind, retry, text) = match (&error, code_of(&error)) {
        (_, Some(code)) => classify(code),
        (KafkaError::ClientConfig(_, reason, key, _), _) => {
            // The driver's error contains the value, which may be a password. So it does not become the
            // source.
            let text = format!("the driver rejected the setting {key}: {}", reason.to_lowercase());
            return Error::new(Kind::Config, BACKEND, op, text);
        }
        (KafkaError::ClientCreation(_), _) => (
            Kind::Config,
            Retry::Never,
            "the driver rejected the configuration",
        ),
        (KafkaError::Canceled, _) => (Kind::Closed, Retry::Ambiguous, "the producer was dropped"),
        (KafkaError::Nul(_), _) => (Kind::Invalid, Retry::Never, "a name contains a nul byte"),
        _ => (Kind::Config, Retry::Never, "the driver rejected the request"),
    };

    Error::new(kind, BACKEND, op, text)
        .with_retry(retry)
        .with_source(error)
}

/// The driver's own method leaves out the codes of admin requests.
pub(super) fn code_of(error: &KafkaError) -> Option<Code> {
    match error {
        KafkaError::AdminOp(code) => Some(*code),
        other => other.rdkafka_error_code(),
    }
}

/// The kind, the advice on retrying, and the message for an error code.
fn classify(code: Code) -> (Kind, Retry, &'static str) {
    match code {
        Code::Inconsistent => (
            Kind::Unavailable,
            Retry::Ambiguous,
            "the driver stopped retrying before a broker confirmed the record, so it may or may not be stored",
        ),
        Code::QueueFull => (Kind::Overloaded, Retry::Safe, "the queue of the producer is full"),
        Code::ThrottlingQuotaExceeded => (
            Kind::Overloaded,
            Retry::Safe,
            "the broker throttled the request because a quota was exceeded",
        ),
        Code::PurgeQueue => (
            Kind::Closed,
            Retry::Safe,
            "the connection was closed before the request was sent",
        ),
        Code::PurgeInflight => (
            Kind::Closed,
            Retry::Ambiguous,
            "the connection was closed before the reply arrived",
        ),
        Code::MessageTimedOut | Code::OperationTimedOut | Code::TimedOutQueue | Code::RequestTimedOut => {
            (Kind::Timeout, Retry::Ambiguous, "no reply in time")
        }
        Code::Resolve => (Kind::Unavailable, Retry::Safe, "the host name is unknown"),
        Code::NotEnoughReplicas => (Kind::Unavailable, Retry::Safe, "too few replicas are in sync"),
        Code::LeaderNotAvailable
        | Code::NotLeaderForPartition
        | Code::BrokerNotAvailable
        | Code::CoordinatorLoadInProgress
        | Code::CoordinatorNotAvailable
        | Code::WaitingForCoordinator
        | Code::NotCoordinator
        | Code::NotController
        | Code::RebalanceInProgress => (
            Kind::Unavailable,
            Retry::Safe,
            "the partition currently has no leader",
        ),
        Code::UnknownTopicOrPartition | Code::UnknownTopic | Code::UnknownPartition => {
            // A newly created topic is not known to all brokers yet.
            (
                Kind::Unavailable,
                Retry::Safe,
                "the topic or partition is unknown",
            )
        }
        Code::TopicAlreadyExists => (Kind::Conflict, Retry::Never, "the topic already exists"),
        Code::InconsistentGroupProtocol => (
            Kind::Conflict,
            Retry::Never,
            "cannot join the group: stop its consumers that use another assignor to distribute partitions",
        ),
        Code::InvalidSessionTimeout => (
            Kind::Config,
            Retry::Never,
            "the session timeout must be between group.min.session.timeout.ms and group.max.session.timeout.ms",
        ),
        Code::ProducerFenced | Code::Fenced | Code::InvalidProducerEpoch => (
            Kind::Conflict,
            Retry::Never,
            "this producer was fenced off by a newer one with the same transactional id",
        ),
        Code::Authentication
        | Code::SaslAuthenticationFailed
        | Code::TopicAuthorizationFailed
        | Code::GroupAuthorizationFailed
        | Code::ClusterAuthorizationFailed
        | Code::TransactionalIdAuthorizationFailed => {
            (Kind::Config, Retry::Never, "the client does not have permission")
        }
        Code::InvalidArgument
        | Code::InvalidTopic
        | Code::InvalidRecord
        | Code::MessageBatchTooLarge
        | Code::MessageSizeTooLarge => (Kind::Invalid, Retry::Never, "the request was rejected"),
        // These depend on the brokers, such as on how many are up, and not on a record.
        Code::InvalidReplicationFactor
        | Code::InvalidPartitions
        | Code::InvalidConfig
        | Code::InvalidRequest
        | Code::PolicyViolation => (Kind::Config, Retry::Never, "the request was rejected"),
        Code::UnsupportedVersion
        | Code::UnsupportedFeature
        | Code::UnsupportedCompressionType
        | Code::NotImplemented => (
            Kind::Unsupported,
            Retry::Never,
            "the broker does not support the request",
        ),
        Code::BadMessage | Code::BadCompression | Code::InvalidMessage => {
            (Kind::Corrupt, Retry::Never, "a record is corrupt")
        }
        // Too few replicas after the append, a broken connection, or a fatal error: the record may be stored.
        _ => (
            Kind::Unavailable,
            Retry::Ambiguous,
            "the connection or the broker failed",
        ),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_refused_or_unsent_requests_are_safe_to_retry() {
        let check = |code, kind, retry| {
            let error = kafka_error("publish", KafkaError::MessageProduction(code));
            assert_eq!((error.kind(), error.retry()), (kind, retry), "{code:?}");
            assert!(error.cause().is_some());
        };

        check(Code::QueueFull, Kind::Overloaded, Retry::Safe);
        check(Code::NotEnoughReplicas, Kind::Unavailable, Retry::Safe);
        check(Code::NotLeaderForPartition, Kind::Unavailable, Retry::Safe);

        check(
            Code::NotEnoughReplicasAfterAppend,
            Kind::Unavailable,
            Retry::Ambiguous,
        );

        check(Code::MessageTimedOut, Kind::Timeout, Retry::Ambiguous);
        check(Code::BrokerTransportFailure, Kind::Unavailable, Retry::Ambiguous);
        check(Code::PurgeInflight, Kind::Closed, Retry::Ambiguous);
        check(Code::MessageSizeTooLarge, Kind::Invalid, Retry::Never);
        check(Code::InvalidReplicationFactor, Kind::Config, Retry::Never);
        check(Code::PolicyViolation, Kind::Config, Retry::Never);
        check(Code::Unknown, Kind::Unavailable, Retry::Ambiguous);
        check(Code::ProducerFenced, Kind::Conflict, Retry::Never);
    }

    #[test]
    fn a_refused_setting_is_reported_without_its_value() {
        // The name of the setting is misspelled on purpose, so that the driver refuses it.
        let refused = rdkafka::ClientConfig::new()
            .set("sasl.pasword", "s3cret")
            .create::<rdkafka::producer::BaseProducer>()
            .map(|_| ())
            .unwrap_err();

        let error = kafka_error("connect", refused);
        assert_eq!(error.kind(), Kind::Config);

        let shown = format!("{error} {error:?}");
        assert!(
            shown.contains("sasl.pasword") && !shown.contains("s3cret"),
            "{shown}"
        );
    }
}
