//! A node's on-disk secrets (secrets never enter Raft, logs, metrics or `--json` output; see
//! docs/protocols/storage-cluster.md#secrets).
//!
//! The keystore is a directory of mode 0700 with one atomically written file of mode 0600 per secret. Secrets travel
//! only over mutual TLS, to nodes that need them. Raft stores fingerprints, so that a node can detect a missing or
//! wrong key. `FORMAT.md` describes the files.

use std::path::PathBuf;
use std::sync::Arc;

use parking_lot::Mutex;
use runtime::{FileError, Files};
use serde::{Deserialize, Serialize};
use thiserror::Error;
use types::{ClusterId, ErrorKind, NodeId, RepositoryId};

use crate::{
    Authority, AuthorityCertificate, Credentials, KeyFingerprint, NodeKey, PkiError, Roots, Secret, SecretText, mirror,
};

const AUTHORITY_CERTIFICATE: &str = "authority.crt";
const AUTHORITY_KEY: &str = "authority.key";
const NEXT_AUTHORITY_KEY: &str = "next-authority.key";
const ROOTS: &str = "roots.toml";
const ACQUAINTANCES: &str = "acquaintances.toml";
const NODE_CHAIN: &str = "node.crt";
const NODE_KEY: &str = "node.key";
/// The files that a node never deletes.
const OWN_FILES: [&str; 3] = [AUTHORITY_CERTIFICATE, NODE_CHAIN, NODE_KEY];
const GEAR_SEED: &str = "gear.seed";
const CREDENTIALS_PREFIX: &str = "credentials-";
const GRANT_PREFIX: &str = "grant-";
const READ_KEY_PREFIX: &str = "read-key-";
const SERVER_PREFIX: &str = "server-";
const REPOSITORY_PREFIX: &str = "repository-";
const REPOSITORY_SUFFIX: &str = ".keys";
/// Versioned prefix of hex-encoded secret files.
const SECRET_HEADER: &str = "holdfast-secret-1";

/// An error reading or writing the keystore.
#[derive(Debug, Error)]
pub enum KeystoreError {
    /// A file operation failed.
    #[error("cannot access the keystore")]
    File(#[from] FileError),
    /// A file cannot be parsed.
    #[error("keystore file {path:?} is malformed: {reason}")]
    Malformed {
        /// The file.
        path: PathBuf,
        /// The parse error. It never includes file content.
        reason: String,
    },
    /// A file is accessible to its group or to others.
    #[error("keystore file {path:?} has insecure mode {mode:o}: set it to 600 and rotate the secret")]
    Exposed {
        /// The file.
        path: PathBuf,
        /// Its mode.
        mode: u32,
    },
    /// A stored key or certificate is invalid.
    #[error("keystore contains an invalid key or certificate")]
    Pki(#[from] PkiError),
}

impl KeystoreError {
    /// Returns the error's category.
    pub const fn kind(&self) -> ErrorKind {
        match self {
            Self::File(_) => ErrorKind::Internal,
            Self::Malformed { .. } => ErrorKind::Corrupt,
            Self::Exposed { .. } => ErrorKind::Conflict,
            Self::Pki(error) => error.kind(),
        }
    }
}

/// The repository keys that nodes hold, as laid out by the `repo` crate: public data key, metadata key and digest key.
/// They allow writing backups but not reading file data (docs/protocols/protection-repository.md#write-only-nodes and
/// docs/protocols/protection-repository.md#position-binding).
pub type RepositoryKeys = Secret<96>;

/// How a node that has joined and the members recognize each other while either lacks part of the Raft log
/// (docs/protocols/storage-cluster.md#registered-keys). The first node of a cluster needs none.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Acquaintances {
    /// See [`crate::introduce`].
    pub introductions_pem: String,
    /// The members at the time of the join, with the fingerprints of their keys.
    pub members: Vec<(NodeId, String)>,
}

/// A node's keystore. All methods block on file I/O.
#[derive(Clone, Debug)]
pub struct Keystore {
    files: Files,
    dir: PathBuf,
    /// Held while the files of the CA are read or changed together.
    authority_lock: Arc<Mutex<()>>,
}

impl Keystore {
    /// Opens the keystore, creating its directory if necessary.
    pub fn open(files: Files, dir: PathBuf) -> Result<Self, KeystoreError> {
        files.create_dirs(&dir)?;
        files.set_mode(&dir, 0o700)?;
        Ok(Self { files, dir, authority_lock: Arc::default() })
    }

