//! The web pages. They work without JavaScript, except for copying a short URL and importing a file.

use std::{fmt::Write, sync::Arc, time::Duration};

use axum::{
    extract::{Path, Request, State},
    http::{StatusCode, header},
    response::{IntoResponse, Response},
    routing::get,
};
use service::{
    page::{Text, grouped},
    request::parameter,
    response::{answer, html, with_header},
};

use super::{
    App, Problem, Route, Service,
    api::{by_referrer, without_bots},
    body,
    plot::{SPANS, Span},
};
use crate::{
    Clicks, Code, DetailedLink, Details, Edit, Link, Numbering, Wish,
    system::{seconds, utc},
    target::host,
};

const SCRIPT: &str = include_str!("page.js");

/// Allows a page to run and load only what this service provides.
const POLICY: &str = "default-src 'none'; style-src 'unsafe-inline'; script-src 'self'; connect-src 'self'; img-src data: 'self'; \
                      form-action 'self'; base-uri 'self'; frame-ancestors 'none'";

/// The lifetimes to choose from, in seconds.
const LIFETIMES: [(&str, &str); 6] = [
    ("", "for ever"),
    ("3600", "for an hour"),
    ("86400", "for a day"),
    ("604800", "for a week"),
    ("2592000", "for 30 days"),
    ("31536000", "for a year"),
];

/// Truncates a long URL to two lines, for phones.
const TWO_LINES: &str =
    "display:-webkit-box;-webkit-box-orient:vertical;-webkit-line-clamp:2;overflow:hidden";

/// The label of a check box.
const PASSES_QUERY: &str = "Add the query of a request, such as ?utm_source=mail";

/// The number of links on a page of the list.
const LISTED: usize = 20;

pub(super) fn routes() -> Vec<Route> {
    vec![
        ("/", get(home).post(create)),
        ("/remove", get(nothing_to_see).post(remove)),
        ("/links/change", get(nothing_to_see).post(change)),
        ("/stats/{code}", get(statistics)),
        ("/page.js", get(script)),
    ]
}

type Answer = Result<Response, PageProblem>;

/// A problem that is shown as a page.
struct PageProblem(Problem);

impl From<Problem> for PageProblem {
    fn from(problem: Problem) -> Self {
        Self(problem)
    }
}

/// The page needs the public URL, which only the service knows: [`show_problem`] makes it.
impl IntoResponse for PageProblem {
    fn into_response(self) -> Response {
        let mut response = StatusCode::INTERNAL_SERVER_ERROR.into_response();
        response.extensions_mut().insert(self.0);
        response
    }
}

/// Shows the problem that a handler of a page has returned.
pub(super) async fn show_problem(State(app): State<App>, mut response: Response) -> Response {
    match response.extensions_mut().remove::<Problem>() {
        None => response,
        Some(problem) if problem.status() == StatusCode::UNAUTHORIZED => app.redirect_to("login"),
        Some(problem) => app.problem(&problem),
    }
}

impl Service {
    pub(super) fn problem(&self, problem: &Problem) -> Response {
        let title = problem.title();
        let body = format!(
            "<header><h1>{title}</h1></header>\n<p class=\"card\">{}</p>\n<p><a href=\"./\">Make a short URL</a></p>",
            Text(problem)
        );
        problem.finish(self.html(title, &body))
    }

    fn html(&self, title: &str, body: &str) -> Response {
        html(self.public_url(), POLICY, title, body)
    }

    /// Redirects to a page of the service after a form, so that the page can be reloaded.
    fn redirect_to(&self, page: &str) -> Response {
        let response = answer(StatusCode::SEE_OTHER, "text/plain; charset=utf-8", "".into());
        with_header(response, header::LOCATION, &(self.public_url().base() + page))
    }
}

async fn script() -> Response {
    answer(StatusCode::OK, "text/javascript; charset=utf-8", SCRIPT.into())
}

async fn nothing_to_see(State(app): State<App>) -> Response {
    app.redirect_to("")
}

/// The contents of a submitted form.
#[derive(Default)]
struct SubmittedForm {
    url: String,
    alias: String,
    lifetime: String,
    unique: bool,
    title: String,
    passes_query: bool,
}

async fn home(State(app): State<App>, request: Request) -> Answer {
    let permit = app.permit(&request)?;
    let text = parameter(request.uri(), "q").unwrap_or_default();
    let after = parameter(request.uri(), "after").and_then(|code| Code::new(&code));
    let listed = app.listed(&permit.owner, text.trim(), after.as_ref()).await?;
    Ok(app.home(&permit.owner, &SubmittedForm::default(), None, &listed))
}

