//! The address of a client as the key of a request, also behind trusted proxies.

use std::{
    net::{IpAddr, Ipv4Addr, SocketAddr},
    sync::Once,
};

use backends::{Error, ErrorKind, Result};
use http::{Extensions, Request};
use ipnet::IpNet;

use super::{
    cidr,
    forwarded::{Field, hops},
    key::KeyFn,
};

/// A message for the operator: clients cannot fix this.
const NO_ADDRESS: &str = "the server does not provide the peer address: with axum, serve \
    into_make_service_with_connect_info::<SocketAddr>(), and enable the feature `axum` of rate_limiter";

/// Uses the client's IP address as the key. Forwarding headers are used only if they come from a proxy that you
/// trust.
///
/// The search for the client's address starts at the connection's peer address, which a client cannot forge. If
/// the peer is a trusted proxy, `X-Forwarded-For` is read from right to left, and the first address that is not
/// a trusted proxy is the client's. Entries further left came from the client, and are ignored. If an entry
/// cannot be parsed, the proxy that passed it on counts as the client.
///
/// An IPv6 client is identified by its /64 prefix, because one customer usually owns the whole prefix. An IPv4
/// address in IPv6 form is treated as IPv4, including NAT64 addresses with the prefix `64:ff9b::/96`. For an
/// address in `64:ff9b:1::/48`, the block for local NAT64 translators, all 128 bits identify the client. If
/// your NAT64 translator uses another prefix, set [`ipv6_prefix`](Self::ipv6_prefix) to 128.
///
/// ```
/// use std::net::SocketAddr;
/// use http::Request;
/// use rate_limiter::tower::ClientIp;
///
/// let ip = ClientIp::trusting(["10.0.0.0/8", "2001:db8:1::/48"])?;
/// let mut request = Request::new(());
/// request.headers_mut().append("x-forwarded-for", "203.0.113.9, 198.51.100.7, 10.1.1.1".parse()?);
/// request.extensions_mut().insert(SocketAddr::from(([10, 0, 0, 1], 4711)));
/// assert_eq!(ip.of(&request), Some("198.51.100.7".parse()?));
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone, Debug)]
pub struct ClientIp {
    /// The address blocks of the listed proxies.
    trusted: Box<[IpNet]>,
    /// The header in which they name the client.
    field: Field,
    /// Returns the address of the connection.
    peer: fn(&Extensions) -> Option<IpAddr>,
    ipv6_prefix: u8,
}

impl ClientIp {
    /// Creates a key function that trusts the forwarding headers of these proxies. Give each one as a CIDR
    /// block like `10.0.0.0/8`, or as a single address.
    ///
    /// List only proxies that append the address they see to the header. If a proxy passes the client's
    /// header on unchanged, the client can choose its own address.
    ///
    /// # Errors
    ///
    /// [`Config`](crate::ErrorKind::Config) if a block cannot be parsed, or has host bits set, like
    /// `10.0.0.1/8`.
    pub fn trusting(proxies: impl IntoIterator<Item = impl AsRef<str>>) -> Result<Self> {
        let blocks = proxies.into_iter().map(|text| cidr::parse(text.as_ref()));
        let trusted = blocks.collect::<Result<_, _>>();
        let trusted =
            trusted.map_err(|message| Error::new(ErrorKind::Config, "any", "client_ip", message))?;
        Ok(Self {
            trusted,
            ..Self::direct()
        })
    }

    /// Ignores forwarding headers, and uses the connection's peer address as the client's address.
    #[must_use]
    pub fn direct() -> Self {
        Self {
            trusted: Box::default(),
            field: Field::XForwardedFor,
            peer: find_peer,
            ipv6_prefix: 64,
        }
    }

    /// Reads the `Forwarded` header (RFC 7239) instead of `X-Forwarded-For`. Choose the header that your proxy
    /// writes. The other header is ignored, because the proxy passes it on unchanged, so a client could forge
    /// it.
    #[must_use]
    pub fn forwarded(self) -> Self {
        Self {
            field: Field::Forwarded,
            ..self
        }
    }

