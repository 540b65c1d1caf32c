//! Checks the certificate of a Redis or PostgreSQL server.
//!
//! The strict rules of the web (`webpki`) are tried first. If they fail and `ca` or `sslrootcert` names a file,
//! the rules of libpq apply, which also accept self-signed certificates, X.509 version 1, and a host name in the
//! common name. Servers in private networks often have such certificates.

use std::{net::IpAddr, sync::Arc, time::Duration};

use tokio_rustls::rustls::{
    CertificateError, DigitallySignedStruct, Error, RootCertStore, SignatureScheme,
    client::{
        danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
        verify_server_cert_signed_by_trust_anchor, verify_server_name,
    },
    crypto::{self, WebPkiSupportedAlgorithms},
    pki_types::{CertificateDer, ServerName, SignatureVerificationAlgorithm, UnixTime},
    server::ParsedCertificate,
};

use super::certificate::{Certificate, PublicKey};
use crate::{
    Config,
    config::{TlsFiles, postgres::SslMode},
};

/// Applies the rules of the web, and with a file of the user's own also the wider ones of libpq.
#[derive(Debug)]
pub(super) struct Verifier {
    /// `None` if the connection is only encrypted, and any certificate will do.
    webpki: Option<Arc<dyn ServerCertVerifier>>,
    /// The content of the file that `ca` or `sslrootcert` names.
    trusted: Vec<CertificateDer<'static>>,
    /// The certificates of `trusted`, as authorities.
    trusted_roots: RootCertStore,
    /// Whether the rules of libpq require the name of the host in the certificate: with `verify-full`.
    checks_name: bool,
    algorithms: WebPkiSupportedAlgorithms,
}

impl Verifier {
    pub(super) fn new(config: &Config, files: &TlsFiles) -> crate::Result<Self> {
        let mode = ssl_mode(config);
        let checks_issuer = mode >= SslMode::VerifyCa || files.ca.is_some();

        let trusted = match &files.ca {
            Some(file) => super::certificates(file).map_err(|text| super::config_error(config, text))?,
            None => Vec::new(),
        };
        let mut trusted_roots = RootCertStore::empty();
        // A certificate that cannot be an authority is skipped. It can still match the server's own in
        // `trusted`.
        trusted_roots.add_parsable_certificates(trusted.iter().cloned());

        Ok(Self {
            webpki: checks_issuer
                .then(|| super::web_verifier(config, files))
                .transpose()?,
            trusted,
            trusted_roots,
            checks_name: mode == SslMode::VerifyFull,
            algorithms: super::provider().signature_verification_algorithms,
        })
    }