async fn create(State(app): State<App>, request: Request) -> Answer {
    let permit = app.permit(&request)?;
    let mut typed = SubmittedForm::default();
    for (name, value) in url::form_urlencoded::parse(&body(request).await?) {
        match &*name {
            "url" => typed.url = value.trim().to_owned(),
            "alias" => typed.alias = value.trim().to_owned(),
            "lifetime" => typed.lifetime = value.into_owned(),
            "unique" => typed.unique = true,
            "title" => typed.title = value.into_owned(),
            "passes_query" => typed.passes_query = true,
            _ => {}
        }
    }

    let listed = LIFETIMES.iter().any(|(seconds, _)| *seconds == typed.lifetime);
    let lifetime = typed
        .lifetime
        .parse()
        .ok()
        .filter(|_| listed)
        .map(Duration::from_secs);

    let wish = Wish {
        owner: &permit.owner,
        url: &typed.url,
        alias: Some(&*typed.alias).filter(|alias| !alias.is_empty()),
        lifetime,
        unique: typed.unique,
        request: None,
    };

    let details = Details {
        title: typed.title.as_str().into(),
        passes_query: typed.passes_query,
    };

    let created = match app.may_create(&permit, 1) {
        Ok(()) => app.create(wish, &details).await.map_err(Problem::from),
        Err(problem) => Err(problem),
    };

    match created.map(|created| created.code()) {
        Ok(Some(code)) => Ok(app.redirect_to(&format!("{code}+"))),
        Ok(None) => Ok(app.redirect_to("")),
        Err(problem) => {
            let listed = app.listed(&permit.owner, "", None).await?;
            Ok(app.home(&permit.owner, &typed, Some(&problem), &listed))
        }
    }
}

async fn change(State(app): State<App>, request: Request) -> Answer {
    let permit = app.permit(&request)?;
    let (mut code, mut url, mut title, mut passes_query) = <(String, String, String, bool)>::default();
    for (name, value) in url::form_urlencoded::parse(&body(request).await?) {
        match &*name {
            "code" => code = value.into_owned(),
            "url" => url = value.trim().to_owned(),
            "title" => title = value.into_owned(),
            "passes_query" => passes_query = true,
            _ => {}
        }
    }

    let edit = Edit {
        url: Some(&url),
        title: Some(&title),
        passes_query: Some(passes_query),
    };

    match app.change(&code, &permit.owner, edit).await {
        Ok(found) => Ok(app.redirect_to(&format!("{}+", found.link.code))),
        Err(problem) if problem.status() == StatusCode::UNPROCESSABLE_ENTITY => {
            let found = app.own(&code, &permit.owner).await?;
            Ok(problem.finish(preview(&app, &found, true, Some((&problem, &url)))))
        }
        Err(problem) => Err(problem.into()),
    }
}

async fn remove(State(app): State<App>, request: Request) -> Answer {
    let permit = app.permit(&request)?;
    let mut code = String::new();

    let mut is_freed = false;
    for (name, value) in url::form_urlencoded::parse(&body(request).await?) {
        match &*name {
            "code" => code = value.into_owned(),
            "free" => is_freed = true,
            _ => {}
        }
    }

    app.remove(&code, &permit.owner, is_freed).await?;
    Ok(app.redirect_to(""))
}

impl Service {
    /// The table of the links of an owner that contain a text.
    async fn listed(&self, owner: &str, text: &str, after: Option<&Code>) -> Result<String, Problem> {
        let links = self.shortener.search(owner, text, after, LISTED).await?;
        Ok(self.table(&links, text, after.is_some()))
    }

    /// The page with the form and the links of the owner.
    fn home(&self, owner: &str, typed: &SubmittedForm, problem: Option<&Problem>, listed: &str) -> Response {
        let mut page = "<header><h1>Short URLs</h1>".to_owned();
        if !self.access.is_open() {
            let _ = write!(
                page,
                "<form method=\"post\" action=\"logout\"><span class=\"soft\">{}</span> <button class=\"quiet\">Leave</button></form>",
                Text(owner)
            );
        }

        page += "</header>\n";
        page += &form(typed, problem);
        let _ = writeln!(page, "<div id=\"links\">{listed}</div>");

        page += "<details style=\"margin-top:1rem\"><summary class=\"soft\" style=\"cursor:pointer\">Import, export</summary>\n\
                 <p><a href=\"api/export\">All links as a table (CSV)</a></p>\n\
                 <form hidden><label for=\"file\">A CSV file of YOURLS, shlink, kutt, Bitly, or with a column of URLs</label>\n\
                 <input id=\"file\" type=\"file\" accept=\".csv,text/csv\"></form>\n<p id=\"imported\" role=\"status\"></p></details>\n\
                 <script src=\"page.js\" defer></script>";

        let response = self.html("Short URLs", &page);
        match problem {
            Some(problem) => problem.finish(response),
            None => response,
        }
    }