    /// Sets how to get the address of the connection from the request. By default it is read from an
    /// extension of type [`SocketAddr`], and with the feature `axum` also from `ConnectInfo<SocketAddr>`.
    #[must_use]
    pub fn peer(self, peer: fn(&Extensions) -> Option<IpAddr>) -> Self {
        Self { peer, ..self }
    }

    /// Sets how many bits of the address identify an IPv6 client: 64 by default, 128 at most.
    #[must_use]
    pub fn ipv6_prefix(self, bits: u8) -> Self {
        Self {
            ipv6_prefix: bits,
            ..self
        }
    }

    /// Returns the client's address, or `None` if the connection's peer address is unknown.
    pub fn of<B>(&self, request: &Request<B>) -> Option<IpAddr> {
        let mut client = (self.peer)(request.extensions())?.to_canonical();
        if self.trusts(client) {
            // From the nearest proxy backwards; `None` is an entry that cannot be parsed.
            for hop in hops(request.headers(), self.field) {
                let Some(address) = hop else { break };
                client = address;
                if !self.trusts(client) {
                    break;
                }
            }
        }

        Some(identify(self, client))
    }

    /// Returns the peer address if the peer sent a forwarding header but is not a trusted proxy.
    ///
    /// All clients behind an untrusted proxy appear to have the proxy's address, so they share one quota. Log
    /// the returned address, so that the operator can add the proxy to [`trusting`](Self::trusting).
    /// [`RateLimitLayer`](super::RateLimitLayer) logs it once.
    pub fn unlisted<B>(&self, request: &Request<B>) -> Option<IpAddr> {
        // Returns `None` if the request has no such header.
        hops(request.headers(), self.field).next()?;
        let peer = (self.peer)(request.extensions())?.to_canonical();
        (!self.trusts(peer)).then_some(peer)
    }

    /// Warns of the first [unlisted](Self::unlisted) proxy in this process.
    fn warn_of_unlisted<B>(&self, request: &Request<B>) {
        static WARNED: Once = Once::new();

        if !WARNED.is_completed()
            && let Some(peer) = self.unlisted(request)
        {
            WARNED.call_once(|| {
                tracing::warn!(
                    "{peer} sent a forwarding header but is not trusted, so all its clients share one limit; \
                     if {peer} is your proxy, add it to ClientIp::trusting"
                );
            });
        }
    }

    fn trusts(&self, address: IpAddr) -> bool {
        self.trusted.iter().any(|block| block.contains(&address))
    }
}

impl<B> KeyFn<B> for ClientIp {
    type Key = IpAddr;

    fn key(&self, request: &Request<B>) -> Option<IpAddr> {
        self.warn_of_unlisted(request);
        self.of(request)
    }

    fn missing(&self) -> Option<&'static str> {
        Some(NO_ADDRESS)
    }
}

fn find_peer(extensions: &Extensions) -> Option<IpAddr> {
    // An address that the application has added comes first, so that enabling the feature changes no key.
    let peer = extensions.get::<SocketAddr>();
    #[cfg(feature = "axum")]
    let peer = peer.or_else(|| {
        extensions
            .get::<axum::extract::ConnectInfo<SocketAddr>>()
            .map(|info| &info.0)
    });
    peer.map(SocketAddr::ip)
}

/// Returns the part of `address` that stands for one client.
#[must_use]
pub fn identify(client_ip: &ClientIp, address: IpAddr) -> IpAddr {
    let IpAddr::V6(ipv6) = address else { return address };
    match ipv6.segments() {
        // RFC 6052: the last 32 bits are the address of an IPv4 client.
        [0x64, 0xff9b, 0, 0, 0, 0, ..] => Ipv4Addr::from_bits(ipv6.to_bits() as u32).into(),
        // RFC 8215: each network chooses where the IPv4 address is, so no bits can be left out.
        [0x64, 0xff9b, 1, ..] => address,
        // A prefix of more than 128 bits keeps the whole address.
        _ => IpNet::new(address, client_ip.ipv6_prefix).map_or(address, |block| block.network()),
    }
}
