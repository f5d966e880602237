//! Client-side mutual TLS configuration.

use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;
use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::ring::default_provider;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::{CertificateError, ClientConfig, DigitallySignedStruct, RootCertStore, SignatureScheme};
use tonic::transport::{ClientTlsConfig, Identity as TonicIdentity};
use zeroize::Zeroizing;

/// The root certificates of the cluster's CA in PEM. They are the only trust anchors; system roots are ignored.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Authority(pub String);

impl Authority {
    fn verifier(&self) -> Option<Arc<WebPkiServerVerifier>> {
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(certificates(&self.0)?);
        WebPkiServerVerifier::builder_with_provider(roots.into(), default_provider().into()).build().ok()
    }
}

/// Tells whether a DER certificate has the key that is registered for a server name, or `None` if none is known.
pub type KnownServers = Arc<dyn Fn(&str, &[u8]) -> Option<bool> + Send + Sync>;

/// A certificate and its private key, both in PEM. Clones share them, and connect only to the cluster that they reached
/// first (docs/protocols/storage-cluster.md#former-clusters).
#[derive(Clone, derive_more::Debug)]
#[debug("Identity {{ .. }}")]
pub struct Identity {
    shared: Arc<Shared>,
    known_servers: Option<KnownServers>,
}

struct Shared {
    credentials: Mutex<Credentials>,
    /// The CA certificate that ends the chain of a node, and so tells a recovered cluster from the one that it replaces.
    pin: OnceLock<CertificateDer<'static>>,
    /// Takes the place of [`ClientTls::authority`] once the cluster has announced its roots.
    announced: Mutex<Option<Arc<WebPkiServerVerifier>>>,
}

#[derive(Clone)]
struct Credentials {
    certificate_pem: String,
    key_pem: Zeroizing<String>,
}

impl Identity {
    /// Creates an identity that has not connected yet.
    pub fn new(certificate_pem: String, key_pem: Zeroizing<String>) -> Self {
        let credentials = Mutex::new(Credentials { certificate_pem, key_pem });
        let shared = Shared { credentials, pin: OnceLock::new(), announced: Mutex::default() };
        Self { shared: Arc::new(shared), known_servers: None }
    }

    /// Recognizes the servers that `known` knows by their keys, whichever root has signed their certificates.
    #[must_use]
    pub fn with_known_servers(self, known: KnownServers) -> Self {
        Self { known_servers: Some(known), ..self }
    }

    /// Returns the certificate and its chain in PEM.
    pub fn certificate_pem(&self) -> String {
        self.shared.credentials.lock().certificate_pem.clone()
    }

    /// Returns the private key in PEM.
    pub fn key_pem(&self) -> Zeroizing<String> {
        self.shared.credentials.lock().key_pem.clone()
    }

    /// Presents another certificate on the channels that are created from now on.
    pub fn replace(&self, certificate_pem: String, key_pem: Zeroizing<String>) {
        *self.shared.credentials.lock() = Credentials { certificate_pem, key_pem };
    }

    /// Trusts only these roots in all later handshakes, also those of existing channels. Ignores unusable ones.
    pub fn trust(&self, authority: &Authority) {
        if let Some(verifier) = authority.verifier() {
            *self.shared.announced.lock() = Some(verifier);
        }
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
        let identity = self.identity.as_ref()?.shared.credentials.lock().clone();
        let key = PrivateKeyDer::from_pem_slice(identity.key_pem.as_bytes()).ok()?;
        let mut provider = default_provider();
        // As strong as the key exchange, and faster than AES-256. The cipher is the largest cost of a stream.
        provider.cipher_suites.sort_by_key(|suite| suite.suite() != rustls::CipherSuite::TLS13_AES_128_GCM_SHA256);
        let mut config = ClientConfig::builder_with_provider(provider.into())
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
        Some(Arc::new(PinningVerifier { standard: self.authority.verifier()?, identity: self.identity.clone() }))
    }

    /// Returns the settings other than [`Self::verifier`].
    pub(crate) fn to_tonic(&self) -> ClientTlsConfig {
        let config = ClientTlsConfig::new().domain_name(&self.server_name);
        let Some(identity) = &self.identity else { return config };
        let credentials = identity.shared.credentials.lock();
        config.identity(TonicIdentity::from_pem(&credentials.certificate_pem, credentials.key_pem.as_bytes()))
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

/// The token with which the TLS verifier refuses a cluster that has replaced the client's own. The layers of the transport pass on
/// only the text of an error, so this is a token that is never shown or reworded.
pub(crate) const CLUSTER_RECOVERED: &str = "holdfast-cluster-recovered";

/// Returns whether an error of the transport was caused by [`CLUSTER_RECOVERED`].
pub(crate) fn is_of_recovered_cluster(transport_error: &str) -> bool {
    transport_error.contains(CLUSTER_RECOVERED)
}

/// The standard verification, with what an [`Identity`] has learnt, and a check of its pin. A recovered cluster reuses the IDs of sessions, blocks
/// and the newest inodes, so a client that has any of them in memory would act on the wrong ones.
#[derive(Debug)]
struct PinningVerifier {
    standard: Arc<WebPkiServerVerifier>,
    identity: Option<Identity>,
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
        let Some(Identity { shared, known_servers }) = &self.identity else {
            return self.standard.verify_server_cert(leaf, chain, name, ocsp_response, now);
        };
        let roots = shared.announced.lock().clone().unwrap_or_else(|| Arc::clone(&self.standard));
        let is_known = known_servers.as_ref().and_then(|known| known(&name.to_str(), leaf));
        let verified = match (roots.verify_server_cert(leaf, chain, name, ocsp_response, now), is_known) {
            (Ok(_), Some(false)) => {
                return Err(rustls::Error::General("the node's key is not its registered one".into()));
            }
            // A node that has missed a rotation of the CA learns of it from those that connect to it.
            (Err(rustls::Error::InvalidCertificate(CertificateError::UnknownIssuer)), Some(true)) => {
                ServerCertVerified::assertion()
            }
            (result, _) => result?,
        };
        if chain.last().is_some_and(|last| shared.pin.get_or_init(|| last.clone().into_owned()) != last) {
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