    fn table(&self, links: &[Arc<DetailedLink>], text: &str, is_continued: bool) -> String {
        if links.is_empty() && text.is_empty() && !is_continued {
            return "<p class=\"soft\">Links that you make are listed here.</p>".to_owned();
        }

        let mut table = format!(
            "<section class=\"card\">\n<h2>{}</h2>\n<form action=\"./\" role=\"search\" style=\"display:flex;gap:.5rem;margin-bottom:.75rem\">\
             <input name=\"q\" type=\"search\" value=\"{}\" aria-label=\"Part of a name, title or URL\" placeholder=\"Part of a name, title or URL\">\
             <button class=\"quiet\" style=\"flex:none\">Find</button></form>\n<table>\n",
            if text.is_empty() && !is_continued {
                "Newest links"
            } else {
                "Links"
            },
            Text(text)
        );

        for found in links {
            let link = &found.link;
            let title = &found.details.title;
            let code = link.code;

            let _ = writeln!(
                table,
                "<tr><td style=\"overflow-wrap:anywhere\"><a href=\"{code}+\">{}</a>{}{}<br><small style=\"{TWO_LINES}\">{}</small></td>\
                 <td class=\"number\" style=\"white-space:nowrap;width:1%\"><a href=\"stats/{code}\">Clicks</a><br><small>{}</small></td></tr>",
                Text(self.spoken(&code)),
                if link.is_live(self.shortener.now()) {
                    ""
                } else {
                    " <span class=\"bad\">expired</span>"
                },
                if title.is_empty() {
                    String::new()
                } else {
                    format!("<br>{}", Text(title))
                },
                Text(shortened(&link.url)),
                &utc(seconds(link.created))[..10],
            );
        }

        table += "</table>\n";
        if links.is_empty() {
            table += "<p class=\"soft\">No more links.</p>\n";
        }

        if let Some(last) = links.last().filter(|_| links.len() == LISTED) {
            let query = url::form_urlencoded::Serializer::new(String::new())
                .append_pair("q", text)
                .append_pair("after", last.link.code.as_str())
                .finish();
            let _ = writeln!(table, "<p><a href=\"./?{}\">More</a></p>", Text(query));
        }

        table + "</section>\n"
    }
}

fn form(typed: &SubmittedForm, problem: Option<&Problem>) -> String {
    let note = problem.map_or_else(String::new, |problem| {
        format!(
            "<p class=\"bad\" role=\"alert\" id=\"problem\">{}</p>\n",
            Text(problem)
        )
    });

    let options: String = (LIFETIMES.iter())
        .map(|(seconds, name)| {
            let selected = if *seconds == typed.lifetime {
                " selected"
            } else {
                ""
            };
            format!("<option value=\"{seconds}\"{selected}>{name}</option>")
        })
        .collect();

    let described = if problem.is_some() {
        " aria-describedby=\"problem\" aria-invalid=\"true\""
    } else {
        ""
    };

    let is_plain = typed.alias.is_empty() && typed.lifetime.is_empty() && typed.title.is_empty();
    let is_open = if is_plain && !typed.unique && !typed.passes_query {
        ""
    } else {
        " open"
    };

    let checked = if typed.unique { " checked" } else { "" };
    format!(
        "<form class=\"card\" method=\"post\" action=\"./\">\n{note}\
         <label for=\"url\">A long URL</label>\n\
         <input id=\"url\" name=\"url\" type=\"text\" inputmode=\"url\" placeholder=\"https://\" value=\"{url}\" required autofocus autocomplete=\"off\"{described}>\n\
         <details{is_open}><summary class=\"soft\" style=\"margin:.75rem 0;cursor:pointer\">Name, title, lifetime</summary>\n\
         <label for=\"alias\">A name instead of a code</label>\n\
         <input id=\"alias\" name=\"alias\" value=\"{alias}\" maxlength=\"31\" autocomplete=\"off\">\n\
         <label for=\"title\">A title, for you alone</label>\n\
         <input id=\"title\" name=\"title\" value=\"{title}\" autocomplete=\"off\">\n\
         <label for=\"lifetime\">It leads there</label>\n<select id=\"lifetime\" name=\"lifetime\">{options}</select>\n\
         <p><label><input type=\"checkbox\" name=\"unique\"{checked}> A new code, though I may have one for this URL</label></p>\n\
         <p><label><input type=\"checkbox\" name=\"passes_query\"{passes_query}> {PASSES_QUERY}</label></p>\n\
         </details>\n<p><button>Make it short</button></p>\n</form>\n",
        url = Text(&typed.url),
        alias = Text(&typed.alias),
        title = Text(&typed.title),
        passes_query = if typed.passes_query { " checked" } else { "" },
    )
}