    /// Stores the roots of the CA. If the current one has changed, deletes the key of its predecessor, and puts the next
    /// key in its place if it matches. Repeating the call completes one that a crash has interrupted.
    pub fn put_roots(&self, roots: &Roots) -> Result<(), KeystoreError> {
        let _lock = self.authority_lock.lock();
        let current = roots.current()?;
        if roots.rotations() == 0 {
            // An interrupted join of another cluster may have left it.
            mirror::remove(&self.files, &self.dir.join(ROOTS))?;
        } else if self.text(ROOTS)?.is_none_or(|stored| stored.expose() != roots.to_toml()) {
            self.put(ROOTS, roots.to_toml().as_bytes())?;
        }
        if self.text(AUTHORITY_CERTIFICATE)?.is_none_or(|stored| stored.expose() != current.pem()) {
            mirror::remove(&self.files, &self.dir.join(AUTHORITY_KEY))?;
            self.put(AUTHORITY_CERTIFICATE, current.pem().as_bytes())?;
        }
        if let Some(next) = self.text(NEXT_AUTHORITY_KEY)?
            && is_key_of(&next, &current)?
        {
            self.put(AUTHORITY_KEY, next.expose().as_bytes())?;
            mirror::remove(&self.files, &self.dir.join(NEXT_AUTHORITY_KEY))?;
        }
        Ok(())
    }

    /// Reads the roots of the CA.
    pub fn roots(&self) -> Result<Option<Roots>, KeystoreError> {
        if let Some(text) = self.text(ROOTS)? {
            return Ok(Some(Roots::from_toml(text.expose())?));
        }
        let Some(pem) = self.text(AUTHORITY_CERTIFICATE)? else { return Ok(None) };
        Ok(Some(Roots::new(&AuthorityCertificate::from_pem(pem.expose())?)))
    }

    /// Stores the CA private key, which must be that of the current root. Only voters hold it.
    pub fn put_authority_key(&self, key: &SecretText) -> Result<(), KeystoreError> {
        let _lock = self.authority_lock.lock();
        match self.roots()? {
            Some(roots) if is_key_of(key, &roots.current()?)? => self.put(AUTHORITY_KEY, key.expose().as_bytes()),
            _ => Err(PkiError::KeyMismatch { what: "the CA certificate" }.into()),
        }
    }

    /// Stores the private key of the root that a rotation will switch to. Does nothing unless the root in `roots` is still
    /// this node's current one, so that it cannot replace a key that is about to take effect.
    pub fn put_next_authority_key(&self, roots: &Roots, key: &SecretText) -> Result<(), KeystoreError> {
        let _lock = self.authority_lock.lock();
        if self.roots()?.is_some_and(|stored| stored.rotations() == roots.rotations()) {
            self.put(NEXT_AUTHORITY_KEY, key.expose().as_bytes())?;
        }
        Ok(())
    }

    /// Reads the private key of the root that a rotation will switch to.
    pub fn next_authority_key(&self) -> Result<Option<NodeKey>, KeystoreError> {
        let _lock = self.authority_lock.lock();
        Ok(self.text(NEXT_AUTHORITY_KEY)?.map(|pem| NodeKey::from_pem(&pem)).transpose()?)
    }

    /// Deletes the private keys of the CA.
    pub fn remove_authority_key(&self) -> Result<(), KeystoreError> {
        let _lock = self.authority_lock.lock();
        mirror::remove(&self.files, &self.dir.join(NEXT_AUTHORITY_KEY))?;
        Ok(mirror::remove(&self.files, &self.dir.join(AUTHORITY_KEY))?)
    }

    /// Loads the CA with its roots, or returns `None` if this node lacks its key.
    pub fn authority(&self, cluster: ClusterId) -> Result<Option<(Authority, Roots)>, KeystoreError> {
        let _lock = self.authority_lock.lock();
        let (Some(roots), Some(key)) = (self.roots()?, self.text(AUTHORITY_KEY)?) else { return Ok(None) };
        Ok(Some((Authority::load(cluster, roots.current()?, &key)?, roots)))
    }

