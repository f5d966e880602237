//! Authenticating the cluster from a join token.
//!
//! A joining node trusts only its token, which pins the SHA-256 of the CA certificate. The server's chain must include
//! that certificate, and `webpki` then performs full verification (signature, validity period, cluster name) with it as
//! the only root. Later connections use ordinary TLS with the fetched CA certificate.

use std::sync::Arc;

use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{CryptoProvider, ring, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, InvalidDnsNameError, ServerName, UnixTime};
use rustls::{CertificateError, ClientConfig, DigitallySignedStruct, RootCertStore, SignatureScheme};
use thiserror::Error;
use tokio_rustls::TlsConnector;
use types::{ClusterId, ErrorKind};

use crate::pki::{cluster_name, sha256};
use crate::{AuthorityCertificate, PkiError};

/// An error authenticating the server named in a join token.
#[derive(Debug, Error)]
pub enum PinnedError {
    /// The connection failed.
    #[error("cannot reach the cluster at {address}")]
    Unreachable {
        /// The address in the token.
        address: String,
        /// The connection error.
        source: runtime::net::NetError,
    },
    /// The server failed certificate verification.
    #[error("cannot verify that {address} belongs to the cluster that issued the token")]
    Untrusted {
        /// The address in the token.
        address: String,
        /// The handshake error.
        source: std::io::Error,
    },
    /// The cluster ID is not usable as a TLS server name.
    #[error("cluster ID is not a valid DNS name")]
    Name(#[from] InvalidDnsNameError),
    /// TLS initialization failed.
    #[error("cannot set up TLS")]
    Setup(#[from] rustls::Error),
    /// The pinned CA certificate is invalid.
    #[error("server presented an invalid CA certificate")]
    Authority(#[from] PkiError),
}

impl PinnedError {
    /// Returns the error's category.
    pub const fn kind(&self) -> ErrorKind {
        match self {
            Self::Unreachable { .. } => ErrorKind::Unavailable,
            Self::Untrusted { .. } => ErrorKind::Denied,
            Self::Name(_) => ErrorKind::InvalidRequest,
            Self::Setup(_) => ErrorKind::Internal,
            Self::Authority(error) => error.kind(),
        }
    }
}

/// Connects to `address`, verifies that the server belongs to `cluster`, and returns the CA certificate whose SHA-256
/// is `pin`.
pub async fn fetch_authority(
    cluster: ClusterId,
    address: &str,
    pin: [u8; 32],
) -> Result<AuthorityCertificate, PinnedError> {
    let name = ServerName::try_from(cluster_name(cluster))?;
    let connector = TlsConnector::from(Arc::new(pinned_config(pin)?));
    let unreachable = |source| PinnedError::Unreachable { address: address.to_owned(), source };
    let stream = runtime::net::connect(address).await.map_err(unreachable)?;
    let untrusted = |source| PinnedError::Untrusted { address: address.to_owned(), source };
    let stream = connector.connect(name, stream).await.map_err(untrusted)?;
    let chain = stream.get_ref().1.peer_certificates().unwrap_or_default();
    let authority = find_pinned(chain, &pin)
        .ok_or_else(|| untrusted(std::io::Error::other("server did not present the pinned CA certificate")))?;
    Ok(AuthorityCertificate::from_der(authority)?)
}

pub(super) fn pinned_config(pin: [u8; 32]) -> Result<ClientConfig, rustls::Error> {
    let provider = Arc::new(ring::default_provider());
    let verifier = Arc::new(PinnedVerifier { pin, provider: Arc::clone(&provider) });
    // rustls calls every custom verifier `dangerous`. This one only selects the root and delegates to the standard
    // verifier.
    Ok(ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()?
        .dangerous()
        .with_custom_certificate_verifier(verifier)
        .with_no_client_auth())
}

fn find_pinned<'a, 'der>(chain: &'a [CertificateDer<'der>], pin: &[u8; 32]) -> Option<&'a CertificateDer<'der>> {
    chain.iter().find(|certificate| sha256(certificate) == *pin)
}

/// Verifies a server using the pinned certificate from its chain as the only root.
#[derive(derive_more::Debug)]
#[debug("PinnedVerifier")]
struct PinnedVerifier {
    pin: [u8; 32],
    provider: Arc<CryptoProvider>,
}

impl ServerCertVerifier for PinnedVerifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        let authority = find_pinned(intermediates, &self.pin).ok_or(CertificateError::UnknownIssuer)?;
        let mut roots = RootCertStore::empty();
        roots.add(authority.clone().into_owned())?;
        WebPkiServerVerifier::builder_with_provider(Arc::new(roots), Arc::clone(&self.provider))
            .build()
            .map_err(|error| rustls::Error::General(error.to_string()))?
            .verify_server_cert(end_entity, intermediates, server_name, ocsp_response, now)
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls12_signature(message, certificate, signature, &self.provider.signature_verification_algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls13_signature(message, certificate, signature, &self.provider.signature_verification_algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.provider.signature_verification_algorithms.supported_schemes()
    }
}

#[cfg(test)]
mod tests;