/// The page that shows where a link leads, without a redirect. For its owner, it has forms to change the
/// link. `refused` is a URL that it cannot have, and the reason.
pub(super) fn preview(
    service: &Service,
    found: &DetailedLink,
    is_owner: bool,
    refused: Option<(&Problem, &str)>,
) -> Response {
    let link = &found.link;
    let details = &found.details;
    let code = link.code;
    let host = host(&link.url);
    let short = service.short_url(&code);

    let mut page = format!(
        "<header><h1>{spoken}</h1></header>\n<section class=\"card\">\n{title}\
         <p class=\"soft\">leads to <strong style=\"color:var(--ink)\">{host}</strong></p>\n\
         <p class=\"note\">{url}</p>\n\
         <p><a class=\"button\" href=\"{url}\" rel=\"noreferrer nofollow ugc\">Go there</a>\n\
         <button class=\"quiet\" data-copy=\"{short}\" hidden>Copy the short URL</button></p>\n\
         <p class=\"soft\">Made {created} UTC",
        spoken = Text(service.spoken(&code)),
        title = if details.title.is_empty() || !is_owner {
            String::new()
        } else {
            format!("<h2>{}</h2>\n", Text(&details.title))
        },
        host = Text(host),
        url = Text(&link.url),
        short = Text(&short),
        created = day(seconds(link.created)),
    );

    if let Some(expires) = link.expires {
        let _ = write!(page, "; leads there until {} UTC", day(seconds(expires)));
    }

    page += "</p>\n</section>\n";
    if is_owner {
        page += &tools(found, refused);
    }

    page += "<script src=\"page.js\" defer></script>";
    service.html(&format!("{} leads to {host}", service.spoken(&code)), &page)
}

/// What the owner of a link can do with it.
fn tools(DetailedLink { link, details }: &DetailedLink, refused: Option<(&Problem, &str)>) -> String {
    const SUMMARY: &str = "<summary class=\"soft\" style=\"cursor:pointer\">";

    let code = link.code;
    let note = refused.map_or_else(String::new, |(problem, _)| {
        format!("<p class=\"bad\" role=\"alert\">{}</p>\n", Text(problem))
    });

    // Codes cannot be chosen, so no one needs theirs again.
    let free = if Numbering::Sequential.number(&code).is_some() {
        ""
    } else {
        "<p><label><input type=\"checkbox\" name=\"free\"> Its name may be given to another link</label></p>\n"
    };

    format!(
        "<p style=\"margin-top:1rem\"><a class=\"button quiet\" href=\"stats/{code}\">Clicks</a>\n\
         <a class=\"button quiet\" href=\"./\">Make another</a></p>\n\
         <details{is_open}>{SUMMARY}Change it</summary>\n<form class=\"card\" method=\"post\" action=\"links/change\">\n{note}\
         <input type=\"hidden\" name=\"code\" value=\"{code}\">\n\
         <label for=\"url\">It leads to</label>\n<input id=\"url\" name=\"url\" inputmode=\"url\" value=\"{url}\" required autocomplete=\"off\">\n\
         <label for=\"title\">Title</label>\n<input id=\"title\" name=\"title\" value=\"{title}\" autocomplete=\"off\">\n\
         <p><label><input type=\"checkbox\" name=\"passes_query\"{passes_query}> {PASSES_QUERY}</label></p>\n\
         <p><button>Change</button></p>\n</form></details>\n\
         <details>{SUMMARY}QR code</summary>\n\
         <p><img src=\"api/links/{code}/qr.svg\" alt=\"QR code of the short URL\" width=\"240\" height=\"240\" loading=\"lazy\"></p>\n\
         <p><a href=\"api/links/{code}/qr.svg\" download=\"{code}.svg\">SVG</a> <a href=\"api/links/{code}/qr.png\" download=\"{code}.png\">PNG</a></p></details>\n\
         <details>{SUMMARY}Remove it</summary>\n\
         <form method=\"post\" action=\"remove\"><input type=\"hidden\" name=\"code\" value=\"{code}\">\n\
         <p>It will lead nowhere.</p>\n{free}<button>Remove for ever</button></form></details>\n",
        is_open = if refused.is_some() { " open" } else { "" },
        url = Text(refused.map_or(&*link.url, |(_, url)| url)),
        title = Text(&details.title),
        passes_query = if details.passes_query { " checked" } else { "" },
    )
}

