//! The home page: the form for a new link, the tools that move many links, and the list of links. A form is
//! shown only to a viewer whose token may use it.
//!
//! A [`Scope`] says whose links the viewer has asked for.

use std::time::Duration;

use axum::{
    extract::{Request, State},
    http::{HeaderMap, Uri},
    response::Response,
};
use maud::{Html, html};
use service::{
    Problem, Role,
    page::{KEY_FIELD, grouped, key_field},
    request::parameter,
    response::HandlerResult,
};

use super::{Form, PASSES_QUERY_LABEL, list, path_with, preview::EXISTED, refusal};
use crate::{
    CreateRequest, Created, Edit, IdempotencyKey,
    http::{App, Service, access::Scope},
};

/// The lifetimes to choose from, in seconds, with their labels.
const LIFETIMES: [(&str, &str); 6] = [
    ("", "for ever"),
    ("3600", "for an hour"),
    ("86400", "for a day"),
    ("604800", "for a week"),
    ("2592000", "for 30 days"),
    ("31536000", "for a year"),
];

/// The fields of a new link that are folded away.
const OPTIONS: [&str; 5] = ["alias", "title", "lifetime", "unique", "passes_query"];

/// Who looks at the page, and at whose links.
struct Viewer {
    scope: Scope,
    may_read: bool,
    may_write: bool,
    may_operate: bool,
    session_control: Html,
}

impl Viewer {
    fn new(service: &Service, scope: Scope, headers: &HeaderMap) -> Self {
        let access = &service.access;
        Self {
            // The links of others have needed the role `operate`, which is enough to read them.
            may_read: scope.parameter().is_some() || access.may(headers, Role::Read),
            may_write: access.may(headers, Role::Write),
            // Without tokens there are no owners to choose from.
            may_operate: access.has_tokens() && access.may(headers, Role::Operate),
            session_control: access.session_control(headers),
            scope,
        }
    }

    fn sees_own_links(&self) -> bool {
        // Any other scope is requested by a query parameter.
        self.scope.parameter().is_none()
    }
}

pub(super) async fn show(State(app): State<App>, request: Request) -> HandlerResult {
    let viewer = Viewer::new(&app, app.authorize(&request)?, request.headers());
    // What is typed while the viewer looks through the list must not become a link.
    let is_searching = ["q", "after"]
        .iter()
        .any(|name| parameter(request.uri(), name).is_some());
    let form = new_link_form(&Form::default(), None, !is_searching);

    home_page(&app, &viewer, &form, request.uri()).await
}

/// Creates a link and shows it, or shows the form again with the reason and with what was typed.
pub(super) async fn create(State(app): State<App>, request: Request) -> HandlerResult {
    let viewer = Viewer::new(&app, app.authorize(&request)?, request.headers());
    let fields = [&["url", KEY_FIELD][..], &OPTIONS].concat();
    let form = Form::read(request, &fields).await?;

    match create_link(&app, &viewer.scope, &form).await {
        // `/CODE+` is the preview of a link.
        Ok(Created::New(code)) => Ok(app.redirect_to(&format!("{code}+"))),
        Ok(Created::Same(code)) => Ok(app.redirect_to(&format!("{code}+?{EXISTED}"))),
        Ok(_) => Ok(app.redirect_to("")),
        Err(problem) => {
            let form = new_link_form(&form, Some(&problem), true);
            Ok(problem.finish(home_page(&app, &viewer, &form, &Uri::default()).await?))
        }
    }
}

async fn create_link(service: &Service, scope: &Scope, form: &Form) -> Result<Created, Problem> {
    let lifetime = form.text("lifetime");
    if !LIFETIMES.iter().any(|(seconds, _)| *seconds == lifetime) {
        return Err(Problem::bad_request("choose a lifetime from the list"));
    }
    let title = form.title()?;
    service.charge_quota(&scope.permit)?;

    let key = form.idempotency_key();
    let new_link = CreateRequest {
        owner: &scope.owner,
        url: form.text("url"),
        alias: Some(form.text("alias")).filter(|alias| !alias.is_empty()),
        // The empty value, "for ever", is no number, and becomes `None`.
        lifetime: lifetime.parse().ok().map(Duration::from_secs),
        unique: form.is_checked("unique"),
        // The key covers all fields, so it needs no digest.
        request: key.as_deref().map(|key| IdempotencyKey { key, digest: 0 }),
    };
    // A field that was left empty must not change a link that the URL has already.
    let details = Edit {
        url: None,
        title: Some(title).filter(|title| !title.is_empty()),
        passes_query: form.is_checked("passes_query").then_some(true),
    };

    Ok(service.create(new_link, details).await?)
}

/// Gives the links of one owner to another, and shows all links.
pub(super) async fn reassign(State(app): State<App>, request: Request) -> HandlerResult {
    app.access.permit(&request, Role::Operate)?;
    let form = Form::read(request, &["from", "to"]).await?;

    app.reassign(form.text("from"), form.text("to")).await?;
    Ok(app.redirect_to("?all=true"))
}

