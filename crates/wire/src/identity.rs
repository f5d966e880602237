//! Client-side mutual TLS configuration.

use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::{ClientConfig, RootCertStore};
use tonic::transport::{Certificate, ClientTlsConfig, Identity as TonicIdentity};
use zeroize::Zeroizing;

/// The cluster's CA certificate in PEM. It is the only trust anchor; system roots are ignored.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Authority(pub String);

/// A certificate and its private key, both in PEM.
#[derive(Clone, derive_more::Debug, derive_more::Constructor)]
pub struct Identity {
    certificate_pem: String,
    #[debug(skip)]
    key_pem: Zeroizing<String>,
}

impl Identity {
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
        let certificates = |pem: &str| CertificateDer::pem_slice_iter(pem.as_bytes()).collect::<Result<Vec<_>, _>>();
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(certificates(&self.authority.0).ok()?);
        let key = PrivateKeyDer::from_pem_slice(identity.key_pem.as_bytes()).ok()?;
        let mut config = ClientConfig::builder_with_provider(rustls::crypto::ring::default_provider().into())
            .with_safe_default_protocol_versions()
            .ok()?
            .with_root_certificates(roots)
            .with_client_auth_cert(certificates(&identity.certificate_pem).ok()?, key)
            .ok()?;
        config.alpn_protocols.push(protocol.to_vec());
        Some(config)
    }

    pub(crate) fn to_tonic(&self) -> ClientTlsConfig {
        let config = ClientTlsConfig::new()
            .domain_name(&self.server_name)
            .ca_certificate(Certificate::from_pem(&self.authority.0));
        match &self.identity {
            Some(identity) => config.identity(identity.to_tonic()),
            None => config,
        }
    }
}

/// Installs `ring` as the process-wide rustls provider. Call it at the start of `main`; later calls have no effect.
pub fn install_crypto_provider() {
    // Fails only if a provider is already installed.
    let _ = rustls::crypto::ring::default_provider().install_default();
}