async fn statistics(State(app): State<App>, Path(code): Path<String>, request: Request) -> Answer {
    let permit = app.permit(&request)?;
    let found = app.own(&code, &permit.owner).await?;
    let link = &found.link;
    let last = parameter(request.uri(), "last");
    let span = SPANS
        .into_iter()
        .find(|span| last.as_deref() == Some(span.name))
        .unwrap_or(SPANS[1]);

    let clicks = app
        .shortener
        .clicks(&link.code, span.bars * span.hours)
        .await
        .map_err(Problem::from)?;

    let (clicks, bots) = without_bots(clicks);
    let page = app.statistics(link, span, (&clicks, bots), app.shortener.hour());
    Ok(app.html(&format!("Clicks on {}", app.spoken(&link.code)), &page))
}

impl Service {
    fn statistics(&self, link: &Link, span: Span, (clicks, bots): (&[Clicks], u64), hour: u32) -> String {
        let code = link.code;
        let sums = span.sums(clicks, hour);
        let referrers = by_referrer(clicks);
        let total: u64 = sums.iter().sum();

        let mut page = format!(
            "<header><h1>{}</h1><a href=\"{code}+\">Preview</a><a href=\"./\">All links</a></header>\n<p class=\"soft\">{}</p>\n<p style=\"margin-bottom:1rem\">",
            Text(self.spoken(&code)),
            Text(shortened(&link.url)),
        );

        for other in SPANS {
            let (class, current) = if other == span {
                ("button", " aria-current=\"true\"")
            } else {
                ("button quiet", "")
            };

            let _ = writeln!(
                page,
                "<a class=\"{class}\"{current} href=\"stats/{code}?last={0}\">{0}</a>",
                other.name
            );
        }

        let best = sums.iter().max().copied().unwrap_or(0);
        let what = match span.hours {
            1 => "Most in an hour",
            24 => "Most in a day",
            168 => "Most in a week",
            _ => "Most in six hours",
        };

        let _ = write!(
            page,
            "</p>\n<dl class=\"figures\"><div><dt>Clicks</dt><dd>{}</dd></div><div><dt>{what}</dt><dd>{}</dd></div>\
             <div><dt>Referrers</dt><dd>{}</dd></div><div><dt>Bots and previews</dt><dd>{}</dd></div></dl>\n\
             <section class=\"card\"><h2>Clicks over time, in UTC</h2>\n{}</section>\n",
            grouped(total),
            grouped(best),
            referrers.len(),
            grouped(bots),
            span.plot(&sums, hour)
        );

        page += "<section class=\"card\"><h2>Where they came from</h2>\n";

        if referrers.is_empty() {
            page += "<p class=\"soft\">No clicks in this period.</p>\n";
        } else {
            page += "<table>\n";

            for (referrer, clicks) in referrers.iter().take(LISTED) {
                let share = 100.0 * *clicks as f64 / total.max(1) as f64;
                let _ = writeln!(
                    page,
                    "<tr><td>{}<div class=\"bar\"><i style=\"width:{share:.1}%\"></i></div></td><td class=\"number\" style=\"width:1%\">{}</td></tr>",
                    Text(referrer.shown()),
                    grouped(*clicks)
                );
            }

            page += "</table>\n";
        }

        page + &format!(
            "<p><a href=\"api/links/{code}/clicks.csv\">All of it as a table (CSV)</a></p></section>"
        )
    }
}

/// Formats a time as `2026-12-21 13:30`.
fn day(seconds: u64) -> String {
    utc(seconds)[..16].replace('T', " ")
}

/// Shortens a URL for a table to its beginning, which says the most. The URL is ASCII.
fn shortened(url: &str) -> String {
    const MOST: usize = 100;
    match url.get(..MOST) {
        Some(start) if url.len() > MOST => format!("{start}…"),
        _ => url.to_owned(),
    }
}