    /// Checks by the rules of libpq that the certificate is valid now, and is in `trusted` or signed by
    /// an authority there. `der` and `certificate` are the same certificate, raw and parsed.
    fn verify_issuer(
        &self,
        der: &CertificateDer<'_>,
        certificate: &Certificate<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<(), Error> {
        // A certificate that is in the file itself needs no issuer. `webpki` refuses a self-signed one if it
        // is marked as an authority.
        if self.trusted.iter().any(|trusted| trusted[..] == der[..]) {
            return verify_validity(certificate, now);
        }

        // rustls can check the chain of a later version. It does so here without checking the name.
        if !certificate.is_version_1 {
            let parsed = ParsedCertificate::try_from(der)?;
            let algorithms = self.algorithms.all;

            return verify_server_cert_signed_by_trust_anchor(
                &parsed,
                &self.trusted_roots,
                intermediates,
                now,
                algorithms,
            );
        }

        if !self.is_signed_by_trusted_root(certificate) {
            return Err(CertificateError::UnknownIssuer.into());
        }
        verify_validity(certificate, now)
    }

    /// Checks the signature of a certificate of version 1, which rustls cannot parse. Intermediate
    /// certificates are not used.
    fn is_signed_by_trusted_root(&self, certificate: &Certificate<'_>) -> bool {
        let mut algorithms = self.algorithms.all.to_vec();
        algorithms.retain(|algorithm| *algorithm.signature_alg_id() == *certificate.signature_algorithm);

        for root in &self.trusted_roots.roots {
            // Nothing here could enforce name constraints, so a root that has them is skipped.
            if *root.subject != *certificate.issuer || root.name_constraints.is_some() {
                continue;
            }

            if let Ok(key) = PublicKey::parse(&root.subject_public_key_info)
                && is_signed_by(&key, &algorithms, certificate.signed, certificate.signature)
            {
                return true;
            }
        }
        false
    }

    /// Checks that the certificate is for `name`: by its alternative names, or by its common name if it has
    /// none.
    fn verify_name(
        &self,
        der: &CertificateDer<'_>,
        certificate: &Certificate<'_>,
        name: &ServerName<'_>,
    ) -> Result<(), Error> {
        if certificate.has_alternative_names {
            return verify_server_name(&ParsedCertificate::try_from(der)?, name);
        }

        // rustls applies the name constraints of an authority only to alternative names. A common name would
        // escape them, so it is not accepted if any authority has constraints.
        let is_constrained = self
            .trusted_roots
            .roots
            .iter()
            .any(|root| root.name_constraints.is_some());

        match certificate.common_name() {
            Some(common_name) if !is_constrained && is_name_of(&common_name, name) => Ok(()),
            _ => Err(CertificateError::NotValidForName.into()),
        }
    }
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let Some(webpki) = &self.webpki else {
            return Ok(ServerCertVerified::assertion());
        };

        let verified = webpki.verify_server_cert(end_entity, intermediates, server_name, ocsp_response, now);
        // Without a file, the rules of the web have the last word. With one, those of libpq are tried next.
        if verified.is_ok() || self.trusted.is_empty() {
            return verified;
        }

        let certificate = Certificate::parse(end_entity).map_err(|_| CertificateError::BadEncoding)?;
        self.verify_issuer(end_entity, &certificate, intermediates, now)?;

        if self.checks_name {
            self.verify_name(end_entity, &certificate, server_name)?;
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        // rustls cannot take the key from a certificate of version 1, so such a signature is checked here.
        let Some(certificate) = Certificate::parse_version_1(cert) else {
            return crypto::verify_tls12_signature(message, cert, signature, &self.algorithms);
        };

        for (scheme, algorithms) in self.algorithms.mapping {
            if *scheme == signature.scheme
                && is_signed_by(&certificate.key, algorithms, message, signature.signature())
            {
                return Ok(HandshakeSignatureValid::assertion());
            }
        }
        Err(CertificateError::BadSignature.into())
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        // rustls cannot take the key from a certificate of version 1, so it gets the key itself.
        match Certificate::parse_version_1(cert) {
            Some(Certificate { key_info, .. }) => crypto::verify_tls13_signature_with_raw_key(
                message,
                &key_info.into(),
                signature,
                &self.algorithms,
            ),
            None => crypto::verify_tls13_signature(message, cert, signature, &self.algorithms),
        }
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

/// Only PostgreSQL has modes that check less than the issuer and the name.
#[cfg_attr(
    not(feature = "postgres-tls"),
    expect(unused_variables, reason = "Redis has one mode")
)]
fn ssl_mode(config: &Config) -> SslMode {
    #[cfg(feature = "postgres-tls")]
    if config.scheme() == crate::Scheme::Postgres {
        return config.postgres().ssl_mode;
    }
    SslMode::VerifyFull
}

fn verify_validity(certificate: &Certificate<'_>, now: UnixTime) -> Result<(), Error> {
    let (not_before, not_after) = certificate
        .validity()
        .map_err(|_| CertificateError::BadEncoding)?;
    match Duration::from_secs(now.as_secs()) {
        now if now < not_before => Err(CertificateError::NotValidYet.into()),
        now if now > not_after => Err(CertificateError::Expired.into()),
        _ => Ok(()),
    }
}

fn is_signed_by(
    key: &PublicKey<'_>,
    algorithms: &[&dyn SignatureVerificationAlgorithm],
    message: &[u8],
    signature: &[u8],
) -> bool {
    algorithms.iter().any(|algorithm| {
        *algorithm.public_key_alg_id() == *key.algorithm
            && algorithm.verify_signature(key.bytes, message, signature).is_ok()
    })
}

/// Whether a common name stands for `name`. A leading `*` matches one label.
fn is_name_of(common_name: &str, name: &ServerName<'_>) -> bool {
    match (name, common_name.strip_prefix("*.")) {
        (ServerName::IpAddress(address), _) => common_name.parse() == Ok(IpAddr::from(*address)),
        (ServerName::DnsName(name), None) => name.as_ref().eq_ignore_ascii_case(common_name),
        (ServerName::DnsName(name), Some(domain)) => name
            .as_ref()
            .split_once('.')
            .is_some_and(|(_, parent_domain)| parent_domain.eq_ignore_ascii_case(domain)),
        _ => false,
    }
}
