//! The parts that the pages of all case studies share. Feature `http`.
//!
//! A page is one document with its style inline, so it loads nothing from elsewhere. It is built with [`maud`],
//! which escapes every value, and its script sets only text and attributes. So the text of users stays text.

use std::hash::{BuildHasher, RandomState};

use maud::{DOCTYPE, Html, html};

use crate::PublicUrl;

mod live;

pub use live::Live;

/// The style of every page. It follows the light or dark setting of the system, and uses one column on a
/// phone.
pub const STYLE: &str = include_str!("page/style.css");

/// The functions that the scripts of pages share. It belongs at the end of the body, before the page's own
/// script. The comments in it describe the arguments.
///
/// | functions | purpose |
/// |---|---|
/// | `onSubmit`, `onClick`, `requestJson` | forms and buttons that act once, and show their errors |
/// | `showNotice`, `showNoticeOnNextPage` | confirms an action, wherever the page is scrolled to |
/// | `follow` | follows the events of a [`Live`] while the tab is shown, and reconnects |
/// | `element`, `setText`, `updateRows` | changes rows in place, so that a click, the focus and typed text survive |
/// | `pagedList`, `showPager` | pages and filters a [list](crate::list) |
/// | `fetchOrLogin`, `checkLogin`, `isLoginCurrent` | leaves the page when its login has ended |
pub const SCRIPT: &str = concat!(
    include_str!("page/session.js"),
    include_str!("page/follow.js"),
    include_str!("page/rows.js"),
    include_str!("page/notice.js"),
    include_str!("page/forms.js"),
    include_str!("page/list.js"),
);

/// The name of the field that [`key_field`] adds to a form.
pub const KEY_FIELD: &str = "idempotency_key";

/// A whole document.
#[must_use]
pub fn document(title: &str, body: &Html) -> String {
    write_document(None, title, body)
}

/// A whole [`document`] of a service that may have a path in its public URL: relative links in `body` begin
/// there, whatever the path of the page is.
#[must_use]
pub fn document_at(public: &PublicUrl, title: &str, body: &Html) -> String {
    write_document(Some(public.base()), title, body)
}

fn write_document(base: Option<String>, title: &str, body: &Html) -> String {
    let document = html! {
        (DOCTYPE)
        html lang="en" {
            head {
                meta charset="utf-8";
                @if let Some(base) = base { base href=(base); }
                meta name="viewport" content="width=device-width, initial-scale=1";
                link rel="icon" href="data:,";
                title { (title) }
                (style(STYLE))
            }
            body { (body) }
        }
    };
    document.into_string()
}

/// An inline style sheet. It is not escaped, so it has to be a constant.
#[must_use]
pub fn style(sheet: &'static str) -> Html {
    html! { style { (Html::from_already_escaped_const(sheet)) } }
}

/// An inline script: [`SCRIPT`], and then the `parts` of the page. They are not escaped, so they have to be
/// constants. Pass values to them in `data-` attributes.
#[must_use]
pub fn script(parts: &[&'static str]) -> Html {
    html! {
        script {
            (Html::from_already_escaped_const(SCRIPT))
            @for part in parts { (Html::from_already_escaped_const(part)) }
        }
    }
}

/// The hidden field [`KEY_FIELD`] with a new idempotency key, for a form with `method="post"`.
///
/// [`SCRIPT`] submits a form with this field itself, once, and renews the key when the input changes. The
/// handler has to redirect after a success. If it responds with a [`Problem`](crate::Problem) or an
/// [error page](crate::Access::error_page), the form shows the reason and keeps its input.
///
/// After a success, the next page shows the attribute `data-done` of the button or the form. In it, `{name}` stands
/// for the value of the field `name`.
#[must_use]
pub fn key_field() -> Html {
    html! { input type="hidden" name=(KEY_FIELD) value=(format!("{:032x}", unique_id())); }
}

/// A number that differs from that of every other call, in any process. It is no secret.
pub(crate) fn unique_id() -> u128 {
    // The keys of each `RandomState` are different, and derive from the system's source of randomness.
    let random = RandomState::new();
    (u128::from(random.hash_one(0)) << 64) | u128::from(random.hash_one(1))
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn user_input_stays_text() {
        let page = document("</title><script>", &html! {});
        assert!(page.contains("<title>&lt;/title&gt;&lt;script&gt;</title>"));
    }
}
