//! The home page: the form for a new link, the list of links, and the tools that move many links. A form is
//! shown only to a viewer whose token may use it.
//!
//! A [`Scope`] says whose links the viewer has asked for. [`Text`] escapes a value for HTML. The results of
//! `write!` are ignored, because writing to a `String` cannot fail.

use std::{fmt::Write, time::Duration};

use axum::{
    extract::{Request, State},
    http::HeaderMap,
};
use service::{Problem, Role, page::Text, request::parameter};

use super::{Form, PASSES_QUERY_LABEL, PageResult, SUMMARY, attribute_if, query};
use crate::{
    Code, CreateRequest, Edit,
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

/// Who looks at the page, and at whose links.
struct Viewer {
    scope: Scope,
    may_write: bool,
    may_operate: bool,
}

impl Viewer {
    fn new(service: &Service, scope: Scope, headers: &HeaderMap) -> Self {
        Self {
            scope,
            may_write: service.access.may(headers, Role::Write),
            // Without tokens there are no owners to choose from.
            may_operate: !service.access.is_open() && service.access.may(headers, Role::Operate),
        }
    }

    fn sees_own_links(&self) -> bool {
        // Any other scope is requested by a query parameter.
        self.scope.parameter().is_none()
    }
}

pub(super) async fn show(State(app): State<App>, request: Request) -> PageResult {
    let viewer = Viewer::new(&app, app.authorize(&request)?, request.headers());
    let text = parameter(request.uri(), "q").unwrap_or_default();
    let after = parameter(request.uri(), "after").and_then(|code| Code::new(&code));

    let list = app.list_html(&viewer.scope, text.trim(), after.as_ref()).await?;
    let form = new_link_form(&Form::default(), None);
    Ok(app.page("Short URLs", &home_html(&app, &viewer, &form, &list).await?))
}

/// Creates a link and shows it, or shows the form again with the reason and with what was typed.
pub(super) async fn create(State(app): State<App>, request: Request) -> PageResult {
    let viewer = Viewer::new(&app, app.authorize(&request)?, request.headers());
    let fields = ["url", "alias", "lifetime", "unique", "title", "passes_query"];
    let form = Form::read(request, &fields).await?;

    match create_link(&app, &viewer.scope, &form).await {
        // `/CODE+` is the preview of a link.
        Ok(Some(code)) => Ok(app.redirect_to(&format!("{code}+"))),
        Ok(None) => Ok(app.redirect_to("")),
        Err(problem) => {
            let list = app.list_html(&viewer.scope, "", None).await?;
            let body = home_html(&app, &viewer, &new_link_form(&form, Some(&problem)), &list).await?;
            Ok(problem.finish(app.page("Short URLs", &body)))
        }
    }
}

/// Creates the link that the form asks for, and returns its code.
async fn create_link(service: &Service, scope: &Scope, form: &Form) -> Result<Option<Code>, Problem> {
    let lifetime = form.text("lifetime");
    if !LIFETIMES.iter().any(|(seconds, _)| *seconds == lifetime) {
        return Err(Problem::bad_request("choose a lifetime from the list"));
    }
    service.charge_quota(&scope.permit)?;

    let new_link = CreateRequest {
        owner: &scope.owner,
        url: form.text("url"),
        alias: Some(form.text("alias")).filter(|alias| !alias.is_empty()),
        // The empty value, "for ever", is no number, and becomes `None`.
        lifetime: lifetime.parse().ok().map(Duration::from_secs),
        unique: form.is_checked("unique"),
        request: None,
    };
    // A field that was left empty must not change a link that the URL has already.
    let details = Edit {
        url: None,
        title: Some(form.text("title")).filter(|title| !title.is_empty()),
        passes_query: form.is_checked("passes_query").then_some(true),
    };

    Ok(service.create(new_link, details).await?.code())
}

/// Gives the links of one owner to another, and shows all links.
pub(super) async fn reassign(State(app): State<App>, request: Request) -> PageResult {
    app.access.permit(&request, Role::Operate)?;
    let form = Form::read(request, &["from", "to"]).await?;

    app.reassign(form.text("from"), form.text("to")).await?;
    Ok(app.redirect_to("?all=true"))
}

/// Puts the page together. `form` and `list` are HTML.
async fn home_html(service: &Service, viewer: &Viewer, form: &str, list: &str) -> Result<String, Problem> {
    let may_add_links = viewer.may_write && viewer.sees_own_links();
    let mut page = header_html(service, viewer);

    if may_add_links {
        page += form;
    }
    let _ = writeln!(page, "<div id=\"links\" style=\"margin-top:1rem\">{list}</div>");

    if viewer.may_operate && viewer.scope.is_all {
        page += &reassign_form(&service.shortener.owners().await?);
    }

    page += &transfer_html(viewer, may_add_links);
    Ok(page + "<script src=\"page.js\" defer></script>")
}

fn header_html(service: &Service, viewer: &Viewer) -> String {
    let mut header = "<header><h1>Short URLs</h1>".to_owned();

    if !viewer.sees_own_links() {
        header += "<a href=\"./\">My links</a>";
    } else if viewer.may_operate {
        header += "<a href=\"./?all=true\">All owners</a>";
    }

    if !service.access.is_open() {
        let _ = write!(
            header,
            "<form method=\"post\" action=\"logout\"><span class=\"soft\">{}</span> <button class=\"quiet\">Log out</button></form>",
            Text(&viewer.scope.permit.owner)
        );
    }

    header + "</header>\n"
}

/// The form for a new link, filled with what was submitted. `problem` is why that was refused.
fn new_link_form(submitted: &Form, problem: Option<&Problem>) -> String {
    let mut alert = String::new();
    let mut invalid = "";
    if let Some(problem) = problem {
        alert = format!(
            "<p class=\"bad\" role=\"alert\" id=\"problem\">{}</p>\n",
            Text(problem)
        );
        invalid = " aria-describedby=\"problem\" aria-invalid=\"true\"";
    }

    let mut options = String::new();
    for (seconds, label) in LIFETIMES {
        let selected = attribute_if(seconds == submitted.text("lifetime"), "selected");
        let _ = write!(options, "<option value=\"{seconds}\"{selected}>{label}</option>");
    }

    // These fields are folded away, unless one of them has a value to show.
    let has_options = ["alias", "title", "lifetime", "unique", "passes_query"]
        .iter()
        .any(|name| !submitted.text(name).is_empty());

    format!(
        "<form class=\"card\" method=\"post\" action=\"./\">\n{alert}\
         <label for=\"url\">A long URL</label>\n\
         <input id=\"url\" name=\"url\" type=\"text\" inputmode=\"url\" placeholder=\"https://\" value=\"{url}\" required autofocus autocomplete=\"off\"{invalid}>\n\
         <details{open}>{SUMMARY}Name, title, lifetime</summary>\n\
         <label for=\"alias\">A name instead of a code</label>\n\
         <input id=\"alias\" name=\"alias\" value=\"{alias}\" maxlength=\"31\" autocomplete=\"off\">\n\
         <label for=\"title\">A title, which visitors do not see</label>\n\
         <input id=\"title\" name=\"title\" value=\"{title}\" autocomplete=\"off\">\n\
         <label for=\"lifetime\">It leads there</label>\n<select id=\"lifetime\" name=\"lifetime\">{options}</select>\n\
         <p><label><input type=\"checkbox\" name=\"unique\"{unique}> A new code, though I may have one for this URL</label></p>\n\
         <p><label><input type=\"checkbox\" name=\"passes_query\"{passes_query}> {PASSES_QUERY_LABEL}</label></p>\n\
         </details>\n<p><button>Make it short</button></p>\n</form>\n",
        url = Text(submitted.text("url")),
        alias = Text(submitted.text("alias")),
        title = Text(submitted.text("title")),
        open = attribute_if(has_options, "open"),
        unique = attribute_if(submitted.is_checked("unique"), "checked"),
        passes_query = attribute_if(submitted.is_checked("passes_query"), "checked"),
    )
}

/// The form by which an operator gives all links of one of these owners to another.
fn reassign_form(owners: &[Box<str>]) -> String {
    let mut options = String::new();
    for owner in owners {
        let label = if owner.is_empty() { "(no owner)" } else { owner };
        let _ = write!(
            options,
            "<option value=\"{}\">{}</option>",
            Text(owner),
            Text(label)
        );
    }

    format!(
        "<details id=\"reassign\">{SUMMARY}Give links to another owner</summary>\n\
         <form class=\"card\" method=\"post\" action=\"links/reassign\">\n\
         <label for=\"from\">All links of</label>\n<select id=\"from\" name=\"from\">{options}</select>\n\
         <label for=\"to\">The new owner, as the file of tokens names it</label>\n\
         <input id=\"to\" name=\"to\" required autocomplete=\"off\">\n\
         <p><button>Reassign</button></p>\n</form></details>\n"
    )
}

/// The link to the export, and the form of an import, which `page.js` shows and sends.
fn transfer_html(viewer: &Viewer, may_import: bool) -> String {
    let export = match viewer.scope.parameter() {
        None => "api/export".to_owned(),
        Some(pair) => format!("api/export?{}", query(&[pair])),
    };
    let export = format!("<p><a href=\"{export}\">These links as a table (CSV)</a></p>\n");

    if !may_import {
        return export;
    }

    format!(
        "<details>{SUMMARY}Import, export</summary>\n{export}\
         <form id=\"import\" class=\"card\" hidden>\n\
         <label for=\"file\">A CSV file of YOURLS, shlink, kutt, Bitly, or with a column of URLs</label>\n\
         <input id=\"file\" type=\"file\" accept=\".csv,.tsv,.txt,text/csv\" required>\n\
         <label for=\"dates\">Dates like 03/04/2024</label>\n\
         <select id=\"dates\" name=\"dates\"><option value=\"\">as the other dates show</option>\
         <option value=\"day-first\">have the day first</option><option value=\"month-first\">have the month first</option></select>\n\
         <label for=\"columns\">Columns, if their labels leave a doubt</label>\n\
         <input id=\"columns\" name=\"columns\" placeholder=\"code:Name,title:Note\">\n\
         <p><label><input type=\"checkbox\" name=\"skip_invalid\"> Skip the lines that are wrong</label></p>\n\
         <p><button class=\"quiet\" value=\"check\">Check only</button> <button value=\"import\">Import</button></p>\n\
         </form>\n<div id=\"imported\" role=\"status\" style=\"overflow-wrap:anywhere\"></div></details>\n"
    )
}