/// Puts the page together, with the part of the list that `uri` asks for.
async fn home_page(service: &Service, viewer: &Viewer, form: &Html, uri: &Uri) -> Result<Response, Problem> {
    let may_add_links = viewer.may_write && viewer.sees_own_links();
    let export = html! {
        p { a href=(path_with("api/export", viewer.scope.parameter())) { "These links as a table (CSV)" } }
    };

    // A refused form leads here too, and its sender may lack the role `read`.
    let list = if viewer.may_read {
        list::render(service, &viewer.scope, uri).await?
    } else {
        html! {}
    };
    let owners = if viewer.may_operate && viewer.scope.is_all {
        Some(service.shortener.owners().await?)
    } else {
        None
    };

    let body = html! {
        (header(viewer))
        @if may_add_links {
            (form)
            // An import makes the list longer. Below it, the button would move away during a double click.
            details #transfer { summary { "Import, export" } (export) (import_form(service, viewer)) }
        }
        div #list { (list) }
        @if let Some(owners) = &owners { (reassign_form(owners)) }
        @if !may_add_links { (export) }
    };
    Ok(service.page("Short URLs", &body))
}

fn header(viewer: &Viewer) -> Html {
    html! {
        header {
            h1 { "Short URLs" }
            span.soft { (viewer.scope.permit.owner) }
            @if !viewer.sees_own_links() {
                a href="./" { "My links" }
            } @else if viewer.may_operate {
                a href="./?all=true" { "All owners" }
            }
            (viewer.session_control)
        }
    }
}

/// The form for a new link, filled with what was submitted. `problem` is why that was refused.
fn new_link_form(submitted: &Form, problem: Option<&Problem>, has_focus: bool) -> Html {
    let has_options = OPTIONS.iter().any(|name| !submitted.text(name).is_empty());

    html! {
        form.card #create method="post" action="./" {
            (key_field())
            (refusal(problem))
            label for="url" { "A long URL" }
            input #url name="url" type="text" inputmode="url" placeholder="https://" value=(submitted.text("url"))
                required autofocus[has_focus] autocomplete="off" aria-describedby=[problem.map(|_| "problem")];

            details open[has_options] {
                summary { "Name, title, lifetime" }
                // With `maxlength`, a browser would cut a pasted name without a message.
                label for="alias" { "A name instead of a code" }
                input #alias name="alias" value=(submitted.text("alias")) autocomplete="off";
                label for="title" { "A title, which visitors do not see" }
                input #title name="title" value=(submitted.text("title")) autocomplete="off";
                label for="lifetime" { "It leads there" }
                select #lifetime name="lifetime" {
                    @for (seconds, label) in LIFETIMES {
                        option value=(seconds) selected[seconds == submitted.text("lifetime")] { (label) }
                    }
                }
                (submitted.check_box("unique", "A new code, though I may have one for this URL"))
                (submitted.check_box("passes_query", PASSES_QUERY_LABEL))
            }
            p { button { "Make it short" } }
        }
    }
}

/// The form by which an operator gives all links of one of these owners to another.
fn reassign_form(owners: &[Box<str>]) -> Html {
    html! {
        details #reassign {
            summary { "Give links to another owner" }
            form.card method="post" action="links/reassign" {
                label for="from" { "All links of" }
                select #from name="from" {
                    @for owner in owners {
                        option value=(owner) { @if owner.is_empty() { "(no owner)" } @else { (owner) } }
                    }
                }
                label for="to" { "The new owner, as the file of tokens names it" }
                input #to name="to" required autocomplete="off";
                p { button { "Reassign" } }
            }
        }
    }
}

/// The form of an import, which `page.js` shows and sends, and the place of its report.
fn import_form(service: &Service, viewer: &Viewer) -> Html {
    html! {
        form.card #import hidden {
            label for="file" { "A CSV file of YOURLS, shlink, kutt, Bitly, or with a column of URLs" }
            input #file type="file" accept=".csv,.tsv,.txt,text/csv" required;
            @if let Some(limit) = service.import_limit() {
                p.soft #import-limit {
                    "This service is open to everyone, so a file may have at most " (grouped(limit)) " new links. "
                    "The command " code { "patterns url-shortener import" } " has no limit."
                }
            }
            label for="dates" { "Dates like 03/04/2024" }
            select #dates name="dates" {
                option value="" { "as the other dates show" }
                option value="day-first" { "have the day first" }
                option value="month-first" { "have the month first" }
            }
            label for="columns" { "Columns, if their labels leave a doubt" }
            input #columns name="columns" placeholder="code:Name,title:Note";
            @if viewer.may_operate {
                p { label { input type="checkbox" name="keep_owners" checked; " Keep the owners that an export names" } }
            }
            (Form::default().check_box("skip_invalid", "Skip the lines that are wrong"))
            p { button.quiet value="check" { "Check only" } " " button value="import" { "Import" } }
        }
        div #imported role="status" {}
    }
}
