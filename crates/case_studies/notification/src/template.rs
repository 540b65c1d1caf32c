//! Templates, and the messages that are made from them.
//!
//! A notification has a `Content`: the name of a template, and the values of its fields. Rendering fills the
//! subject, the text and the HTML of the template with these values, each escaped for where it stands. The
//! one exception is the field `Content::RENDERED_HTML`, in which a digest carries finished HTML.

use backends::Result;
use linkify::{LinkFinder, LinkKind};
use serde::Deserialize;
use service::quote;

use crate::{content::Content, invalid};

mod escape;

use escape::{Format, Writer, escape_html};

/// The template of a message. `{{name}}` stands for a field of the notification.
///
/// A value is escaped for where it stands. Within a URL, it is percent-encoded, unless the field is written
/// as `{{{name}}}`. In HTML, it stays text. If it is the whole target of a link, it has to begin with
/// `https://`, `http://`, `mailto:`, `tel:`, `sms:` or `cid:`; any other target becomes `#`.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Template {
    /// The name by which notifications refer to the template.
    pub name: Box<str>,
    /// One line: the subject of an e-mail, the title of a push message.
    pub subject: Box<str>,
    /// The text of an e-mail, a push message or a text message.
    pub text: Box<str>,
    /// The HTML of an e-mail. It is made from the text if it is missing.
    #[serde(default)]
    pub html: Option<Box<str>>,
}

/// The message of a notification. The values that fill a template are plain text in all of its parts.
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
///
/// ```
/// use notification::{Content, Template, Templates};
///
/// let templates = Templates::new([Template {
///     name: "confirm".into(),
///     subject: "Welcome".into(),
///     text: "Open https://example.com/confirm?email={{email}}".into(),
///     html: None,
/// }])?;
///
/// let content = Content { template: "confirm".into(), fields: vec![("email".into(), "a+b@c.example".into())] };
/// assert_eq!(templates.render(&content)?.text, "Open https://example.com/confirm?email=a%2Bb%40c.example");
/// # Ok::<(), backends::Error>(())
/// ```
#[derive(Clone, Debug)]
pub struct Templates(Vec<Template>);

impl Templates {
    /// Creates the set of the templates in `more` and the built-in one.
    ///
    /// # Errors
    ///
    /// [`Invalid`](backends::ErrorKind::Invalid) if two templates have the same name, or if a `{{` has no
    /// `}}`.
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
                    format!("two templates are called {}", quote(name)),
                ));
            }

            let texts = [
                &*template.subject,
                &*template.text,
                template.html.as_deref().unwrap_or_default(),
            ];
            if texts.into_iter().any(|text| parse(text).is_none()) {
                return Err(invalid(
                    "read templates",
                    format!("template {}: {{{{ without }}}}", quote(name)),
                ));
            }

            templates.push(template);
        }

        Ok(Self(templates))
    }

    /// Makes a message from `content`.
    ///
    /// # Errors
    ///
    /// [`Invalid`](backends::ErrorKind::Invalid) if there is no such template, or if `content` lacks a field
    /// that it needs.
    pub fn render(&self, content: &Content) -> Result<Message> {
        let Some(template) = self.0.iter().find(|template| template.name == content.template) else {
            return Err(invalid(
                "render",
                format!("there is no template {}", quote(&content.template)),
            ));
        };

        let text = fill(&template.text, content, Format::Text)?;
        let html = match (&template.html, content.field(Content::RENDERED_HTML)) {
            (Some(html), _) => fill(html, content, Format::Html)?,
            // This field, named `{{html}}`, is trusted and not escaped. It holds HTML that this function has
            // rendered earlier, for the items of a digest (several notifications that are sent as one).
            // A client of the HTTP service cannot set it: `parse_fields` refuses names with `{{`. Rust code
            // that builds a `Content` can, so it must not take the names of fields from untrusted input.
            (None, Some(rendered)) => rendered.to_owned(),
            (None, None) => text_to_html(&text),
        };
        let subject = one_line(&fill(&template.subject, content, Format::Subject)?);

        Ok(Message { subject, text, html })
    }

    /// Renders what a provider is to send. An error is permanent, so it is returned as a refusal.
    #[cfg(feature = "channels")]
    pub(crate) fn render_outgoing(
        &self,
        message: &crate::OutgoingMessage,
    ) -> Result<Message, crate::Outcome> {
        let reason = match message.content.as_deref().map(|content| self.render(content)) {
            Some(Ok(rendered)) => return Ok(rendered),
            Some(Err(error)) => error.to_string().into(),
            None => "it says nothing".into(),
        };
        Err(crate::Outcome::Refused { why: reason })
    }
}

/// A piece of a template.
enum Token<'a> {
    Literal(&'a str),
    /// `{{name}}`, or `{{{name}}}` if it is *raw*. A raw value is not percent-encoded within a URL. It is
    /// still escaped in HTML.
    Field {
        name: &'a str,
        is_raw: bool,
    },
}

/// Returns `None` if a field is not closed.
fn parse(mut template: &str) -> Option<Vec<Token<'_>>> {
    let mut tokens = Vec::new();
    while let Some((literal, rest)) = template.split_once("{{") {
        let (field, rest) = rest.split_once("}}")?;
        tokens.push(Token::Literal(literal));

        // Of three braces, one is left at the start of `field`, and one at the start of `rest`.
        if let (Some(name), Some(after_braces)) = (field.strip_prefix('{'), rest.strip_prefix('}')) {
            tokens.push(Token::Field {
                name: name.trim(),
                is_raw: true,
            });
            template = after_braces;
        } else {
            tokens.push(Token::Field {
                name: field.trim(),
                is_raw: false,
            });
            template = rest;
        }
    }

    tokens.push(Token::Literal(template));
    Some(tokens)
}

