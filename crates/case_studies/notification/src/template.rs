//! Templates, and the messages that are made from them.

use std::fmt::Write;

use backends::Result;
use serde::Deserialize;
use service::page::Text;

use super::{content::Content, invalid};

/// The template of a message. `{{name}}` stands for a field of the notice.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Template {
    /// The name by which notices refer to the template.
    pub name: Box<str>,
    /// One line: the subject of an e-mail, the title of a push message.
    pub subject: Box<str>,
    /// The text of an e-mail, a push message or a text message.
    pub text: Box<str>,
    /// The HTML of an e-mail. It is made from the text if it is missing.
    #[serde(default)]
    pub html: Option<Box<str>>,
}

/// The message of a notice. The values of fields are plain text in all of its parts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Message {
    /// One line.
    pub subject: String,
    /// Plain text.
    pub text: String,
    /// The text as HTML, for the body of a document.
    pub html: String,
}

/// The templates of a service, including the built-in [`Content::MESSAGE`].
#[derive(Clone, Debug)]
pub struct Templates(Vec<Template>);

/// The place of a value, which decides how the value is written.
#[derive(Clone, Copy)]
enum Escape {
    Line,
    Text,
    Html,
}

impl Templates {
    /// The templates in `more`, and the built-in one.
    ///
    /// # Errors
    ///
    /// `Invalid` if two templates have the same name, or if a `{{` has no `}}`.
    pub fn new(more: impl IntoIterator<Item = Template>) -> Result<Self> {
        let message = Template {
            name: Content::MESSAGE.into(),
            subject: "{{subject}}".into(),
            text: "{{text}}".into(),
            html: None,
        };

        let mut templates = vec![message];
        for template in more {
            let name = &template.name;
            if templates.iter().any(|known| known.name == *name) {
                return Err(invalid(
                    "read templates",
                    format!("two templates are called {name:?}"),
                ));
            }

            for text in [
                Some(&template.subject),
                Some(&template.text),
                template.html.as_ref(),
            ]
            .into_iter()
            .flatten()
            {
                if parts(text).any(|part| matches!(part, Part::Unclosed)) {
                    return Err(invalid(
                        "read templates",
                        format!("template {name:?}: {{{{ without }}}}"),
                    ));
                }
            }

            templates.push(template);
        }

        Ok(Self(templates))
    }

    /// Makes a message from `content`.
    ///
    /// # Errors
    ///
    /// `Invalid` if there is no such template, or if `content` lacks a field that it needs.
    pub fn render(&self, content: &Content) -> Result<Message> {
        let template = self.0.iter().find(|template| template.name == content.template);
        let template = template
            .ok_or_else(|| invalid("render", format!("there is no template {:?}", content.template)))?;
        let text = fill(&template.text, content, Escape::Text)?;

        let html = match &template.html {
            Some(html) => fill(html, content, Escape::Html)?,
            None => paragraphs(&text),
        };

        Ok(Message {
            subject: fill(&template.subject, content, Escape::Line)?,
            text,
            html,
        })
    }
}

#[cfg(feature = "channels")]
impl Templates {
    /// Makes the message of a letter. An error is permanent, so the message is refused.
    pub(super) fn of(&self, letter: &super::Letter) -> Result<Message, super::Outcome> {
        let message = letter
            .content
            .as_ref()
            .map(|content| self.render(content))
            .transpose();

        let refused = |error: backends::Error| super::Outcome::Refused {
            why: error.to_string().into(),
        };

        message.map_err(refused)?.ok_or_else(|| super::Outcome::Refused {
            why: "it says nothing".into(),
        })
    }
}

enum Part<'a> {
    Literal(&'a str),
    Field(&'a str),
    Unclosed,
}

fn parts(template: &str) -> impl Iterator<Item = Part<'_>> {
    let mut rest = template;
    let mut in_field = false;
    std::iter::from_fn(move || {
        if rest.is_empty() && !in_field {
            return None;
        }

        let end = if in_field { "}}" } else { "{{" };
        let (part, next) = match rest.split_once(end) {
            Some((part, next)) => (part, Some(next)),
            None => (rest, None),
        };

        let was_field = in_field;
        in_field = next.is_some() && !was_field;
        rest = next.unwrap_or_default();

        Some(match (was_field, next) {
            (false, _) => Part::Literal(part),
            (true, Some(_)) => Part::Field(part.trim()),
            (true, None) => Part::Unclosed,
        })
    })
}