    /// Stores what the node has learnt when it joined.
    pub fn put_acquaintances(&self, acquaintances: &Acquaintances) -> Result<(), KeystoreError> {
        let text = toml::to_string(acquaintances).map_err(|error| self.malformed(ACQUAINTANCES, &error))?;
        self.put(ACQUAINTANCES, text.as_bytes())
    }

    /// Reads what the node has learnt when it joined.
    pub fn acquaintances(&self) -> Result<Acquaintances, KeystoreError> {
        let Some(text) = self.text(ACQUAINTANCES)? else { return Ok(Acquaintances::default()) };
        toml::from_str(text.expose()).map_err(|error| self.malformed(ACQUAINTANCES, &error))
    }

    fn malformed(&self, name: &str, reason: &impl ToString) -> KeystoreError {
        KeystoreError::Malformed { path: self.dir.join(name), reason: reason.to_string() }
    }

    /// Stores the node's private key before it is certified, so that a retried join uses the same key.
    pub fn put_node_key(&self, key: &SecretText) -> Result<(), KeystoreError> {
        self.put(NODE_KEY, key.expose().as_bytes())
    }

    /// Reads the node's private key, whether or not it is certified.
    pub fn node_key(&self) -> Result<Option<SecretText>, KeystoreError> {
        self.text(NODE_KEY)
    }

    /// Returns whether this node has the CA private key.
    pub fn has_authority_key(&self) -> Result<bool, KeystoreError> {
        Ok(self.files.exists(&self.dir.join(AUTHORITY_KEY))?)
    }

    /// Stores the node's certificate chain and private key.
    pub fn put_node(&self, credentials: &Credentials) -> Result<(), KeystoreError> {
        self.put(NODE_KEY, credentials.key_pem.expose().as_bytes())?;
        self.put(NODE_CHAIN, credentials.chain_pem.as_bytes())
    }

    /// Reads the node's certificate chain and private key.
    pub fn node(&self) -> Result<Option<Credentials>, KeystoreError> {
        let (Some(chain), Some(key_pem)) = (self.text(NODE_CHAIN)?, self.text(NODE_KEY)?) else {
            return Ok(None);
        };
        Ok(Some(Credentials { chain_pem: chain.expose().to_owned(), key_pem }))
    }

    /// Stores the credentials with which this node serves the clients of a former cluster.
    pub fn put_server(&self, cluster: ClusterId, credentials: &Credentials) -> Result<(), KeystoreError> {
        self.put(&format!("{SERVER_PREFIX}{cluster}"), credentials.to_pem().expose().as_bytes())
    }

    /// Reads the credentials with which this node serves the clients of a former cluster.
    pub fn server(&self, cluster: ClusterId) -> Result<Option<Credentials>, KeystoreError> {
        let Some(pem) = self.text(&format!("{SERVER_PREFIX}{cluster}"))? else { return Ok(None) };
        Ok(Some(Credentials::from_pem(pem.expose())?))
    }

    /// Stores the seed of the FastCDC gear table.
    pub fn put_gear_seed(&self, seed: &Secret<8>) -> Result<(), KeystoreError> {
        self.put_secret(GEAR_SEED, seed.expose())
    }

    /// Reads the seed of the FastCDC gear table.
    pub fn gear_seed(&self) -> Result<Option<Secret<8>>, KeystoreError> {
        self.secret(GEAR_SEED)
    }

    /// Stores a repository's keys.
    pub fn put_repository(&self, repository: RepositoryId, keys: &RepositoryKeys) -> Result<(), KeystoreError> {
        self.put_secret(&repository_file(repository), keys.expose())
    }

    /// Reads a repository's keys.
    pub fn repository(&self, repository: RepositoryId) -> Result<Option<RepositoryKeys>, KeystoreError> {
        self.secret(&repository_file(repository))
    }

