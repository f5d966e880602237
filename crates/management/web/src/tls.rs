//! The certificate of an HTTPS listener.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use runtime::{FileError, Files, error_chain};
use rustls::ServerConfig;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use thiserror::Error;
use tokio::sync::watch;
use tokio_rustls::TlsAcceptor;

/// A certificate chain and its private key, which can be reloaded from their files. Clones share them.
#[derive(Clone, derive_more::Debug)]
#[debug("Tls({})", self.fingerprint())]
pub struct Tls(Arc<Shared>);

struct Shared {
    certificate_path: PathBuf,
    key_path: PathBuf,
    /// `None` until the files have been usable once.
    current: watch::Sender<Option<Loaded>>,
}

/// The contents of the files at one time.
struct Loaded {
    acceptor: TlsAcceptor,
    leaf: CertificateDer<'static>,
    chain: Vec<CertificateDer<'static>>,
}

/// A certificate or key that cannot be used.
#[derive(Debug, Error)]
pub enum TlsError {
    /// A file cannot be read or written.
    #[error(transparent)]
    File(#[from] FileError),
    /// The contents are malformed, or the key does not match the certificate.
    #[error("invalid TLS {what}: {reason}")]
    Invalid {
        /// The part that is invalid.
        what: &'static str,
        /// The reason.
        reason: String,
    },
}

fn invalid(what: &'static str, reason: impl ToString) -> TlsError {
    TlsError::Invalid { what, reason: reason.to_string() }
}

impl Loaded {
    fn read(files: &Files, certificate: &Path, key: &Path) -> Result<Self, TlsError> {
        let (chain, key) = (files.read(certificate)?, files.read(key)?);
        let chain = CertificateDer::pem_slice_iter(&chain).collect::<Result<Vec<_>, _>>();
        let chain = chain.map_err(|error| invalid("certificate", error))?;
        let leaf = chain.first().cloned().ok_or_else(|| invalid("certificate", "no PEM certificate found"))?;
        let key = PrivateKeyDer::from_pem_slice(&key).map_err(|error| invalid("key", error))?;
        let config = ServerConfig::builder_with_provider(Arc::new(rustls::crypto::ring::default_provider()))
            .with_safe_default_protocol_versions()
            .and_then(|builder| builder.with_no_client_auth().with_single_cert(chain.clone(), key))
            .map_err(|error| invalid("certificate or key", error))?;
        Ok(Self { acceptor: TlsAcceptor::from(Arc::new(config)), leaf, chain })
    }
}

impl Tls {
    /// Reads a PEM certificate chain, leaf first, and a PEM private key. Blocks the calling thread.
    ///
    /// Another program renews the files, and its failure must not keep a node from starting. So if they are unusable, this logs the
    /// reason, and the listener closes all connections until [`Self::reload`] succeeds.
    pub fn load(files: &Files, certificate: &Path, key: &Path) -> Self {
        let log = |error: &TlsError| {
            let (certificate, key, error) = (certificate.display(), key.display(), error_chain(error));
            tracing::error!(%certificate, %key, error, "cannot load a listener's certificate; refusing its connections");
        };
        Self::new(certificate, key, Loaded::read(files, certificate, key).inspect_err(log).ok())
    }

    fn new(certificate: &Path, key: &Path, loaded: Option<Loaded>) -> Self {
        let current = watch::Sender::new(loaded);
        Self(Arc::new(Shared { certificate_path: certificate.to_owned(), key_path: key.to_owned(), current }))
    }

    /// Reads the files again, and returns whether the chain has changed. Later handshakes use the new one, and open
    /// connections are not affected. `is_valid` says whether a DER certificate is valid now. Blocks the calling thread.
    ///
    /// # Errors
    /// A file is unreadable or malformed, they do not match, or the new certificate is not valid although the previous one is.
    /// That then stays in use.
    pub fn reload(&self, files: &Files, is_valid: impl Fn(&[u8]) -> bool) -> Result<bool, TlsError> {
        let Shared { certificate_path, key_path, current } = &*self.0;
        let loaded = Loaded::read(files, certificate_path, key_path)?;
        let has_changed = current.borrow().as_ref().is_none_or(|previous| previous.chain != loaded.chain);
        if has_changed {
            if !is_valid(&loaded.leaf) && self.certificate().is_some_and(|previous| is_valid(&previous)) {
                return Err(invalid("certificate", "it has expired, or is not valid yet"));
            }
            current.send_replace(Some(loaded));
        }
        Ok(has_changed)
    }

    /// Returns the leaf certificate in DER, if one has been loaded.
    pub fn certificate(&self) -> Option<Vec<u8>> {
        self.0.current.borrow().as_ref().map(|loaded| loaded.leaf.to_vec())
    }

    /// Returns the SHA-256 digest of the leaf certificate in hexadecimal, as browsers show it. It is empty without one.
    pub fn fingerprint(&self) -> String {
        let digest = |leaf: Vec<u8>| hex::encode(ring::digest::digest(&ring::digest::SHA256, &leaf));
        self.certificate().map(digest).unwrap_or_default()
    }

    pub(crate) fn acceptor(&self) -> Option<TlsAcceptor> {
        self.0.current.borrow().as_ref().map(|loaded| loaded.acceptor.clone())
    }

    /// Reads a certificate and key from one file, which is first created with a self-signed certificate for `host` if it
    /// does not exist. Keeping the file keeps the exceptions that users have added to their browsers valid.
    /// Blocks the calling thread.
    pub fn self_signed(files: &Files, path: &Path, host: &str) -> Result<Self, TlsError> {
        if !files.exists(path)? {
            let generated = rcgen::generate_simple_self_signed(vec![host.to_owned()]);
            let rcgen::CertifiedKey { cert, signing_key } = generated.map_err(|error| invalid("host name", error))?;
            files.write_atomic(path, [cert.pem(), signing_key.serialize_pem()].concat().as_bytes(), 0o600)?;
        }
        Ok(Self::new(path, path, Some(Loaded::read(files, path, path)?)))
    }
}
