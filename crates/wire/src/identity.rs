//! Client-side mutual TLS configuration.

use std::sync::{Arc, OnceLock};

use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::ring::default_provider;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::{CertificateError, ClientConfig, DigitallySignedStruct, RootCertStore, SignatureScheme};
use tonic::transport::{ClientTlsConfig, Identity as TonicIdentity};
use zeroize::Zeroizing;

/// The CA certificate that ends the chain of a node, and so tells a recovered cluster from the one that it replaces.
type Pin = Arc<OnceLock<CertificateDer<'static>>>;

/// The cluster's CA certificate in PEM. It is the only trust anchor; system roots are ignored.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Authority(pub String);

/// A certificate and its private key, both in PEM. It and its clones connect only to the cluster that they reached first
/// (docs/protocols.md#former-clusters).
#[derive(Clone, derive_more::Debug)]
pub struct Identity {
    certificate_pem: String,
    #[debug(skip)]
    key_pem: Zeroizing<String>,
    #[debug(skip)]
    pin: Pin,
}

impl Identity {
    /// Creates an identity that has not connected yet.
    pub fn new(certificate_pem: String, key_pem: Zeroizing<String>) -> Self {
        Self { certificate_pem, key_pem, pin: Pin::default() }
    }

    /// Returns the certificate in PEM.
    pub fn certificate_pem(&self) -> &str {
        &self.certificate_pem
    }

    fn to_tonic(&self) -> TonicIdentity {
        TonicIdentity::from_pem(&self.certificate_pem, self.key_pem.as_bytes())
    }
}

/// The TLS settings of a client.
#[derive(Clone, Debug)]
pub struct ClientTls {
    /// The name required in the server's certificate: `<cluster>.holdfast` or `node-<id>.<cluster>.holdfast`.
    pub server_name: String,
    /// The CA that must have signed the server's certificate.
    pub authority: Authority,
    /// The client certificate; `None` for a node that is still enrolling.
    pub identity: Option<Identity>,
}

impl ClientTls {
    /// Returns the configuration for connections that speak `protocol`, or `None` without a usable client certificate.
    pub(crate) fn to_rustls(&self, protocol: &[u8]) -> Option<ClientConfig> {
        let identity = self.identity.as_ref()?;
        let key = PrivateKeyDer::from_pem_slice(identity.key_pem.as_bytes()).ok()?;
        let mut config = ClientConfig::builder_with_provider(default_provider().into())
            .with_safe_default_protocol_versions()
            .ok()?
            .dangerous()
            .with_custom_certificate_verifier(self.verifier()?)
            .with_client_auth_cert(certificates(&identity.certificate_pem)?, key)
            .ok()?;
        config.alpn_protocols.push(protocol.to_vec());
        Some(config)
    }

    /// Returns the verifier of servers, or `None` without a usable CA certificate.
    pub(crate) fn verifier(&self) -> Option<Arc<dyn ServerCertVerifier>> {
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(certificates(&self.authority.0)?);
        let standard = WebPkiServerVerifier::builder_with_provider(roots.into(), default_provider().into());
        let pin = self.identity.as_ref().map(|identity| Arc::clone(&identity.pin)).unwrap_or_default();
        Some(Arc::new(PinningVerifier { standard: standard.build().ok()?, pin }))
    }

    /// Returns the settings other than [`Self::verifier`].
    pub(crate) fn to_tonic(&self) -> ClientTlsConfig {
        let config = ClientTlsConfig::new().domain_name(&self.server_name);
        match &self.identity {
            Some(identity) => config.identity(identity.to_tonic()),
            None => config,
        }
    }
}

fn certificates(pem: &str) -> Option<Vec<CertificateDer<'static>>> {
    CertificateDer::pem_slice_iter(pem.as_bytes()).collect::<Result<_, _>>().ok()
}

/// Returns whether a handshake failed because the server's certificate is not of the expected authority.
pub(crate) fn is_untrusted(error: &(dyn std::error::Error + 'static)) -> bool {
    let causes = std::iter::successors(Some(error), |error| error.source());
    let mut tls = causes.filter_map(|cause| cause.downcast_ref::<std::io::Error>()?.get_ref()?.downcast_ref());
    tls.any(|error| matches!(error, rustls::Error::InvalidCertificate(CertificateError::UnknownIssuer)))
}

/// Why a client refuses a cluster that has replaced its own. The transport passes on only the text.
pub const CLUSTER_RECOVERED: &str =
    "the cluster has been recovered from a backup since this client connected: mount it again, or repeat the command";

/// The standard verification, followed by a check of the [`Pin`]. A recovered cluster reuses the IDs of sessions, blocks
/// and the newest inodes, so a client that has any of them in memory would act on the wrong ones.
#[derive(Debug)]
struct PinningVerifier {
    standard: Arc<WebPkiServerVerifier>,
    pin: Pin,
}

impl ServerCertVerifier for PinningVerifier {
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        chain: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        let verified = self.standard.verify_server_cert(leaf, chain, name, ocsp_response, now)?;
        if chain.last().is_some_and(|last| self.pin.get_or_init(|| last.clone().into_owned()) != last) {
            return Err(rustls::Error::General(CLUSTER_RECOVERED.to_owned()));
        }
        Ok(verified)
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.standard.verify_tls12_signature(message, certificate, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.standard.verify_tls13_signature(message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.standard.supported_verify_schemes()
    }
}

/// Installs `ring` as the process-wide rustls provider. Call it at the start of `main`; later calls have no effect.
pub fn install_crypto_provider() {
    // Fails only if a provider is already installed.
    let _ = default_provider().install_default();
}