    /// Lists the repositories whose keys are stored.
    pub fn repositories(&self) -> Result<Vec<RepositoryId>, KeystoreError> {
        let entries = self.files.list(&self.dir)?;
        Ok(entries.iter().filter_map(|entry| entry.name.to_str().and_then(repository_of_file)).collect())
    }

    /// Stores one version of a site's credentials, as encoded by the `site` crate.
    pub fn put_site_credentials(&self, id: u64, json: &[u8]) -> Result<(), KeystoreError> {
        self.put(&Self::credentials_file(id), json)
    }

    /// Reads one version of a site's credentials.
    pub fn site_credentials(&self, id: u64) -> Result<Option<SecretText>, KeystoreError> {
        self.text(&Self::credentials_file(id))
    }

    /// Deletes one version of a site's credentials.
    pub fn remove_site_credentials(&self, id: u64) -> Result<(), KeystoreError> {
        Ok(mirror::remove(&self.files, &self.dir.join(Self::credentials_file(id)))?)
    }

    /// Lists the IDs of all stored site credentials.
    pub fn site_credential_ids(&self) -> Result<Vec<u64>, KeystoreError> {
        self.ids(CREDENTIALS_PREFIX)
    }

    /// Stores the grant of a restore job, as encoded by the `recovery` crate.
    pub fn put_grant(&self, job: u64, json: &[u8]) -> Result<(), KeystoreError> {
        self.put(&format!("{GRANT_PREFIX}{job}"), json)
    }

    /// Reads the grant of a restore job.
    pub fn grant(&self, job: u64) -> Result<Option<SecretText>, KeystoreError> {
        self.text(&format!("{GRANT_PREFIX}{job}"))
    }

    /// Deletes the grant of a restore job.
    pub fn remove_grant(&self, job: u64) -> Result<(), KeystoreError> {
        Ok(mirror::remove(&self.files, &self.dir.join(format!("{GRANT_PREFIX}{job}")))?)
    }

    /// Lists the restore jobs whose grants are stored.
    pub fn granted_jobs(&self) -> Result<Vec<u64>, KeystoreError> {
        self.ids(GRANT_PREFIX)
    }

    /// Deletes the secrets that the cluster has shared with this node, leaving its own key and the certificates.
    pub fn remove_shared_secrets(&self) -> Result<(), KeystoreError> {
        for entry in self.files.list(&self.dir)? {
            if !OWN_FILES.iter().any(|own| entry.name == *own) {
                mirror::remove(&self.files, &entry.path)?;
            }
        }
        Ok(())
    }

    /// Stores the private key of a repository that holds tiered blocks
    /// (docs/protocols/storage-data.md#block-locations).
    pub fn put_read_key(&self, repository: RepositoryId, key: &Secret<32>) -> Result<(), KeystoreError> {
        self.put_secret(&format!("{READ_KEY_PREFIX}{repository}"), key.expose())
    }

    /// Reads the private key of a repository.
    pub fn read_key(&self, repository: RepositoryId) -> Result<Option<Secret<32>>, KeystoreError> {
        self.secret(&format!("{READ_KEY_PREFIX}{repository}"))
    }

    /// Deletes the private key of a repository.
    pub fn remove_read_key(&self, repository: RepositoryId) -> Result<(), KeystoreError> {
        Ok(mirror::remove(&self.files, &self.dir.join(format!("{READ_KEY_PREFIX}{repository}")))?)
    }

    /// Lists the repositories whose private keys are stored.
    pub fn readable_repositories(&self) -> Result<Vec<RepositoryId>, KeystoreError> {
        self.ids(READ_KEY_PREFIX)
    }

    /// The name of the file with the CA's private key.
    pub const AUTHORITY_KEY: &str = AUTHORITY_KEY;

    /// Returns the name of the file with one version of a site's credentials, or with another secret that has such an ID.
    pub fn credentials_file(id: u64) -> String {
        format!("{CREDENTIALS_PREFIX}{id}")
    }

    /// Returns a number that changes whenever this process changes a keystore. Blocks.
    pub fn generation() -> u64 {
        mirror::changes()
    }

