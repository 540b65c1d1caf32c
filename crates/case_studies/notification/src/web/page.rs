//! The page for operators. Its script fills in the live data of `feed`, and the lists of `lists`.

use axum::{extract::State, http::HeaderMap, response::Response};
use maud::{Html, html};
use service::{
    Role,
    list::Frame,
    page::{script, style},
};

use super::state::AppState;
use crate::notification::{Channel, Priority};

/// The totals: their members in the live data, and their labels.
const FIGURES: [(&str, &str); 5] = [
    ("sent_per_s", "Sent a second"),
    ("accepted", "Accepted"),
    ("open", "Under way"),
    ("dead", "Dead letters"),
    ("blocked", "Blocked"),
];

/// The same for the numbers of a channel.
const CHANNEL_FIGURES: [(&str, &str); 8] = [
    ("sent", "sent"),
    ("sending", "being sent"),
    ("waiting", "to retry"),
    ("failed", "failed"),
    ("repeated", "repeated"),
    ("opted_out", "not wanted"),
    ("unreachable", "unreachable"),
    ("expired", "expired"),
];

/// `GET /`. It has only the forms and lists that the viewer's roles permit.
pub(super) async fn show(State(app): State<AppState>, headers: HeaderMap) -> Response {
    let may_write = app.access.may(&headers, Role::Write);
    let may_operate = app.access.may(&headers, Role::Operate);

    let body = html! {
        (style(include_str!("page.css")))
        header {
            h1 { "Notifications" }
            span #link .soft role="status" { "connecting" }
            (app.access.session_control(&headers))
        }
        main data-may-write[may_write] {
            (recording_note())
            dl.figures {
                @for (member, label) in FIGURES { div { dt { (label) } dd id=(member) { "–" } } }
            }
            div #channels .cards {
                @for channel in Channel::ALL { (channel_card(channel, may_operate)) }
            }
            div.cards {
                @if may_operate { (dead_letters()) (blocked_addresses()) }
                (recurring())
                (last_messages())
            }
            @if may_write {
                div.cards { (send_form()) (recipient_form()) }
            }
        }
        (script(&[include_str!("page.js")]))
    };
    app.html("Notifications", &body)
}

fn recording_note() -> Html {
    html! {
        p #recording .note hidden {
            "Messages are recorded, and not sent. To send e-mails, start the service with a mail server:"
            br;
            code {
                "patterns notification serve --smtp smtps://user:password@mail.example.com "
                "--from 'Shop <shop@example.com>' --public-url https://example.com"
            }
        }
    }
}

fn channel_card(channel: Channel, may_operate: bool) -> Html {
    let example = match channel {
        Channel::Email => "ada@example.com",
        Channel::Sms => "+493012345678",
        Channel::Push => "name of a recipient",
    };

    html! {
        section.card data-channel=(channel) data-label=(label(channel)) {
            h2 { (label(channel)) small hidden { " recording: nothing is sent" } }
            p.unused.soft hidden { "No server is configured, so this channel is not used." }
            div.used hidden {
                @for priority in Priority::ALL {
                    div class={ "lane " (priority) } { span { (priority) } div.bar { i {} } b { "0" } }
                }
                dl.small {
                    @for (member, label) in CHANNEL_FIGURES {
                        div { dt { (label) } dd data-member=(member) { "0" } }
                    }
                }
                @if may_operate {
                    form.test {
                        input name="to" required placeholder=(example)
                            aria-label={ "Recipient of a test over " (label(channel)) };
                        button.quiet { "Test" }
                        p role="status" {}
                    }
                }
            }
        }
    }
}

fn dead_letters() -> Html {
    html! {
        section #dead-letters .card.wide hidden {
            div.title { h2 { "Dead letters" } button #all .quiet hidden { "Send all again" } }
            dialog #confirm .card aria-labelledby="question" {
                p #question {}
                p #staying .soft {}
                p { button #yes { "Send again" } " " button #no .quiet autofocus { "Cancel" } }
            }
            p #no-dead .soft { "None." }
            (list("letters", "Name, address, channel, subject or reason", "Reason"))
        }
    }
}

fn blocked_addresses() -> Html {
    html! {
        section #blocked-addresses .card.wide hidden {
            h2 { "Blocked addresses" }
            p.soft { "A provider has reported that these addresses do not exist, so messages to them are dropped." }
            (list("addresses", "Part of a name or an address", "Channel"))
        }
    }
}

fn recurring() -> Html {
    html! {
        section #repeated .card.wide hidden {
            h2 { "Recurring" }
            (list("recurring", "Part of a name or a subject", "When"))
        }
    }
}

/// A list whose rows have a recipient, a cell with this `heading`, and a button.
fn list(id: &str, hint: &str, heading: &str) -> Html {
    let frame = Frame {
        id,
        hint,
        ..Frame::default()
    };
    frame.around(&html! {
        table { thead { tr { th { "To" } th { (heading) } th {} } } tbody {} }
    })
}

fn last_messages() -> Html {
    html! {
        section.card.wide {
            h2 { "Last messages" }
            p #no-recent .soft { "None yet." }
            div.scroll {
                table #recent hidden { thead { tr { th { "Time" } th { "To" } th { "Outcome" } } } tbody {} }
            }
        }
    }
}

fn send_form() -> Html {
    const REPEATS: [&str; 4] = [
        "daily 09:00",
        "weekly mon,thu 09:00",
        "monthly 1 09:00",
        "every 6h",
    ];

    html! {
        section.card {
            h2 { "Send one" }
            form #send {
                label for="to" { "To" }
                input #to name="to" required placeholder="ada@example.com";
                label for="priority" { "Priority" }
                select #priority name="priority" {
                    @for priority in Priority::ALL { option selected[priority == Priority::Normal] { (priority) } }
                }
                label for="subject" { "Subject" }
                input #subject name="subject" value="Hello";
                label for="text" { "Text" }
                textarea #text name="text" rows="3" required { "Your order is on its way." }
                label for="repeat" { "Repeat" }
                input #repeat name="repeat" placeholder="once" list="repeats";
                datalist #repeats { @for repeat in REPEATS { option { (repeat) } } }
                div.choices {
                    @for channel in Channel::ALL {
                        label { input type="checkbox" name="channel" value=(channel) checked; (label(channel)) }
                    }
                }
                button { "Send" }
                p #said role="status" {}
            }
        }
    }
}

fn recipient_form() -> Html {
    html! {
        section.card {
            h2 { "Recipient" }
            // The browser must not fill in the operator's own addresses.
            form #person autocomplete="off" {
                label for="name" { "Name" }
                input #name name="name" required placeholder="ada";
                label for="email" { "E-mail" }
                input #email name="email" inputmode="email" placeholder="unchanged";
                div.pair {
                    div {
                        label for="phone" { "Phone" }
                        input #phone name="phone" type="tel" placeholder="unchanged";
                    }
                    div {
                        label for="zone" { "Time zone" }
                        input #zone name="zone" placeholder="unchanged" list="zones";
                        datalist #zones {}
                    }
                }
                button { "Save" }
                p #saved role="status" {}
            }
        }
    }
}

const fn label(channel: Channel) -> &'static str {
    match channel {
        Channel::Email => "E-mail",
        Channel::Sms => "SMS",
        Channel::Push => "Push",
    }
}
