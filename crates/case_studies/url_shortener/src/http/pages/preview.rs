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
};

use super::{Form, PASSES_QUERY_LABEL, PageResult, path_with, refusal};
use crate::{
    Code, DetailedLink, Edit, Link, Numbering,
    http::{App, Service, access::Scope, visit::gone},
    system::{seconds, utc_minute},
    target::host,
};

/// The query parameter by which the form for a new link says that the owner had this one already.
pub(super) const EXISTED: &str = "existed";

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
    let form = may_write.then(|| change_form(&scope, &link.code, &stored_fields(found), None));

    let tools = owner_tools(&scope, &link.code, form.as_ref());
    Ok(preview_page(service, headers, link, &notes, &tools))
}

/// Changes a link and shows it, or shows the form again with the reason and with what was typed.
pub(super) async fn change(State(app): State<App>, request: Request) -> PageResult {
    let scope = app.authorize(&request)?;
    let headers = request.headers().clone();
    let form = Form::read(request, &["code", "url", "title", "passes_query", KEY_FIELD]).await?;

    let problem = match change_link(&app, &scope, &form).await {
        Ok(code) => return Ok(app.redirect_to(&format!("{code}+"))),
        Err(problem) if problem.status() == StatusCode::UNPROCESSABLE_ENTITY => problem,
        Err(problem) => return Err(problem.into()),
    };

    let found = app.find_owned(form.text("code"), &scope.owner).await?;
    let link = &found.link;
    let form = change_form(&scope, &link.code, &form, Some(&problem));
    let notes = owner_notes(&app, &scope, &found);
    let tools = owner_tools(&scope, &link.code, Some(&form));
    Ok(problem.finish(preview_page(&app, &headers, link, &notes, &tools)))
}

async fn change_link(service: &Service, scope: &Scope, form: &Form) -> Result<Code, Problem> {
    let edit = Edit {
        url: Some(form.text("url")),
        title: Some(form.title()?),
        passes_query: Some(form.is_checked("passes_query")),
    };

    let found = service.change(form.text("code"), &scope.owner, edit).await?;
    Ok(found.link.code)
}

pub(super) async fn remove(State(app): State<App>, request: Request) -> PageResult {
    let scope = app.authorize(&request)?;
    let form = Form::read(request, &["code", "free", KEY_FIELD]).await?;

    app.remove(form.text("code"), &scope.owner, form.is_checked("free"))
        .await?;
    Ok(app.redirect_to(&path_with("", scope.parameter())))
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
fn owner_tools(scope: &Scope, code: &Code, change_form: Option<&Html>) -> Html {
    let in_scope = |path: &str| path_with(path, scope.parameter());
    let qr_code = |format: &str| in_scope(&format!("api/links/{code}/qr.{format}"));

    html! {
        p.buttons {
            a.button.quiet href=(in_scope(&format!("stats/{code}"))) { "Clicks" }
            a.button.quiet href=(in_scope("./")) { "All links" }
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
        @if change_form.is_some() { (remove_form(scope, code)) }
    }
}

/// The fields of the form that changes a link, before anything is typed.
fn stored_fields(DetailedLink { link, details }: &DetailedLink) -> Form {
    let fields = [("url", &*link.url), ("title", &*details.title)];
    let checked = details.passes_query.then_some(("passes_query", "on"));

    let fields = fields.into_iter().chain(checked);
    Form(fields.map(|(name, value)| (name.into(), value.into())).collect())
}

/// The form that changes a link. `problem` is why these `fields` were refused.
fn change_form(scope: &Scope, code: &Code, fields: &Form, problem: Option<&Problem>) -> Html {
    html! {
        details #change open[problem.is_some()] {
            summary { "Change it" }
            form.card method="post" action=(path_with("links/change", scope.parameter())) {
                (key_field())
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

fn remove_form(scope: &Scope, code: &Code) -> Html {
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
            form method="post" action=(path_with("remove", scope.parameter())) {
                (key_field())
                input type="hidden" name="code" value=(code);
                p { "It will lead nowhere." }
                (Form::default().check_box("free", label))
                button { "Remove for ever" }
            }
        }
    }
}