    /// Returns the text of each file that another machine needs to take this node's place, by name. That leaves out the node's own
    /// key, and what only a running restore or recovery has been granted.
    pub fn shared_files(&self) -> Result<Vec<(String, SecretText)>, KeystoreError> {
        let mut found = Vec::new();
        for entry in self.files.list(&self.dir)? {
            if let Some(name) = entry.name.to_str().filter(|name| is_shared(name))
                && let Some(text) = self.text(name)?
            {
                found.push((name.to_owned(), text));
            }
        }
        Ok(found)
    }

    /// Stores one of [`Self::shared_files`]. Ignores any other name.
    pub fn put_shared_file(&self, name: &str, text: &str) -> Result<(), KeystoreError> {
        if is_shared(name) { self.put(name, text.as_bytes()) } else { Ok(()) }
    }

    fn ids<T: std::str::FromStr>(&self, prefix: &str) -> Result<Vec<T>, KeystoreError> {
        let entries = self.files.list(&self.dir)?;
        Ok(entries.iter().filter_map(|entry| entry.name.to_str()?.strip_prefix(prefix)?.parse().ok()).collect())
    }

    fn put_secret(&self, name: &str, bytes: &[u8]) -> Result<(), KeystoreError> {
        let text = SecretText::new(format!("{SECRET_HEADER} {}\n", hex::encode(bytes)));
        self.put(name, text.expose().as_bytes())
    }

    fn secret<const LENGTH: usize>(&self, name: &str) -> Result<Option<Secret<LENGTH>>, KeystoreError> {
        let Some(text) = self.text(name)? else { return Ok(None) };
        let malformed = |reason: String| self.malformed(name, &reason);
        let (header, digits) = text.expose().trim_end().split_once(' ').unwrap_or_default();
        if header != SECRET_HEADER {
            return Err(malformed(format!("expected header {SECRET_HEADER:?}")));
        }
        let mut bytes = [0; LENGTH];
        hex::decode_to_slice(digits, &mut bytes)
            .map_err(|_| malformed(format!("expected {LENGTH} hex-encoded bytes")))?;
        Ok(Some(Secret::new(bytes)))
    }

    fn put(&self, name: &str, bytes: &[u8]) -> Result<(), KeystoreError> {
        Ok(mirror::write(&self.files, &self.dir.join(name), bytes)?)
    }