fn fill(template: &str, content: &Content, place: Escape) -> Result<String> {
    let mut text = String::new();
    for part in parts(template) {
        let name = match part {
            Part::Literal(literal) => {
                text.push_str(literal);
                continue;
            }
            Part::Field(name) => name,
            Part::Unclosed => "",
        };

        let value = content.field(name).ok_or_else(|| {
            invalid(
                "render",
                format!("template {:?} needs the field {name:?}", content.template),
            )
        })?;

        match place {
            Escape::Line => text.push_str(value),
            Escape::Text => {
                text.extend(
                    value
                        .chars()
                        .filter(|c| !c.is_control() || matches!(c, '\n' | '\t')),
                );
            }
            Escape::Html => {
                let is_link = ["href=\"", "src=\""].iter().any(|link| text.ends_with(link));
                let value = if is_link && !is_web_address(value) {
                    "#"
                } else {
                    value
                };

                // Writing to a string does not fail.
                let _ = write!(text, "{}", Text(value));
            }
        }
    }

    Ok(if matches!(place, Escape::Line) {
        one_line(&text)
    } else {
        text
    })
}

/// Whether `value` may be the target of a link, which a script may not.
fn is_web_address(value: &str) -> bool {
    ["https://", "http://", "mailto:"].iter().any(|scheme| {
        value
            .get(..scheme.len())
            .is_some_and(|start| start.eq_ignore_ascii_case(scheme))
    })
}

/// Replaces everything that could end a line, for a place that takes a single one.
fn one_line(text: &str) -> String {
    let breaks = |c: char| c.is_control() || matches!(c, '\u{2028}' | '\u{2029}');
    text.split(breaks)
        .filter(|part| !part.is_empty())
        .collect::<Vec<_>>()
        .join(" ")
        .trim()
        .to_owned()
}

fn paragraphs(text: &str) -> String {
    let paragraphs = text
        .split("\n\n")
        .map(str::trim)
        .filter(|paragraph| !paragraph.is_empty());

    paragraphs.fold(String::new(), |mut html, paragraph| {
        let lines = Text(paragraph).to_string().replace('\n', "<br>\n");
        let _ = writeln!(html, "<p>{lines}</p>");
        html
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn render(html: &str, name: &str) -> Message {
        let template = Template {
            name: "t".into(),
            subject: "Hello {{ name }}".into(),
            text: "Dear {{name}}!\n\nYours".into(),
            html: (!html.is_empty()).then(|| html.into()),
        };

        let content = Content {
            template: "t".into(),
            fields: vec![("name".into(), name.into())],
        };
        Templates::new([template]).unwrap().render(&content).unwrap()
    }

    #[test]
    fn what_users_wrote_stays_text() {
        let message = render("", "<b>Ada</b> & co");
        assert_eq!(message.text, "Dear <b>Ada</b> & co!\n\nYours");
        assert_eq!(
            message.html,
            "<p>Dear &lt;b&gt;Ada&lt;/b&gt; &amp; co!</p>\n<p>Yours</p>\n"
        );
        assert_eq!(
            render("<p title=\"{{name}}\">", "\"><script>").html,
            "<p title=\"&quot;&gt;&lt;script&gt;\">"
        );
        assert_eq!(
            render("<a href=\"{{name}}\">", "javascript:alert(1)").html,
            "<a href=\"#\">"
        );
        assert_eq!(
            render("<a href=\"{{name}}\">", "https://a.example/?a&b").html,
            "<a href=\"https://a.example/?a&amp;b\">"
        );

        // A value is not a template.
        assert_eq!(render("", "{{name}}").subject, "Hello {{name}}");
    }

    #[test]
    fn a_subject_is_one_line_whatever_is_in_it() {
        let message = render("", "Ada\r\nBcc: all@example.com\r\n\r\nBody\u{2028}\u{85}x");
        assert_eq!(message.subject, "Hello Ada Bcc: all@example.com Body x");
    }

    #[test]
    fn what_is_missing_is_named() {
        let templates = Templates::new([]).unwrap();
        let error = |template: &str| {
            let content = Content {
                template: template.into(),
                fields: vec![("subject".into(), "x".into())],
            };
            templates.render(&content).unwrap_err().to_string()
        };

        assert!(error("message").contains("needs the field \"text\""));
        assert!(error("other").contains("there is no template \"other\""));

        let open = Template {
            name: "a".into(),
            subject: "{{x".into(),
            text: "".into(),
            html: None,
        };

        assert!(
            Templates::new([open])
                .unwrap_err()
                .to_string()
                .contains("{{ without }}")
        );
    }
}
