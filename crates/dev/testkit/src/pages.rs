//! Serves the pages of a service, and tests them in a browser on a wide and on a narrow screen.

use std::{io, net::SocketAddr, time::Duration};

use axum::{Router, extract::Request, http::StatusCode, response::IntoResponse};
use tokio::{net::TcpListener, runtime::Handle, task::block_in_place};
use tower_service::Service as _;

use crate::{Backend, Browser, Failed, Page, Setup, Suite, Trials};

mod https_proxy;

pub use https_proxy::HttpsProxy;

/// The widths of the screens, in pixels.
const WIDTHS: [u32; 2] = [1_280, 380];

/// The time limit of a trial, which is one case on both screens. It is long, because trials take turns in one
/// browser, which is slow on a busy machine.
const DEADLINE: Duration = Duration::from_mins(3);

/// The name of a test, and its function, which takes the width of the screen.
pub type Case = (&'static str, fn(&mut Browser, u32) -> Result<(), Failed>);

/// Returns a trial for each case, which runs it on both screens.
#[must_use]
pub fn trials(cases: &[Case]) -> Trials {
    let setup = Setup::asynchronous(async |&(_, test): &Case, program| {
        Browser::with(program, |browser| {
            WIDTHS.into_iter().try_for_each(|width| test(browser, width))
        })
    });

    Suite::new(cases.to_vec(), |&(name, _)| name)
        .on(Backend::Chromium, setup)
        .deadline(DEADLINE)
        .into()
}

/// Serves the router that `make` returns for its address, and returns that address.
///
/// # Errors
///
/// Fails if no port is free.
pub fn serve(make: impl FnOnce(&str) -> Router) -> Result<String, Failed> {
    let listener = listen()?;
    let address = format!("http://{}", listener.local_addr()?);
    let app = make(&address).into_make_service_with_connect_info::<SocketAddr>();
    tokio::spawn(async move { axum::serve(listener, app).await });
    Ok(address)
}

/// Listens on a free port of this machine.
fn listen() -> io::Result<TcpListener> {
    let listener = std::net::TcpListener::bind("127.0.0.1:0")?;
    // `TcpListener::from_std` requires this.
    listener.set_nonblocking(true)?;
    TcpListener::from_std(listener)
}

/// Serves a router below `prefix`, as a proxy does: the prefix is removed from requests. Requests without it
/// get the status 404, so a page that forgets the prefix in a link fails its test.
#[expect(clippy::missing_panics_doc, reason = "a part of a URI is a URI")]
pub fn below(prefix: &'static str, router: Router) -> Router {
    Router::new().fallback(async move |mut request: Request| {
        let uri = request.uri().to_string();
        let Some(inner_uri) = uri.strip_prefix(prefix) else {
            return Ok(StatusCode::NOT_FOUND.into_response());
        };

        let slash = if inner_uri.starts_with('/') { "" } else { "/" };
        *request.uri_mut() = format!("{slash}{inner_uri}")
            .parse()
            .expect("a part of a URI is a URI");
        router.clone().call(request).await
    })
}

/// Blocks until `future` is done. Tests of pages are synchronous, because the browser is driven by blocking
/// calls.
pub fn settled<T>(future: impl Future<Output = T>) -> T {
    block_in_place(|| Handle::current().block_on(future))
}

/// Waits until the page has loaded, and checks what must hold for every page: [`Page::check`] passes, and no
/// style overrides the attribute `hidden`.
///
/// # Errors
///
/// Fails if [`Page::check`] does.
///
/// # Panics
///
/// Panics if a style shows an element that is `hidden`.
pub fn look(page: &mut Page<'_>) -> Result<(), Failed> {
    page.until("document.readyState === 'complete'")?;
    // The script sets `hidden` on each element in turn, and lists those that a style still displays.
    let shown = page.value(
        "[...document.body.querySelectorAll('*')].filter(element => {
            const wasHidden = element.hasAttribute('hidden');
            element.toggleAttribute('hidden', true);
            const { display } = getComputedStyle(element);
            element.toggleAttribute('hidden', wasHidden);
            return display !== 'none';
        }).map(element => element.outerHTML)",
    )?;

    assert_eq!(
        shown.as_array().map(Vec::len),
        Some(0),
        "shown though hidden: {shown}"
    );

    page.check()
}
