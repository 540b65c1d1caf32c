//! The page `/CODE+`, which shows where a link leads without a redirect. The owner of the link and operators
//! also see its title and QR code there and, with the role `write`, the forms that change and remove it. Only they
//! can open the page of an expired link.

use axum::{
    extract::{Request, State},
    http::{HeaderMap, StatusCode},
    response::Response,
};
use maud::{Html, html};
use service::{
    Problem, Role,
    page::{KEY_FIELD, key_field},
    request::parameter,
    response::HandlerResult,
};

use super::{Form, PASSES_QUERY_LABEL, list::Origin, path_with, refusal};
use crate::{
    Code, DetailedLink, Edit, Link, Numbering,
    http::{App, Service, access::Scope, visit::gone},
    system::{seconds, utc_minute},
    target::host,
};

/// The query parameter by which the form for a new link says that the owner had this one already.
pub(super) const EXISTED: &str = "existed";

/// The hidden fields in which the form that changes a link has what it showed at first.
const SHOWN_FIELDS: [&str; 3] = ["shown_url", "shown_title", "shown_passes_query"];

/// The preview of a link for the sender of a request, who needs no token.
pub(in crate::http) fn show(
    service: &Service,
    found: &DetailedLink,
    request: &Request,
) -> Result<Response, Problem> {
    let link = &found.link;
    if link.is_removed {
        return Err(gone());
    }

    let headers = request.headers();
    let Some(scope) = service.scope_of(link, request) else {
        if !link.is_live(service.shortener.now()) {
            return Err(gone());
        }
        return Ok(preview_page(service, headers, link, &html! {}, &html! {}));
    };

    let notes = html! {
        @if parameter(request.uri(), EXISTED).is_some() {
            p.note #existed {
                "You had this link already. If it had a title, it keeps that and its settings. "
                "For a second link to this URL, choose “A new code” when you make it."
            }
        }
        (owner_notes(service, &scope, found))
    };
    let may_write = service.access.may(headers, Role::Write);
    let origin = Origin::new(&parameter(request.uri(), Origin::NAME).unwrap_or_default());
    let form = may_write.then(|| change_form(&scope, &origin, &link.code, &stored_fields(found), None));

    let tools = owner_tools(service, &scope, &origin, &link.code, form.as_ref());
    Ok(preview_page(service, headers, link, &notes, &tools))
}

/// Changes a link and shows it, or shows the form again with the reason and with what was typed.
pub(super) async fn change(State(app): State<App>, request: Request) -> HandlerResult {
    let scope = app.authorize(&request)?;
    let headers = request.headers().clone();
    let fields = ["code", "url", "title", "passes_query", Origin::NAME, KEY_FIELD];
    let form = Form::read(request, &[&fields[..], &SHOWN_FIELDS].concat()).await?;
    let origin = Origin::new(form.text(Origin::NAME));

    let problem = match change_link(&app, &scope, &form).await {
        Ok(code) => return Ok(app.redirect_to(&origin.preview_path(&code))),
        Err(problem) if problem.status() == StatusCode::UNPROCESSABLE_ENTITY => problem,
        Err(problem) => return Err(problem),
    };

    let found = app.find_owned(form.text("code"), &scope.owner).await?;
    let link = &found.link;
    let form = change_form(&scope, &origin, &link.code, &form, Some(&problem));
    let notes = owner_notes(&app, &scope, &found);
    let tools = owner_tools(&app, &scope, &origin, &link.code, Some(&form));
    Ok(problem.finish(preview_page(&app, &headers, link, &notes, &tools)))
}

/// Changes only the fields that were edited. The others may have changed since the form was shown.
async fn change_link(service: &Service, scope: &Scope, form: &Form) -> Result<Code, Problem> {
    let edit = Edit {
        url: form.is_edited("url").then_some(form.text("url")),
        title: form.is_edited("title").then_some(form.title()?),
        passes_query: form
            .is_edited("passes_query")
            .then_some(form.is_checked("passes_query")),
    };

    let found = service.change(form.text("code"), &scope.owner, edit).await?;
    Ok(found.link.code)
}

/// Removes a link, and returns to the list. It may repeat a removal whose response was lost.
pub(super) async fn remove(State(app): State<App>, request: Request) -> HandlerResult {
    let scope = app.authorize(&request)?;
    let form = Form::read(request, &["code", "free", Origin::NAME, KEY_FIELD]).await?;
    let code = form.text("code");

    if let Err(problem) = app.remove(code, &scope.owner, form.is_checked("free")).await
        && (problem.status() != StatusCode::NOT_FOUND || !is_gone(&app, &scope, code).await?)
    {
        return Err(problem);
    }
    Ok(app.redirect_to(&Origin::new(form.text(Origin::NAME)).list_path(&scope)))
}

/// Whether the link of a scope was removed, or no link has this name any more.
async fn is_gone(service: &Service, scope: &Scope, code: &str) -> Result<bool, Problem> {
    let Some(code) = Code::new(code) else {
        return Ok(false);
    };
    let Some(link) = service.shortener.find(&code).await? else {
        // The response shows that the code is unknown, as that of a visit does.
        service.access.guessed(scope.permit.client);
        return Ok(true);
    };
    Ok(link.is_removed && *link.owner == *scope.owner)
}

