//! What the refusal of a mail server means for a mail.
//!
//! A reply has a *code* like 550. Its text usually begins with an *enhanced code* like `5.1.1` (RFC 3463).

use super::smtp::{Failure, Stage};
use crate::provider::Outcome;

/// The outcome for a mail that could not be sent: `Later` if another attempt may succeed, `Refused` if none
/// can, `Gone` if the address does not exist, and `Unknown` if the server may have the mail.
///
/// `has_taken_mail` says whether the server has accepted an earlier mail of this process.
pub(super) fn outcome_of(failure: Failure, has_taken_mail: bool) -> Outcome {
    let Failure {
        stage,
        code,
        reply_text,
        description: why,
    } = failure;

    if stage == Stage::Waiting {
        return Outcome::Busy;
    }

    // `Stage::Mail` is the text of the mail, after `DATA`. Without a reply to that, the server may have all
    // of it.
    if stage == Stage::Mail && code.is_none() {
        return Outcome::Unknown { after: None, why };
    }

    // In SMTP, 4xx replies are temporary and 5xx replies permanent. A connection that fails is never the
    // fault of the mail.
    let is_permanent = code.is_some_and(|code| code >= 500);
    if stage == Stage::Recipient && !is_permanent && blames_recipient(&reply_text) {
        let why = format!("the recipient is refused for now: {why}").into();
        return Outcome::RecipientDeferred { after: None, why };
    }
    if stage == Stage::Connection || !is_permanent {
        return Outcome::Later { after: None, why };
    }

    let enhanced_code = enhanced_code(&reply_text);
    if stage == Stage::Recipient && is_gone(enhanced_code) {
        return Outcome::Gone { why };
    }

    // Nothing is wrong with the mail then, so it waits until the limit ends or the configuration is corrected.
    if wants_login(code, enhanced_code) || blames_sender(stage, &reply_text) {
        return Outcome::Later { after: None, why };
    }

    if stage != Stage::Mail && denies_relaying(&reply_text) {
        // A server may relay to some domains only. The retries of the others must not open its circuit.
        return if stage == Stage::Recipient && has_taken_mail {
            Outcome::RecipientDeferred { after: None, why }
        } else {
            Outcome::Later { after: None, why }
        };
    }

    Outcome::Refused { why }
}

/// Most servers begin the text of a reply with a code like `5.1.1`, some with `#5.1.1`.
fn enhanced_code(reply_text: &str) -> &str {
    let first_word = reply_text.split_whitespace().next().unwrap_or_default();
    first_word.trim_start_matches('#')
}

/// Whether an enhanced status code (RFC 3463) says that the recipient's address does not exist. Three codes
/// are about the sender instead, which many servers check only once they know the recipient.
fn is_gone(enhanced_code: &str) -> bool {
    enhanced_code.starts_with("5.1.") && !matches!(enhanced_code, "5.1.0" | "5.1.7" | "5.1.8")
}

/// Whether a temporary refusal of `RCPT TO` is about the address or its mailbox. Servers also report the limits
/// of the sender's account there, and those concern all mails.
pub(super) fn blames_recipient(reply_text: &str) -> bool {
    match enhanced_code(reply_text) {
        // The address of the sender.
        "4.1.7" | "4.1.8" => false,
        code if code.starts_with("4.1.") || code.starts_with("4.2.") => true,
        _ => reply_text.to_lowercase().contains("mailbox"),
    }
}

/// Whether a permanent refusal is about the sender, its account or this machine, and so concerns all mails.
fn blames_sender(stage: Stage, reply_text: &str) -> bool {
    /// Servers have one code for all their policies, 5.7.1, or none at all. So only the text tells them apart.
    const PHRASES: [&str; 4] = [
        "sender address rejected",
        "sender verify failed",
        "client host rejected",
        "helo command rejected",
    ];

    // 5.4.5 is the daily limit of Gmail. The other two are about the sender's address.
    if stage == Stage::Sender || matches!(enhanced_code(reply_text), "5.4.5" | "5.1.7" | "5.1.8") {
        return true;
    }

    // The reply to the mail itself may use these words about its content.
    stage != Stage::Mail && contains_any(reply_text, &PHRASES)
}

/// Whether a permanent refusal says that this client may not send to a recipient, or not without a login.
fn denies_relaying(reply_text: &str) -> bool {
    const PHRASES: [&str; 6] = [
        "authenticat",
        "relay access denied",
        "relay not permitted",
        "relaying denied",
        "relaying not allowed",
        "unable to relay",
    ];
    contains_any(reply_text, &PHRASES)
}

fn contains_any(reply_text: &str, lowercase_phrases: &[&str]) -> bool {
    let text = reply_text.to_lowercase();
    lowercase_phrases.iter().any(|phrase| text.contains(phrase))
}

/// Whether the server demands a login, or refuses the one that it got (RFC 4954).
fn wants_login(code: Option<u16>, enhanced_code: &str) -> bool {
    matches!(code, Some(530 | 534 | 535 | 538)) || matches!(enhanced_code, "5.7.8" | "5.7.9" | "5.7.11")
}
