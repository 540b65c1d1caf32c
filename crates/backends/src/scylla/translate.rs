//! Translates the addresses that CQL nodes report into those at which this client reaches them.
//!
//! The driver uses the hosts of the URL only to learn the nodes. It then dials the `rpc_address` of each,
//! which a client behind a published port or a tunnel cannot reach.

use std::{io, net::SocketAddr, sync::Arc};

use scylla::{
    cluster::Node,
    errors::TranslationError,
    policies::address_translator::{AddressTranslator, UntranslatedPeer},
};
use tokio::net::lookup_host;

use crate::{BoxFuture, config::Translation};

/// Leaves an address without a rule as it is.
pub(super) struct Translator {
    rules: Vec<Translation>,
    /// The host id of the node that the first rule is for, if it is known. A container keeps it when its
    /// address changes.
    first_host_id: Option<u128>,
}

impl Translator {
    /// By the option `translate`.
    pub(super) fn new(rules: &[Translation]) -> Self {
        Self {
            rules: rules.to_vec(),
            first_host_id: None,
        }
    }

    /// For a single node, which is reached at `target`.
    pub(super) fn for_node(node: &Node, target: String) -> Self {
        let reported = node.address.ip();
        Self {
            rules: vec![Translation { reported, target }],
            first_host_id: Some(node.host_id.as_u128()),
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.rules.is_empty()
    }

    /// The `host:port` for a node, if a rule applies. The port of `reported` does not count: the driver takes
    /// it from the host of the URL that replied.
    pub(super) fn target(&self, host_id: u128, reported: SocketAddr) -> Option<&str> {
        let rule = if self.first_host_id == Some(host_id) {
            self.rules.first()
        } else {
            self.rules.iter().find(|rule| rule.reported == reported.ip())
        };
        rule.map(|rule| &*rule.target)
    }
}

impl AddressTranslator for Translator {
    // The signature is what `async_trait` makes of the driver's declaration.
    fn translate_address<'this, 'peer, 'future>(
        &'this self,
        peer: &'peer UntranslatedPeer<'_>,
    ) -> BoxFuture<'future, Result<SocketAddr, TranslationError>>
    where
        'this: 'future,
        'peer: 'future,
    {
        let reported = peer.untranslated_address();
        let target = self.target(peer.host_id().as_u128(), reported);

        Box::pin(async move {
            let Some(target) = target else {
                return Ok(reported);
            };
            let resolved = resolve(target).await;
            resolved.map_err(|error| TranslationError::IoError(Arc::new(error)))
        })
    }
}

/// Resolves `host:port`, and prefers IPv4 as the driver does.
pub(super) async fn resolve(address: &str) -> io::Result<SocketAddr> {
    let preferred = lookup_host(address).await?.min_by_key(SocketAddr::is_ipv6);
    preferred.ok_or_else(|| io::Error::other(format!("{address} does not resolve to an address")))
}
