//! The page `/CODE+`, which shows where a link leads without a redirect. The owner of the link also sees its
//! title and QR code there and, with the role `write`, the forms that change and remove it.

use std::fmt::Write;

use axum::{
    extract::{Request, State},
    http::StatusCode,
    response::Response,
};
use service::{Problem, Role, page::Text};

use super::{Form, PASSES_QUERY_LABEL, PageResult, SUMMARY, attribute_if};
use crate::{
    Code, DetailedLink, Edit, Numbering,
    http::{App, Service},
    system::{seconds, utc_minute},
    target::host,
};

/// The preview of a link for the sender of a request, who needs no token.
pub(in crate::http) fn show(service: &Service, found: &DetailedLink, request: &Request) -> Response {
    let permit = service.access.permit(request, Role::Read);
    let is_owner = permit.is_ok_and(|permit| *permit.owner == *found.link.owner);
    if !is_owner {
        return preview_page(service, found, None);
    }

    let may_write = service.access.may(request.headers(), Role::Write);
    let form = may_write.then(|| change_form(found, None));
    let tools = owner_tools(&found.link.code, form.as_deref());

    preview_page(service, found, Some(&tools))
}

/// Changes a link and shows it, or shows the form again with the reason and the URL that was typed.
pub(super) async fn change(State(app): State<App>, request: Request) -> PageResult {
    let scope = app.authorize(&request)?;
    let form = Form::read(request, &["code", "url", "title", "passes_query"]).await?;
    let code = form.text("code");

    let edit = Edit {
        url: Some(form.text("url")),
        title: Some(form.text("title")),
        passes_query: Some(form.is_checked("passes_query")),
    };

    match app.change(code, &scope.owner, edit).await {
        Ok(found) => Ok(app.redirect_to(&format!("{}+", found.link.code))),
        Err(problem) if problem.status() == StatusCode::UNPROCESSABLE_ENTITY => {
            let found = app.find_owned(code, &scope.owner).await?;
            let form = change_form(&found, Some((&problem, form.text("url"))));
            let tools = owner_tools(&found.link.code, Some(&form));
            Ok(problem.finish(preview_page(&app, &found, Some(&tools))))
        }
        Err(problem) => Err(problem.into()),
    }
}

pub(super) async fn remove(State(app): State<App>, request: Request) -> PageResult {
    let scope = app.authorize(&request)?;
    let form = Form::read(request, &["code", "free"]).await?;

    app.remove(form.text("code"), &scope.owner, form.is_checked("free"))
        .await?;
    Ok(app.redirect_to(""))
}

/// The whole page. `owner_tools` is HTML, and `None` for anyone but the owner.
fn preview_page(
    service: &Service,
    DetailedLink { link, details }: &DetailedLink,
    owner_tools: Option<&str>,
) -> Response {
    let display_url = service.display_url(&link.code);
    let host = host(&link.url);

    let mut heading = String::new();
    if owner_tools.is_some() && !details.title.is_empty() {
        heading = format!("<h2>{}</h2>\n", Text(&details.title));
    }

    let mut dates = format!("Made {} UTC", utc_minute(seconds(link.created)));
    if let Some(expires) = link.expires {
        let _ = write!(dates, "; leads there until {} UTC", utc_minute(seconds(expires)));
    }

    let body = format!(
        "<header><h1>{display_url}</h1></header>\n<section class=\"card\">\n{heading}\
         <p class=\"soft\">leads to <strong style=\"color:var(--ink)\">{host}</strong></p>\n\
         <p class=\"note\">{url}</p>\n\
         <p><a class=\"button\" href=\"{url}\" rel=\"noreferrer nofollow ugc\">Go there</a>\n\
         <button class=\"quiet\" data-copy=\"{short_url}\" hidden>Copy the short URL</button></p>\n\
         <p class=\"soft\">{dates}</p>\n</section>\n{tools}<script src=\"page.js\" defer></script>",
        display_url = Text(&display_url),
        host = Text(host),
        url = Text(&link.url),
        short_url = Text(service.short_url(&link.code)),
        tools = owner_tools.unwrap_or_default(),
    );

    service.page(&format!("{display_url} leads to {host}"), &body)
}

/// What the owner can do with a link. Without a `change_form`, the viewer may only read.
fn owner_tools(code: &Code, change_form: Option<&str>) -> String {
    format!(
        "<p style=\"margin-top:1rem\"><a class=\"button quiet\" href=\"stats/{code}\">Clicks</a>\n\
         <a class=\"button quiet\" href=\"./\">All links</a></p>\n{change}\
         <details>{SUMMARY}QR code</summary>\n\
         <p><img src=\"api/links/{code}/qr.svg\" alt=\"QR code of the short URL\" width=\"240\" height=\"240\" loading=\"lazy\"></p>\n\
         <p><a href=\"api/links/{code}/qr.svg\" download=\"{code}.svg\">SVG</a> <a href=\"api/links/{code}/qr.png\" download=\"{code}.png\">PNG</a></p></details>\n\
         {remove}",
        change = change_form.unwrap_or_default(),
        remove = change_form.map(|_| remove_form(code)).unwrap_or_default(),
    )
}

/// The form that changes a link. `refused` is why it cannot have the URL that was typed, and that URL.
fn change_form(DetailedLink { link, details }: &DetailedLink, refused: Option<(&Problem, &str)>) -> String {
    let (alert, url) = match refused {
        None => (String::new(), &*link.url),
        Some((problem, url)) => (
            format!("<p class=\"bad\" role=\"alert\">{}</p>\n", Text(problem)),
            url,
        ),
    };

    format!(
        "<details{open}>{SUMMARY}Change it</summary>\n<form class=\"card\" method=\"post\" action=\"links/change\">\n{alert}\
         <input type=\"hidden\" name=\"code\" value=\"{code}\">\n\
         <label for=\"url\">It leads to</label>\n<input id=\"url\" name=\"url\" inputmode=\"url\" value=\"{url}\" required autocomplete=\"off\">\n\
         <label for=\"title\">Title</label>\n<input id=\"title\" name=\"title\" value=\"{title}\" autocomplete=\"off\">\n\
         <p><label><input type=\"checkbox\" name=\"passes_query\"{passes_query}> {PASSES_QUERY_LABEL}</label></p>\n\
         <p><button>Change</button></p>\n</form></details>\n",
        open = attribute_if(refused.is_some(), "open"),
        code = link.code,
        url = Text(url),
        title = Text(&details.title),
        passes_query = attribute_if(details.passes_query, "checked"),
    )
}

fn remove_form(code: &Code) -> String {
    // Only an alias can be freed for another link. An alias of seven letters and digits looks like a
    // generated code, so the form offers this for both; for a generated code, the store ignores it.
    let looks_generated = Numbering::Sequential.number(code).is_some();
    let label = if looks_generated {
        "If this is a custom name, allow another link to reuse it"
    } else {
        "Allow another link to reuse its name"
    };

    format!(
        "<details>{SUMMARY}Remove it</summary>\n\
         <form method=\"post\" action=\"remove\"><input type=\"hidden\" name=\"code\" value=\"{code}\">\n\
         <p>It will lead nowhere.</p>\n\
         <p><label><input type=\"checkbox\" name=\"free\"> {label}</label></p>\n\
         <button>Remove for ever</button></form></details>\n"
    )
}