    fn text(&self, name: &str) -> Result<Option<SecretText>, KeystoreError> {
        let path = self.dir.join(name);
        if !self.files.exists(&path)? {
            return Ok(None);
        }
        let mode = self.files.mode(&path)?;
        if mode & 0o077 != 0 {
            return Err(KeystoreError::Exposed { path, mode });
        }
        let malformed = |_| KeystoreError::Malformed { path: path.clone(), reason: "invalid UTF-8".to_owned() };
        String::from_utf8(self.files.read(&path)?).map(|text| Some(SecretText::new(text))).map_err(malformed)
    }
}

fn is_key_of(key: &SecretText, root: &AuthorityCertificate) -> Result<bool, PkiError> {
    Ok(NodeKey::from_pem(key)?.fingerprint() == KeyFingerprint::of_certificate(root.der())?)
}

fn repository_file(repository: RepositoryId) -> String {
    format!("{REPOSITORY_PREFIX}{repository}{REPOSITORY_SUFFIX}")
}

fn is_shared(name: &str) -> bool {
    [AUTHORITY_CERTIFICATE, AUTHORITY_KEY, NEXT_AUTHORITY_KEY, ROOTS, GEAR_SEED].contains(&name)
        || name.strip_prefix(CREDENTIALS_PREFIX).is_some_and(|id| id.parse::<u64>().is_ok())
        || name.strip_prefix(SERVER_PREFIX).is_some_and(|id| id.parse::<ClusterId>().is_ok())
        || repository_of_file(name).is_some()
}

fn repository_of_file(name: &str) -> Option<RepositoryId> {
    name.strip_prefix(REPOSITORY_PREFIX)?.strip_suffix(REPOSITORY_SUFFIX)?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use types::Timestamp;

    const NOW: Timestamp = Timestamp { seconds: 1_800_000_000, nanoseconds: 0 };

    fn keystore(dir: &tempfile::TempDir) -> Keystore {
        Keystore::open(Files::real(), dir.path().join("keystore")).unwrap()
    }

    #[test]
    fn secrets_round_trip_with_private_modes() {
        let dir = tempfile::tempdir().unwrap();
        let keystore = keystore(&dir);
        let cluster = ClusterId(uuid::Uuid::from_u128(1));
        let repository = RepositoryId(uuid::Uuid::from_u128(2));
        let authority = Authority::create(cluster, NOW).unwrap();
        let key = NodeKey::generate().unwrap();
        let certificate = authority.sign_node(&key.signing_request().unwrap(), NodeId(1), [1; 16], NOW).unwrap();
        let node = Credentials::new(&certificate, authority.certificate(), &key).unwrap();
        let keys = RepositoryKeys::new([3; 96]);

        keystore.put_roots(&Roots::new(authority.certificate())).unwrap();
        assert!(keystore.authority(cluster).unwrap().is_none(), "the CA key is not stored yet");
        keystore.put_authority_key(&authority.key_pem()).unwrap();
        keystore.put_node(&node).unwrap();
        keystore.put_gear_seed(&Secret::new([7; 8])).unwrap();
        keystore.put_repository(repository, &keys).unwrap();

        assert_eq!(keystore.authority(cluster).unwrap().unwrap().0.certificate(), authority.certificate());
        assert_eq!(keystore.node().unwrap().unwrap().fingerprint().unwrap(), key.fingerprint());
        assert_eq!(keystore.gear_seed().unwrap(), Some(Secret::new([7; 8])));
        assert_eq!(keystore.repository(repository).unwrap(), Some(keys));
        assert_eq!(keystore.repositories().unwrap(), [repository]);
        let names = Files::real().list(&keystore.dir).unwrap();
        assert_eq!(names.len(), 2 * 6, "{names:?}");
        for entry in names {
            assert_eq!(Files::real().mode(&entry.path).unwrap(), 0o600, "{entry:?}");
        }
        assert_eq!(Files::real().mode(&keystore.dir).unwrap(), 0o700);
    }

    #[test]
    fn rotation_leaves_no_retired_key() {
        let cluster = ClusterId(uuid::Uuid::from_u128(1));
        let old = Authority::create(cluster, NOW).unwrap();
        let (new, next) = old.successor(1, NOW).unwrap();
        let before = Roots::new(old.certificate());
        let after = before.clone().switched_to(next);
        for has_next_key in [true, false] {
            let dir = tempfile::tempdir().unwrap();
            let keystore = keystore(&dir);
            keystore.put_roots(&before).unwrap();
            keystore.put_authority_key(&old.key_pem()).unwrap();
            if has_next_key {
                keystore.put_next_authority_key(&before, &new.key_pem()).unwrap();
            }
            keystore.put_roots(&after).unwrap();
            keystore.put_authority_key(&old.key_pem()).unwrap_err();
            keystore.put_next_authority_key(&before, &old.key_pem()).unwrap();
            let key = keystore.authority(cluster).unwrap().map(|(authority, _)| authority.key_pem());
            assert_eq!(key, has_next_key.then(|| new.key_pem()));
            assert!(keystore.next_authority_key().unwrap().is_none());
        }
    }

    #[test]
    fn rejects_group_readable_file() {
        let dir = tempfile::tempdir().unwrap();
        let keystore = keystore(&dir);
        keystore.put_gear_seed(&Secret::new([7; 8])).unwrap();
        Files::real().set_mode(&keystore.dir.join(GEAR_SEED), 0o640).unwrap();
        assert!(matches!(keystore.gear_seed(), Err(KeystoreError::Exposed { mode: 0o640, .. })));
    }

    #[test]
    fn parse_error_names_file_but_not_content() {
        let dir = tempfile::tempdir().unwrap();
        let keystore = keystore(&dir);
        for damaged in ["holdfast-secret-1 abcdef\n", "holdfast-secret-9 0102030405060708\n", ""] {
            keystore.put(GEAR_SEED, damaged.as_bytes()).unwrap();
            let error = keystore.gear_seed().unwrap_err();
            assert_eq!(error.kind(), ErrorKind::Corrupt);
            let text = error.to_string();
            assert!(text.contains("gear.seed") && !text.contains("abcdef"), "{text}");
        }
    }
}
