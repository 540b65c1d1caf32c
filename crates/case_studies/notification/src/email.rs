//! E-mail over SMTP. Feature `channels`.

use std::sync::Arc;

use backends::Result;
use lettre::{
    Address, Message,
    message::{
        Mailbox, MultiPart,
        header::{HeaderName, HeaderValue},
    },
};
use service::page::Text;

use super::{
    idn, invalid,
    link::Links,
    people::People,
    provider::{BoxFuture, Letter, Outcome, Provider},
    template::Templates,
};

mod smtp;

use smtp::{Failure, Server, Stage};

/// Sends e-mail over a mail server, and keeps connections for later messages.
///
/// Each mail has plain text and HTML, and a `Message-ID` that stays the same when it is sent again. If
/// recipients can opt out of the category, the mail has a link for that, also for the button of mail programs
/// (RFC 8058).
pub struct Email {
    server: Server,
    from: Mailbox,
    people: Arc<People>,
    templates: Arc<Templates>,
    links: Links,
}

impl Email {
    /// Sends over the server at `url`, like `smtps://user:password@mail.example.com` or
    /// `smtp://127.0.0.1:25`, from an address like `Shop <shop@example.com>`.
    ///
    /// # Errors
    ///
    /// `Invalid` if one of the two is written differently.
    pub fn new(
        url: &str,
        from: &str,
        people: Arc<People>,
        templates: Arc<Templates>,
        links: Links,
    ) -> Result<Self> {
        // The error does not repeat the address, which may have a password.
        let server = Server::parse(url)
            .ok_or_else(|| invalid("configure", "this is not a URL like smtp://127.0.0.1:25"))?;

        let mut from: Mailbox = from.parse().map_err(|error| {
            invalid(
                "configure",
                format!("{from:?} is not a valid sender address: {error}"),
            )
        })?;

        from.email = in_ascii(&from.email)
            .ok_or_else(|| invalid("configure", format!("{:?} has no domain", from.email.to_string())))?;

        Ok(Self {
            server,
            from,
            people,
            templates,
            links,
        })
    }

    async fn mail(&self, letter: &Letter) -> Outcome {
        let Some(address) = self.people.profile(letter.to).and_then(|profile| profile.email) else {
            return Outcome::NoAddress;
        };

        let Some(address) = address.parse().ok().and_then(|address| in_ascii(&address)) else {
            return Outcome::Gone {
                why: "this is not a valid address".into(),
            };
        };

        let mail = match self.write(letter, address.clone()) {
            Ok(mail) => mail,
            Err(refused) => return refused,
        };

        match self
            .server
            .send(&self.from.email, &address, &mail.formatted())
            .await
        {
            Ok(()) => Outcome::Sent,
            Err(failure) => judge(failure),
        }
    }

    fn write(&self, letter: &Letter, address: Address) -> Result<Message, Outcome> {
        let super::Message {
            subject,
            mut text,
            mut html,
        } = self.templates.of(letter)?;

        let name = format!("<{}@{}>", letter.name(), self.from.email.domain());
        let mut mail = Message::builder()
            .from(self.from.clone())
            .to(Mailbox::new(None, address))
            .subject(subject)
            .message_id(Some(name));

        if letter.repeat {
            mail = mail.raw_header(header("X-Possible-Repeat", "yes"));
        }

        let category = self.people.categories().get(usize::from(letter.category));
        if let Some(category) = category.filter(|category| !category.binding) {
            let link = self.links.unsubscribe(letter.to, letter.category, letter.channel);
            text.push_str(&format!(
                "\n\n-- \nNo more mail about {}: {link}\n",
                category.name
            ));

            html.push_str(&format!(
                "<p><small><a href=\"{}\">No more mail about {}</a></small></p>\n",
                Text(&link),
                Text(&category.name)
            ));

            mail = mail
                .raw_header(header("List-Unsubscribe", &format!("<{link}>")))
                .raw_header(header("List-Unsubscribe-Post", "List-Unsubscribe=One-Click"));
        }

        let mail = mail.multipart(MultiPart::alternative_plain_html(text, html));
        mail.map_err(|error| Outcome::Refused {
            why: error.to_string().into(),
        })
    }
}

/// The address with its domain in ASCII, as mail servers expect it.
fn in_ascii(address: &Address) -> Option<Address> {
    Address::new(address.user(), idn::domain(address.domain())?).ok()
}

/// Makes a header that is not folded, since that would break a link. So its value must not have white space.
fn header(name: &'static str, value: &str) -> HeaderValue {
    let value = idn::escaped(value);
    HeaderValue::dangerous_new_pre_encoded(HeaderName::new_from_ascii_str(name), value.clone(), value)
}

/// The outcome for a mail that could not be sent.
fn judge(
    Failure {
        stage,
        code,
        text,
        why,
    }: Failure,
) -> Outcome {
    let is_refused = code.is_some_and(|code| code >= 500);
    if stage == Stage::Connection || !is_refused {
        // The fault is with the server or this account, not with the mail.
        let has_it = stage == Stage::Mail && code.is_none();
        return if has_it {
            Outcome::Unknown { why }
        } else {
            Outcome::Later { after: None, why }
        };
    }

    let detail = text
        .split_whitespace()
        .next()
        .unwrap_or_default()
        .trim_start_matches('#');

    let speaks_of_login = || stage != Stage::Mail && text.to_lowercase().contains("authenticat");
    if stage == Stage::Recipient && is_gone(detail) {
        Outcome::Gone { why }
    } else if wants_login(code, detail) || speaks_of_login() {
        Outcome::Later { after: None, why }
    } else {
        Outcome::Refused { why }
    }
}

/// Whether an enhanced status code (RFC 3463) says that the recipient's address does not exist. Three codes
/// are about the sender instead, which many servers check only once they know the recipient.
fn is_gone(detail: &str) -> bool {
    detail.starts_with("5.1.") && !matches!(detail, "5.1.0" | "5.1.7" | "5.1.8")
}

/// Whether the server demands a login, or refuses the one that it got (RFC 4954).
fn wants_login(code: Option<u16>, detail: &str) -> bool {
    matches!(code, Some(530 | 534 | 535 | 538)) || matches!(detail, "5.7.8" | "5.7.9" | "5.7.11")
}

impl Provider for Email {
    fn name(&self) -> &str {
        "smtp"
    }

    fn send<'a>(&'a self, letter: &'a Letter) -> BoxFuture<'a, Outcome> {
        Box::pin(self.mail(letter))
    }
}

backends::impl_debug!(Email { from });