/// Puts the fields of `content` into one of the texts of its template.
fn fill(text: &str, content: &Content, format: Format) -> Result<String> {
    let template = &content.template;
    let mut writer = Writer::new(format);

    // `Templates::new` has refused texts that cannot be parsed.
    for token in parse(text).unwrap_or_default() {
        match token {
            Token::Literal(literal) => writer.push_literal(literal),
            // In Mustache, three braces insert HTML. Here they do not, so this use of them is refused.
            Token::Field { name, is_raw: true } if writer.is_in_html_content() => {
                let text = format!(
                    "template {} cannot insert {} as HTML; use two braces, not three",
                    quote(template),
                    quote(name)
                );
                return Err(invalid("render", text));
            }
            Token::Field { name, is_raw } => {
                let Some(value) = content.field(name) else {
                    return Err(invalid(
                        "render",
                        format!("template {} needs the field {}", quote(template), quote(name)),
                    ));
                };
                writer.push_value(value, is_raw);
            }
        }
    }

    Ok(writer.finish())
}

/// Replaces everything that could end a line by a space.
fn one_line(text: &str) -> String {
    let is_break = |c: char| c.is_control() || matches!(c, '\u{2028}' | '\u{2029}');
    let lines: Vec<&str> = text.split(is_break).filter(|line| !line.is_empty()).collect();
    lines.join(" ").trim().to_owned()
}

/// Makes paragraphs of plain text, and links of the web addresses in it.
fn text_to_html(text: &str) -> String {
    let mut finder = LinkFinder::new();
    finder.kinds(&[LinkKind::Url]);

    let mut html = String::new();
    for paragraph in text
        .split("\n\n")
        .map(str::trim)
        .filter(|paragraph| !paragraph.is_empty())
    {
        html.push_str("<p>");
        for span in finder.spans(paragraph) {
            let escaped = escape_html(span.as_str());
            let is_web_address = escaped.starts_with("https://") || escaped.starts_with("http://");
            let is_link = span.kind().is_some();

            if is_link && is_web_address {
                html.push_str(&format!("<a href=\"{escaped}\">{escaped}</a>"));
            } else {
                html.push_str(&escaped.replace('\n', "<br>\n"));
            }
        }
        html.push_str("</p>\n");
    }
    html
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Renders a template whose field `name` has this value. With an empty `html`, the HTML is made from the
    /// text.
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
    fn field_values_cannot_inject_html_or_templates() {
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
    fn a_value_is_escaped_for_where_it_stands() {
        for (html, value, expected) in [
            (
                "<a href=\"https://x.example/?e={{name}}\">",
                "a+b&c@d",
                "<a href=\"https://x.example/?e=a%2Bb%26c%40d\">",
            ),
            (
                "<a href='https://x.example/{{name}}/'>",
                "a/b c?ä",
                "<a href='https://x.example/a/b%20c%3F%C3%A4/'>",
            ),
            (
                "<a href='https://x.example/{{{name}}}'>",
                "a?b=%20&c",
                "<a href='https://x.example/a?b=%20&amp;c'>",
            ),
            (
                "<a href='https://x.example{{name}}'>",
                "/a?b=c",
                "<a href='https://x.example/a?b=c'>",
            ),
            (
                "<a href='mailto:{{name}}'>",
                "a+b@c?cc=d",
                "<a href='mailto:a+b@c%3Fcc=d'>",
            ),
            (
                "<a href=\"{{name}}\">",
                "tel:+4930123",
                "<a href=\"tel:+4930123\">",
            ),
            ("<a HREF = ' {{name}}'>", "javascript:void(0)", "<a HREF = ' #'>"),
            ("<a href='java{{name}}'>", "script:x", "<a href='javascript%3Ax'>"),
            ("<img alt={{name}}>", "a onload=b", "<img alt=a&#32;onload&#61;b>"),
            (
                "<a title='a > b' href='{{name}}'>",
                "data:x",
                "<a title='a > b' href='#'>",
            ),
            ("1 < 2, href=\"{{name}}\"", "a b\0", "1 < 2, href=\"a b\""),
            (
                "<a href='https://x.example/?'>{{name}}</a>",
                "a b",
                "<a href='https://x.example/?'>a b</a>",
            ),
            (
                "See https://x.example/?q={{name}} or {{name}}",
                "a b",
                "See https://x.example/?q=a%20b or a b",
            ),
        ] {
            assert_eq!(render(html, value).html, expected);
        }
    }

    #[test]
    fn a_web_address_in_a_text_becomes_a_link() {
        let link = "https://x.example/?a&amp;b";
        let expected = format!("<p>Dear (<a href=\"{link}\">{link}</a>)!</p>\n<p>Yours</p>\n");
        assert_eq!(render("", "(https://x.example/?a&b)").html, expected);
        assert!(!render("", "javascript://x.example/a").html.contains("<a"));
    }

    #[test]
    fn a_subject_is_one_line_whatever_is_in_it() {
        let message = render("", "Ada\r\nBcc: all@example.com\r\n\r\nBody\u{2028}\u{85}x");
        assert_eq!(message.subject, "Hello Ada Bcc: all@example.com Body x");
    }

    #[test]
    fn errors_name_a_missing_field_template_or_closing_brace() {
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
