//! The parts that the pages of all case studies share. Feature `http`.
//!
//! A page is one document with its style and its script inline, so it loads nothing from elsewhere.

use std::fmt::{self, Write};

use crate::PublicUrl;

mod live;

pub use live::Live;

/// The style of every page. It follows the light or dark setting of the system, and uses one column on a
/// phone.
pub const STYLE: &str = include_str!("page/style.css");

/// A function for the scripts of pages: `follow(path, {state, change, connected})` follows the events of a
/// [`Live`], and reconnects after the connection or the server was lost. It includes [`SESSION`].
pub const FOLLOW: &str = concat!(include_str!("page/session.js"), include_str!("page/follow.js"));

/// Functions for the scripts of pages, which send the viewer to the login after a 401, and back afterwards:
/// `fetchOrLogin(path, options)` in place of `fetch`, and `checkLogin()` for when a WebSocket has closed. The
/// page needs the `<base>` of [`document_at`].
pub const SESSION: &str = include_str!("page/session.js");

/// The button that ends a session of [`Access::login`](crate::Access::login).
pub const LOGOUT: &str =
    "<form method=\"post\" action=\"logout\"><button class=\"quiet\">Log out</button></form>";

/// A whole document. `title` is text, `body` is HTML.
#[must_use]
pub fn document(title: &str, body: &str) -> String {
    write_document("", title, body)
}

/// A whole [`document`] of a service that may have a path in its public URL: relative links in `body` begin
/// there, whatever the path of the page is.
#[must_use]
pub fn document_at(public: &PublicUrl, title: &str, body: &str) -> String {
    write_document(&format!("<base href=\"{}\">\n", Text(public.base())), title, body)
}

fn write_document(base: &str, title: &str, body: &str) -> String {
    format!(
        "<!doctype html>\n<html lang=\"en\">\n<head>\n<meta charset=\"utf-8\">\n{base}\
         <meta name=\"viewport\" content=\"width=device-width, initial-scale=1\">\n<link rel=\"icon\" href=\"data:,\">\n\
         <title>{}</title>\n<style>\n{STYLE}</style>\n</head>\n<body>\n{body}\n</body>\n</html>\n",
        Text(title)
    )
}

/// Formats a number as `1,234,567`.
pub fn grouped(number: impl Into<i128>) -> String {
    let number = number.into();
    let digits = number.unsigned_abs().to_string();

    let mut text = if number < 0 { "-".to_owned() } else { String::new() };
    for (index, digit) in digits.chars().enumerate() {
        let digits_left = digits.len() - index;
        if index > 0 && digits_left.is_multiple_of(3) {
            text.push(',');
        }
        text.push(digit);
    }

    text
}

/// Escapes text for the content of an element and for a quoted attribute.
#[derive(Clone, Copy, Debug)]
pub struct Text<T>(pub T);

impl<T: fmt::Display> fmt::Display for Text<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(Escaping(f), "{}", self.0)
    }
}

/// Writes text to a formatter, with entities for the characters that have a meaning in HTML.
struct Escaping<'a, 'b>(&'a mut fmt::Formatter<'b>);

impl Write for Escaping<'_, '_> {
    fn write_str(&mut self, text: &str) -> fmt::Result {
        let mut rest = text;
        while let Some(offset) = rest.find(['&', '<', '>', '"', '\'']) {
            self.0.write_str(&rest[..offset])?;
            self.0.write_str(match rest.as_bytes()[offset] {
                b'&' => "&amp;",
                b'<' => "&lt;",
                b'>' => "&gt;",
                b'"' => "&quot;",
                _ => "&#39;",
            })?;
            rest = &rest[offset + 1..];
        }

        self.0.write_str(rest)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn user_input_stays_text() {
        let text = Text("<b title=\"x\" id='y'>Müller & Söhne</b>").to_string();
        assert_eq!(
            text,
            "&lt;b title=&quot;x&quot; id=&#39;y&#39;&gt;Müller &amp; Söhne&lt;/b&gt;"
        );
        assert!(document("</title><script>", "").contains("<title>&lt;/title&gt;&lt;script&gt;</title>"));
    }
}
