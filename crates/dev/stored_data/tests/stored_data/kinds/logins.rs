//! The logins of a service: their realm, a logout, and the cookies that browsers keep.
//!
//! A login lasts a month, and there is no clock to set. So the writer dates its cookies and its logout in the next century.

use axum::body::Body;
use hmac::{Hmac, KeyInit, Mac};
use http::{HeaderMap, Request, StatusCode, header};
use service::{Access, PublicUrl, Role, Tokens};
use sha2::Sha256;
use tower_service::Service;

use crate::{
    Result,
    kind::{Kind, Medium},
    site::Location,
    time::CENTURY,
};

const NAME: &str = "shop";
const TOKEN: &str = "0123456789abcdef";

/// The time of a realm, in Unix seconds. Every logout is earlier.
const REALM_TIME: u64 = 1 << 40;

pub(super) fn kinds() -> Vec<Kind> {
    vec![Kind::new("logins", "20bfd517", Medium::BACKENDS, check).written_by(write)]
}

async fn open(location: &Location) -> Result<Access> {
    let access = Access::new(PublicUrl::parse("https://shop.example")?, NAME);
    let access = access.tokens(Tokens::parse(&format!("ann {TOKEN}"))?);
    access.store_logins(&location.backend, NAME).await?;
    Ok(access)
}

fn cookie_file(location: &Location, name: &str) -> String {
    format!("cookies/{name}-on-{}", location.medium.name())
}

async fn write(location: &Location) -> Result {
    let access = open(location).await?;
    let (current, ended) = (
        post(&access, "/login", "").await?,
        post(&access, "/login", "").await?,
    );
    post(&access, "/logout", &ended).await?;

    postdate_logouts(location).await?;
    location.write(&cookie_file(location, "current"), postdate_cookie(&current)?)?;
    location.write(&cookie_file(location, "ended"), postdate_cookie(&ended)?)
}

async fn check(location: &Location) -> Result {
    let current = location.read_text(&cookie_file(location, "current"))?;
    let ended = location.read_text(&cookie_file(location, "ended"))?;

    let access = open(location).await?;
    assert!(is_accepted(&access, &current), "the login is lost");
    assert!(!is_accepted(&access, &ended), "the logout is lost");

    let new = post(&access, "/login", "").await?;
    post(&access, "/logout", &current).await?;

    let restarted = open(location).await?;
    let accepted = [&new, &current, &ended].map(|cookie| is_accepted(&restarted, cookie));
    assert_eq!(accepted, [true, false, false]);
    Ok(())
}

fn is_accepted(access: &Access, cookie: &str) -> bool {
    let headers = HeaderMap::from_iter([(header::COOKIE, cookie.parse().unwrap())]);
    access.may(&headers, Role::Read)
}

/// Submits a form with the token. Returns the cookie that the response sets, as `NAME=VALUE`.
async fn post(access: &Access, path: &str, cookie: &str) -> Result<String> {
    let request = Request::post(path).header(header::COOKIE, cookie);
    let request = request.body(Body::from(format!("token={TOKEN}")))?;
    let response = access.login::<()>("Shop").call(request).await?;
    assert_eq!(response.status(), StatusCode::SEE_OTHER, "{path}");

    let line = response.headers()[header::SET_COOKIE].to_str()?;
    Ok(line
        .split_once(';')
        .ok_or("the cookie has no attributes")?
        .0
        .to_owned())
}

/// A cookie ends with the time at which its login began, and with its signature.
fn postdate_cookie(cookie: &str) -> Result<String> {
    let [_, began, start] = cookie.rsplitn(3, '.').collect::<Vec<_>>()[..] else {
        panic!("{cookie} has too few parts");
    };
    let (_, claim) = start.split_once('=').ok_or("the cookie has no name")?;
    let began = u64::from_str_radix(began, 16)?;

    let sign = |began: u64| -> Result<String> {
        let text = format!("{claim}.{began:x}");
        let mac = Hmac::<Sha256>::new_from_slice(TOKEN.as_bytes())?.chain_update(&text);
        let signature = u128::from_be_bytes(mac.finalize().into_bytes()[..16].try_into()?);
        Ok(format!("{NAME}={text}.{signature:032x}"))
    };
    assert_eq!(sign(began)?, cookie, "the service signs in another way");
    sign(began + CENTURY.as_secs())
}

/// A logout is stored as `TIME ID`, with that time beside it.
async fn postdate_logouts(location: &Location) -> Result {
    let century = CENTURY.as_secs();
    let update = |table: &str| {
        format!(
            "UPDATE {table} SET at = at + {century}, entry = (at + {century}) || ltrim(entry, '0123456789')
             WHERE at < {REALM_TIME}"
        )
    };

    match location.medium {
        Medium::Redis => {
            let (key, mut connection) = (format!("{NAME}:logins1"), location.redis().connection()?);
            let mut pop = redis::cmd("ZPOPMIN");
            let (oldest, _): (String, f64) = pop.arg(&key).query_async(&mut connection).await?;
            let (at, id) = oldest.split_once(' ').ok_or("the logout has no time")?;

            let at = at.parse::<u64>()? + century;
            assert!(at < REALM_TIME, "there is no logout");
            let mut add = redis::cmd("ZADD");
            add.arg(&key).arg(at).arg(format!("{at} {id}"));
            add.exec_async(&mut connection).await?;
        }
        Medium::Postgres => {
            let connection = location.postgres().connection().await?;
            assert_eq!(connection.execute(&update("patterns.logins1"), &[]).await?, 1);
        }
        _ => {
            let (disk, update) = (location.disk(), update("logins"));
            let changed = disk.write("postdate", move |connection| connection.execute(&update, []));
            assert_eq!(changed.await?, 1);
        }
    }
    Ok(())
}