/// The whole page. `notes` and `tools` are empty for a visitor.
fn preview_page(service: &Service, headers: &HeaderMap, link: &Link, notes: &Html, tools: &Html) -> Response {
    let display_url = service.display_url(&link.code);
    let host = host(&link.url);
    let verb = if link.is_live(service.shortener.now()) {
        "leads"
    } else {
        "led"
    };

    let body = html! {
        header { h1 { (display_url) } (service.access.session_control(headers)) }
        section.card {
            (notes)
            p.soft { (verb) " to " strong { (host) } }
            p.note { (link.url) }
            p.buttons {
                a.button href=(link.url) rel="noreferrer nofollow ugc" { "Go there" }
                button.quiet data-copy=(service.short_url(&link.code)) hidden { "Copy the short URL" }
            }
            p.soft {
                "Made " (utc_minute(seconds(link.created))) " UTC"
                @if let Some(expires) = link.expires {
                    "; " (verb) " there until " (utc_minute(seconds(expires))) " UTC"
                }
            }
        }
        (tools)
    };

    service.page(&format!("{display_url} {verb} to {host}"), &body)
}

/// What a visitor does not learn about a link.
fn owner_notes(service: &Service, scope: &Scope, DetailedLink { link, details }: &DetailedLink) -> Html {
    html! {
        @if !details.title.is_empty() { h2 { (details.title) } }
        @if scope.parameter().is_some() {
            p #owner {
                @if link.owner.is_empty() { "This link has no owner." } @else { "This link belongs to " (link.owner) "." }
            }
        }
        @if !link.is_live(service.shortener.now()) {
            p.bad #expired { "This link has expired. If it has a custom name, remove it to use that name again." }
        }
    }
}

/// What the owner can do with a link. Without a `change_form`, the viewer may only read.
fn owner_tools(
    service: &Service,
    scope: &Scope,
    origin: &Origin,
    code: &Code,
    change_form: Option<&Html>,
) -> Html {
    let in_scope = |path: &str| path_with(path, scope.parameter());
    let qr_code = |format: &str| in_scope(&format!("api/links/{code}/qr.{format}"));

    html! {
        p.buttons {
            a.button.quiet href=(in_scope(&format!("stats/{code}"))) { "Clicks" }
            a.button.quiet href={ "./" (origin.list_path(scope)) } { "Back to the list" }
        }
        @if let Some(form) = change_form { (form) }
        details #qr {
            summary { "QR code" }
            p { img src=(qr_code("svg")) alt="QR code of the short URL" width="240" height="240" loading="lazy"; }
            p {
                a href=(qr_code("svg")) download={ (code) ".svg" } { "SVG" } " "
                a href=(qr_code("png")) download={ (code) ".png" } { "PNG" }
            }
        }
        @if change_form.is_some() { (remove_form(service, scope, origin, code)) }
    }
}

/// The fields of the form that changes a link, before anything is typed.
fn stored_fields(DetailedLink { link, details }: &DetailedLink) -> Form {
    let fields = [("url", &*link.url), ("title", &*details.title)];
    let checked = details.passes_query.then_some(("passes_query", "on"));

    let mut form = Form::default();
    for (name, value) in fields.into_iter().chain(checked) {
        form.0.insert(name.to_owned(), value.to_owned());
        form.0.insert(format!("shown_{name}"), value.to_owned());
    }
    form
}

/// The form that changes a link. `problem` is why these `fields` were refused.
fn change_form(
    scope: &Scope,
    origin: &Origin,
    code: &Code,
    fields: &Form,
    problem: Option<&Problem>,
) -> Html {
    html! {
        details #change open[problem.is_some()] {
            summary { "Change it" }
            form.card method="post" action=(path_with("links/change", scope.parameter())) data-done="Changed." {
                (key_field())
                (origin.hidden_field())
                @for name in SHOWN_FIELDS { input type="hidden" name=(name) value=(fields.text(name)); }
                (refusal(problem))
                input type="hidden" name="code" value=(code);
                label for="url" { "It leads to" }
                input #url name="url" inputmode="url" value=(fields.text("url")) required autocomplete="off";
                label for="title" { "Title" }
                input #title name="title" value=(fields.text("title")) autocomplete="off";
                (fields.check_box("passes_query", PASSES_QUERY_LABEL))
                p { button { "Change" } }
            }
        }
    }
}

fn remove_form(service: &Service, scope: &Scope, origin: &Origin, code: &Code) -> Html {
    // Only an alias can be freed for another link. An alias of seven letters and digits looks like a
    // generated code, so the form offers this for both; for a generated code, the store ignores it.
    let looks_generated = Numbering::Sequential.number(code).is_some();
    let label = if looks_generated {
        "If this is a custom name, allow another link to reuse it"
    } else {
        "Allow another link to reuse its name"
    };

    html! {
        details #remove {
            summary { "Remove it" }
            form method="post" action=(path_with("remove", scope.parameter()))
                data-done={ "Removed " (service.display_url(code)) "." } {
                (key_field())
                (origin.hidden_field())
                input type="hidden" name="code" value=(code);
                p { "It will lead nowhere." }
                (Form::default().check_box("free", label))
                button { "Remove for ever" }
            }
        }
    }
}
