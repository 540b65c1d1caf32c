//! The URL of a service as others see it.

use std::net::IpAddr;

use backends::{Error, ErrorKind, Result};
use url::{Host, Url};

use crate::quote;

/// The URL by which browsers and programs reach a service, such as `https://example.com` or
/// `https://example.com/go`.
///
/// Behind a proxy it differs from the address on which the service listens. It may have a path; pages then
/// use relative links, below [`base`](Self::base).
///
/// ```
/// let url = service::PublicUrl::parse("https://Example.com/go/")?;
/// assert_eq!((url.origin(), url.path()), ("https://example.com", "/go"));
/// # Ok::<(), backends::Error>(())
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PublicUrl {
    /// Without a trailing slash.
    text: Box<str>,
    /// The length of the origin, at the beginning of `text`.
    origin_length: usize,
    host: Box<str>,
    is_local: bool,
}

impl PublicUrl {
    /// Parses a URL of `http` or `https`. A trailing slash makes no difference.
    ///
    /// # Errors
    ///
    /// [`Config`](ErrorKind::Config) for other URLs, and for those with a user, a query or a fragment.
    pub fn parse(text: &str) -> Result<Self> {
        let url =
            Url::parse(text.trim()).map_err(|error| invalid(text, &format!("is not a URL: {error}")))?;
        let host = match (url.scheme(), url.host()) {
            ("http" | "https", Some(host)) => host,
            _ => return Err(invalid(text, "begins neither with http:// nor with https://")),
        };

        let has_user = !url.username().is_empty() || url.password().is_some();
        if has_user || url.query().is_some() || url.fragment().is_some() {
            return Err(invalid(
                text,
                "must not contain a user, a password, a query or a fragment",
            ));
        }

        let is_local = match &host {
            Host::Domain(name) => *name == "localhost" || name.ends_with(".localhost"),
            Host::Ipv4(address) => address.is_loopback() || address.is_unspecified(),
            Host::Ipv6(address) => {
                let address = IpAddr::V6(*address).to_canonical();
                address.is_loopback() || address.is_unspecified()
            }
        };

        let origin = url.origin().ascii_serialization();
        let text = format!("{origin}{}", url.path().trim_end_matches('/')).into();

        Ok(Self {
            text,
            origin_length: origin.len(),
            host: host.to_string().into(),
            is_local,
        })
    }

    /// The URL without a trailing slash.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.text
    }

    /// The scheme, the host and the port, such as `https://example.com`.
    #[must_use]
    pub fn origin(&self) -> &str {
        &self.text[..self.origin_length]
    }

    /// The path without a trailing slash: empty, or such as `/go`.
    #[must_use]
    pub fn path(&self) -> &str {
        &self.text[self.origin_length..]
    }

    /// The path with a trailing slash, for `<base href>`: `/`, or such as `/go/`.
    #[must_use]
    pub fn base(&self) -> String {
        format!("{}/", self.path())
    }

    /// The host without the port.
    #[must_use]
    pub fn host(&self) -> &str {
        &self.host
    }

    /// Whether browsers connect by TLS.
    #[must_use]
    pub fn is_https(&self) -> bool {
        self.text.starts_with("https:")
    }

    /// Whether only programs on the same machine can use the URL.
    #[must_use]
    pub const fn is_local(&self) -> bool {
        self.is_local
    }
}

fn invalid(text: &str, reason: &str) -> Error {
    // What stands before `@` or after `?` may be a password.
    let subject = if text.contains(['@', '?']) {
        "the URL".to_owned()
    } else {
        quote(text)
    };
    let message = format!("{subject} {reason}; write it like https://example.com or https://example.com/go");
    Error::new(ErrorKind::Config, "any", "public_url", message)
}

impl std::fmt::Display for PublicUrl {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.text)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_url_has_an_origin_and_perhaps_a_path() {
        for (text, origin, path, is_local) in [
            ("https://Example.com", "https://example.com", "", false),
            (" https://example.com:443/ ", "https://example.com", "", false),
            (
                "http://example.com:8080/go/",
                "http://example.com:8080",
                "/go",
                false,
            ),
            ("http://127.0.0.1:8090", "http://127.0.0.1:8090", "", true),
            ("http://[::1]:8090/a/b", "http://[::1]:8090", "/a/b", true),
            ("http://localhost", "http://localhost", "", true),
        ] {
            let url = PublicUrl::parse(text).unwrap();
            assert_eq!(
                (url.origin(), url.path(), url.is_local()),
                (origin, path, is_local),
                "{text}"
            );

            assert_eq!(url.as_str(), format!("{origin}{path}"));
        }
    }

    #[test]
    fn other_urls_are_refused_with_an_example() {
        for text in [
            "",
            "example.com",
            "ftp://example.com",
            "https://u:secret@example.com",
            "https://e.com/?a=1",
        ] {
            let error = PublicUrl::parse(text).unwrap_err();
            assert!(error.to_string().contains("https://example.com/go"), "{error}");
            assert!(!error.to_string().contains("secret"), "{error}");
        }
    }
}
