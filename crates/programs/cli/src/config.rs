//! The CLI configuration file and its contexts.
//!
//! A context holds the addresses of a cluster. Its certificates and private key (mode 0600) are stored in a directory
//! named after it, next to the configuration file. Unknown keys are rejected, so that typos do not go unnoticed.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use auth::{DEFAULT_SOCKET, LocalNode, LocalNodes};
use clap::Args;
use runtime::Files;
use runtime::net::is_listening;
use serde::{Deserialize, Serialize};
use wire::{Authority, ClientTls, Endpoint, Identity, v1};
use zeroize::Zeroizing;

use crate::ui::text;
use crate::{CliError, Result};

const AUTHORITY_FILE: &str = "authority.pem";
const CERTIFICATE_FILE: &str = "admin.pem";
const KEY_FILE: &str = "admin.key";
/// The names in the context of a user that `user create` made.
const USER_CERTIFICATE_FILE: &str = "user.pem";
const USER_KEY_FILE: &str = "user.key";
/// Temporary file used to test that a directory is writable.
const PROBE_FILE: &str = ".probe";
/// Exceeds the combined size of the key and certificates.
const PROBE_LENGTH: usize = 16 << 10;
const PUBLIC_MODE: u32 = 0o644;
const SECRET_MODE: u32 = 0o600;

/// Global options that select a cluster.
#[derive(Clone, Debug, Default, Args)]
#[command(next_help_heading = "Global options")]
pub struct ClusterOptions {
    /// Connect to the admin socket of a local node
    #[arg(long, global = true, value_name = "PATH", env = "HOLDFAST_SOCKET", conflicts_with = "context")]
    pub socket: Option<PathBuf>,
    /// Use this context instead of the current one
    #[arg(long, global = true, value_name = "NAME", env = "HOLDFAST_CONTEXT")]
    pub context: Option<String>,
    /// Use this configuration file [default: ~/.config/holdfast/config.toml]
    #[arg(long, global = true, value_name = "FILE", env = "HOLDFAST_CONFIG")]
    pub config: Option<PathBuf>,
}

/// The configuration file.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Configuration {
    /// The context used when `--context` is not given.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub current: Option<String>,
    /// Contexts by name.
    #[serde(default)]
    pub contexts: BTreeMap<String, Context>,
}

/// The identity and addresses of a cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Context {
    /// Cluster ID.
    pub cluster: String,
    /// Node addresses as `host:port`, tried in order.
    pub endpoints: Vec<String>,
    /// The user's name; absent in the context of `cluster init`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub user: Option<String>,
    /// The export that `mount` and `fs` use unless `--export` is given.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub export: Option<String>,
    /// The admin socket through which `cluster init` created the context. It serves requests that only a local admin may make.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub socket: Option<PathBuf>,
}

impl Context {
    /// Returns the paths of the certificate and the private key within the context's directory.
    fn credential_files(&self, dir: &Path) -> [PathBuf; 2] {
        let names =
            if self.user.is_some() { [USER_CERTIFICATE_FILE, USER_KEY_FILE] } else { [CERTIFICATE_FILE, KEY_FILE] };
        names.map(|name| dir.join(name))
    }
}

/// The admin credentials issued by `cluster init`.
pub struct AdminIdentity {
    pub cluster: String,
    pub endpoints: Vec<String>,
    pub authority_pem: String,
    pub certificate_pem: String,
    pub key_pem: Zeroizing<String>,
}

impl ClusterOptions {
    /// Returns the endpoints to connect to: `--socket`, else the selected context, else a node on this machine.
    pub fn endpoints(&self) -> Result<Vec<Endpoint>> {
        if let Some(socket) = &self.socket {
            return Ok(vec![Endpoint::Unix(socket.clone())]);
        }
        let file = self.file()?;
        let configuration = Configuration::read(&file)?;
        if self.context.is_none() {
            configuration.check_current_is_unambiguous()?;
        }
        if let Some(name) = self.context.as_ref().or(configuration.current.as_ref()) {
            return configuration.endpoints(&file, name);
        }
        let is_same_cluster =
            |one: &LocalNode, other: &LocalNode| other.cluster.is_none() || one.cluster == other.cluster;
        let socket = local_socket(is_same_cluster)?.ok_or(CliError::NoCluster { file })?;
        Ok(vec![Endpoint::Unix(socket)])
    }

    /// Selects the node on this machine instead of the current context: `--socket`, else the only one.
    pub fn select_local_node(&mut self) -> Result<()> {
        if self.socket.is_none() {
            let found = if self.context.is_some() { None } else { local_socket(|_, _| false)? };
            let message = "this command runs on a node, without --context: start holdfastd, or pass its --socket";
            self.socket = Some(found.ok_or_else(|| CliError::usage(message))?);
        }
        Ok(())
    }

    /// Checks that a new context can be saved: the name is unused, and its directories are writable and have free
    /// space.
    pub fn prepare(&self, name: &str) -> Result<()> {
        self.check_new(name)?;
        let file = self.file()?;
        let dir = dir(&file, name);
        let files = Files::real();
        files.create_dirs(&dir)?;
        let probed = [Some(&*dir), file.parent()].into_iter().flatten().try_for_each(|dir| probe(&files, dir));
        // `add` creates the directory again.
        let _ = std::fs::remove_dir(&dir);
        probed
    }

    fn check_new(&self, name: &str) -> Result<()> {
        let is_dir_name = !name.is_empty() && !name.starts_with('.') && !name.contains('/');
        if !is_dir_name {
            return Err(CliError::usage(format!("invalid context name {name:?}")));
        }
        if Configuration::read(&self.file()?)?.contexts.contains_key(name) {
            let advice = "choose another name with --name";
            return Err(CliError::Exists { what: "context", name: name.to_owned(), advice });
        }
        Ok(())
    }

    /// Saves credentials as a new context and makes it current. The credential files are written first, so that the
    /// configuration never refers to missing files.
    pub fn add(&self, name: &str, identity: AdminIdentity) -> Result<PathBuf> {
        let file = self.file()?;
        let mut configuration = Configuration::read(&file)?;
        let files = Files::real();
        let dir = dir(&file, name);
        files.create_dirs(&dir)?;
        files.write_atomic(&dir.join(AUTHORITY_FILE), identity.authority_pem.as_bytes(), PUBLIC_MODE)?;
        files.write_atomic(&dir.join(CERTIFICATE_FILE), identity.certificate_pem.as_bytes(), PUBLIC_MODE)?;
        files.write_atomic(&dir.join(KEY_FILE), identity.key_pem.as_bytes(), SECRET_MODE)?;
        let socket = self.socket.as_ref().and_then(|socket| std::path::absolute(socket).ok());
        let socket = socket.filter(|socket| socket.to_str().is_some());
        let context =
            Context { cluster: identity.cluster, endpoints: identity.endpoints, user: None, export: None, socket };
        configuration.contexts.insert(name.to_owned(), context);
        configuration.current = Some(name.to_owned());
        configuration.write(&file)?;
        Ok(file)
    }

    /// Returns the selected context with its name, or `None` if commands use an admin socket.
    pub fn selected(&self) -> Result<Option<(String, Context)>> {
        if self.socket.is_some() {
            return Ok(None);
        }
        let mut configuration = Configuration::read(&self.file()?)?;
        let name = self.context.clone().or(configuration.current);
        Ok(name.and_then(|name| configuration.contexts.remove_entry(&name)))
    }

    /// Returns the cluster ID in the selected context. A recovered cluster reports another, but answers to this one.
    pub fn selected_cluster(&self) -> Result<String> {
        Ok(self.selected()?.map(|(_, context)| context.cluster).unwrap_or_default())
    }

    /// Returns the private key of a context, if the context exists.
    pub fn private_key(&self, name: &str) -> Result<Option<Zeroizing<String>>> {
        let file = self.file()?;
        let Some(context) = Configuration::read(&file)?.contexts.remove(name) else { return Ok(None) };
        let [_, key] = context.credential_files(&dir(&file, name));
        read_text(&key).map(Some)
    }

    /// Returns the certificate chain and the private key of a context.
    pub fn credentials(&self, name: &str) -> Result<(String, Zeroizing<String>)> {
        let [certificate, key] = self.credential_files(name)?;
        Ok((read_text(&certificate)?.to_string(), read_text(&key)?))
    }

    /// Replaces the certificate chain of a context with another for the same key.
    pub fn save_certificate(&self, name: &str, pem: &str) -> Result<()> {
        let [certificate, _] = self.credential_files(name)?;
        Ok(Files::real().write_atomic(&certificate, pem.as_bytes(), PUBLIC_MODE)?)
    }

    /// Returns whether this process may replace the credentials of a context.
    pub fn is_writable(&self, name: &str) -> bool {
        self.file().is_ok_and(|file| rustix::fs::access(dir(&file, name), rustix::fs::Access::WRITE_OK).is_ok())
    }

    /// Replaces the roots that a context trusts, if they differ.
    pub fn save_authority(&self, name: &str, pem: &str) -> Result<()> {
        let path = dir(&self.file()?, name).join(AUTHORITY_FILE);
        if *read_text(&path)? != pem {
            Files::real().write_atomic(&path, pem.as_bytes(), PUBLIC_MODE)?;
        }
        Ok(())
    }

    fn credential_files(&self, name: &str) -> Result<[PathBuf; 2], CliError> {
        let file = self.file()?;
        Ok(Configuration::read(&file)?.get(name)?.credential_files(&dir(&file, name)))
    }

    /// Like [`Self::prepare`], but an earlier context of the same user may be replaced.
    pub fn prepare_for_user(&self, user: &str) -> Result<()> {
        match Configuration::read(&self.file()?)?.contexts.get(user) {
            None => self.prepare(user),
            Some(context) if context.user.as_deref() == Some(user) => Ok(()),
            Some(_) => Err(context_in_use(user)),
        }
    }

    /// Saves a user's key and certificate in a new or existing context, and returns the configuration file.
    pub fn save_user(
        &self,
        name: &str,
        issued: &v1::UserCertificate,
        key_pem: &str,
        export: Option<String>,
        make_current: bool,
    ) -> Result<PathBuf> {
        let file = self.file()?;
        let mut configuration = Configuration::read(&file)?;
        let user = issued.user.clone().unwrap_or_default();
        let cluster = issued.cluster.clone();
        let endpoints = issued.addresses.clone();
        let new = Context { cluster, endpoints, user: Some(user.name), export: None, socket: None };
        let context = configuration.contexts.entry(name.to_owned()).or_insert(new);
        if issued.former_clusters.contains(&context.cluster) {
            context.cluster.clone_from(&issued.cluster);
        }
        if context.cluster != issued.cluster {
            return Err(context_in_use(name));
        }
        let kept = context.export.take().filter(|export| user.exports.contains(export));
        context.export = export.or(kept).or(user.exports.into_iter().next());
        let files = Files::real();
        let dir = dir(&file, name);
        let [certificate, key] = context.credential_files(&dir);
        files.create_dirs(&dir)?;
        files.write_atomic(&dir.join(AUTHORITY_FILE), issued.authority_pem.as_bytes(), PUBLIC_MODE)?;
        files.write_atomic(&key, key_pem.as_bytes(), SECRET_MODE)?;
        files.write_atomic(&certificate, issued.certificate_pem.as_bytes(), PUBLIC_MODE)?;
        if make_current {
            configuration.current = Some(name.to_owned());
        }
        configuration.write(&file)?;
        Ok(file)
    }

    /// Returns all contexts, sorted by name, each with whether it is current.
    pub fn contexts(&self) -> Result<Vec<(String, Context, bool)>> {
        let Configuration { current, contexts } = Configuration::read(&self.file()?)?;
        let is_current = |name: &String| current.as_ref() == Some(name);
        Ok(contexts.into_iter().map(|(name, context)| (name.clone(), context, is_current(&name))).collect())
    }

    /// Sets the current context.
    pub fn set_current(&self, name: &str) -> Result<()> {
        let file = self.file()?;
        let mut configuration = Configuration::read(&file)?;
        configuration.get(name)?;
        configuration.current = Some(name.to_owned());
        configuration.write(&file)
    }

    /// Removes a context and its credentials. The configuration is updated first, so that it never refers to missing
    /// files.
    pub fn remove(&self, name: &str) -> Result<()> {
        let file = self.file()?;
        let mut configuration = Configuration::read(&file)?;
        configuration.get(name)?;
        configuration.contexts.remove(name);
        configuration.current = configuration.current.filter(|current| current != name);
        configuration.write(&file)?;
        let files = Files::real();
        let dir = dir(&file, name);
        for file_name in [KEY_FILE, CERTIFICATE_FILE, USER_KEY_FILE, USER_CERTIFICATE_FILE, AUTHORITY_FILE] {
            files.remove_if_exists(&dir.join(file_name))?;
        }
        // Fails, as intended, if the user has other files in the directory.
        let _ = std::fs::remove_dir(&dir);
        Ok(())
    }

    /// Stores the cluster's current node addresses in the context, so that it keeps working if the first node is lost.
    pub fn update_endpoints(&self, cluster: &str, addresses: &[String]) -> Result<()> {
        if self.socket.is_some() || addresses.is_empty() {
            return Ok(());
        }
        let file = self.file()?;
        let mut configuration = Configuration::read(&file)?;
        let Some(name) = self.context.clone().or_else(|| configuration.current.clone()) else { return Ok(()) };
        let is_outdated = |context: &&mut Context| context.cluster == cluster && context.endpoints != addresses;
        let Some(context) = configuration.contexts.get_mut(&name).filter(is_outdated) else { return Ok(()) };
        context.endpoints = addresses.to_vec();
        configuration.write(&file)
    }

    /// Adds new nodes to the context and drops former ones, keeping its order. A context that lists none of the nodes'
    /// own addresses, such as one with a tunnel's, stays as it is.
    pub fn follow_nodes(&self, addresses: &[String]) -> Result<()> {
        let Some((_, context)) = self.selected()? else { return Ok(()) };
        let mut endpoints = context.endpoints.clone();
        endpoints.retain(|endpoint| addresses.contains(endpoint));
        if endpoints.is_empty() {
            return Ok(());
        }
        endpoints.extend(addresses.iter().filter(|address| !context.endpoints.contains(address)).cloned());
        self.update_endpoints(&context.cluster, &endpoints)
    }

    fn file(&self) -> Result<PathBuf> {
        if let Some(file) = &self.config {
            return Ok(file.clone());
        }
        let dir = user_directory("XDG_CONFIG_HOME", ".config");
        Ok(dir.ok_or_else(|| CliError::usage("$HOME is not set: specify --config"))?.join("holdfast/config.toml"))
    }
}

impl Configuration {
    /// Reads the file, treating a missing file as empty.
    fn read(file: &Path) -> Result<Self> {
        match Files::real().read(file) {
            Err(error) if error.is_not_found() => Ok(Self::default()),
            bytes => Self::decode(file, bytes?),
        }
    }

    /// Parses the contents of the file.
    pub fn decode(file: &Path, bytes: Vec<u8>) -> Result<Self> {
        let invalid = |reason| CliError::Configuration { file: file.to_owned(), reason };
        let text = String::from_utf8(bytes).map_err(|error| invalid(error.to_string()))?;
        toml::from_str(&text).map_err(|error| invalid(error.to_string()))
    }

    /// Serializes the configuration.
    pub fn encode(&self, file: &Path) -> Result<String> {
        toml::to_string(self)
            .map_err(|error| CliError::Configuration { file: file.to_owned(), reason: error.to_string() })
    }

    fn write(&self, file: &Path) -> Result<()> {
        let text = self.encode(file)?;
        if let Some(dir) = file.parent() {
            Files::real().create_dirs(dir)?;
        }
        Ok(Files::real().write_atomic(file, text.as_bytes(), SECRET_MODE)?)
    }

    fn get(&self, name: &str) -> Result<&Context> {
        self.contexts.get(name).ok_or_else(|| CliError::NotFound { what: "context", name: name.to_owned() })
    }

    fn endpoints(&self, file: &Path, name: &str) -> Result<Vec<Endpoint>> {
        let context = self.get(name)?;
        let dir = dir(file, name);
        let [certificate, key] = context.credential_files(&dir);
        let chain = read_text(&certificate)?.to_string();
        // A node would reject it after the handshake, which looks like a broken connection and is retried.
        if let Ok(expired) = auth::expiry(&chain)
            && expired.seconds < runtime::Clock::real().wall().seconds
        {
            return Err(CliError::CertificateExpired { context: name.to_owned(), expired: text::exact_time(expired) });
        }
        let identity = Identity::new(chain, read_text(&key)?);
        let tls = ClientTls {
            server_name: format!("{}.holdfast", context.cluster),
            authority: Authority(read_text(&dir.join(AUTHORITY_FILE))?.to_string()),
            identity: Some(identity),
        };
        let endpoint = |address: &String| Endpoint::Tcp { address: address.clone(), tls: tls.clone() };
        Ok(context.endpoints.iter().map(endpoint).collect())
    }

    /// Fails if the user has started a node of another cluster than the current context's, since either may be meant.
    fn check_current_is_unambiguous(&self) -> Result<()> {
        let Some((name, context)) = self.current.as_ref().and_then(|name| self.contexts.get_key_value(name)) else {
            return Ok(());
        };
        let is_other = |node: &LocalNode| node.cluster.is_some_and(|cluster| cluster.to_string() != context.cluster);
        let Some(node) = running_nodes().into_iter().find(is_other) else { return Ok(()) };
        Err(CliError::usage(format!(
            "the current context is for another cluster than the node that you run on this machine: select one with \
             --context {name} or --socket {}",
            node.socket.display()
        )))
    }
}

/// Returns the XDG base directory that `variable` names, or else `default` in the user's home.
pub fn user_directory(variable: &str, default: &str) -> Option<PathBuf> {
    let read = |name: &str| std::env::var_os(name).filter(|value| !value.is_empty()).map(PathBuf::from);
    read(variable).or_else(|| Some(read("HOME")?.join(default)))
}

/// Returns whether commands without a context reach a node on this machine.
pub fn has_local_node() -> bool {
    is_listening(Path::new(DEFAULT_SOCKET)) || !running_nodes().is_empty()
}

/// Returns the nodes that this user runs, members first.
fn running_nodes() -> Vec<LocalNode> {
    let mut running = LocalNodes::of_user(Files::real()).list();
    running.retain(|node| is_listening(&node.socket));
    running.sort_by_key(|node| (node.cluster.is_none(), node.instance));
    running
}

/// Returns the admin socket of a node on this machine: one that this user runs, or the packaged service.
///
/// # Errors
/// There are both, or the user runs several nodes and the first cannot stand for another according to `stands_for`.
fn local_socket(stands_for: impl Fn(&LocalNode, &LocalNode) -> bool) -> Result<Option<PathBuf>> {
    let default = Path::new(DEFAULT_SOCKET);
    let running = running_nodes();
    // A socket that refuses connections explains more than having none.
    let Some((first, others)) = running.split_first() else { return Ok(default.exists().then(|| default.to_owned())) };
    let mut sockets: Vec<&Path> = running.iter().map(|node| node.socket.as_path()).collect();
    if !sockets.contains(&default) && is_listening(default) {
        sockets.push(default);
    } else if others.iter().all(|other| stands_for(first, other)) {
        return Ok(Some(first.socket.clone()));
    }
    let sockets = Vec::from_iter(sockets.iter().map(|socket| socket.display().to_string())).join(" or ");
    Err(CliError::usage(format!("several nodes run on this machine: select one with --socket {sockets}")))
}

fn context_in_use(name: &str) -> CliError {
    let advice = "save the certificate elsewhere with --output, after `holdfast user renew` if the user exists";
    CliError::Exists { what: "context", name: name.to_owned(), advice }
}

/// Returns the directory that holds the credentials of a context.
fn dir(file: &Path, name: &str) -> PathBuf {
    file.parent().unwrap_or(Path::new(".")).join(name)
}

/// Writes and removes a file at least as large as the credentials.
fn probe(files: &Files, dir: &Path) -> Result<()> {
    let path = dir.join(PROBE_FILE);
    files.write_atomic(&path, &[0; PROBE_LENGTH], SECRET_MODE)?;
    Ok(files.remove(&path)?)
}

fn read_text(file: &Path) -> Result<Zeroizing<String>> {
    let bytes = Files::real().read(file)?;
    let text = String::from_utf8(bytes)
        .map_err(|_| CliError::Configuration { file: file.to_owned(), reason: "not a PEM file".to_owned() })?;
    Ok(Zeroizing::new(text))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    fn options(dir: &Path) -> ClusterOptions {
        ClusterOptions { config: Some(dir.join("config.toml")), ..ClusterOptions::default() }
    }

    fn identity() -> AdminIdentity {
        AdminIdentity {
            cluster: "c".into(),
            endpoints: vec!["n1:7400".into(), "n2:7400".into()],
            authority_pem: "authority".into(),
            certificate_pem: "certificate".into(),
            key_pem: Zeroizing::new("key".into()),
        }
    }

    #[test]
    fn added_context_becomes_current() {
        let dir = tempfile::tempdir().unwrap();
        let options = options(dir.path());
        assert!(matches!(options.endpoints(), Err(CliError::NoCluster { .. })));
        options.check_new("home").unwrap();
        options.add("home", identity()).unwrap();
        let names: Vec<_> = options.endpoints().unwrap().iter().map(Endpoint::name).collect();
        assert_eq!(names, ["n1:7400", "n2:7400"]);
        let key = dir.path().join("home/admin.key");
        assert_eq!(key.metadata().unwrap().permissions().mode() & 0o777, 0o600);
        assert!(matches!(options.check_new("home"), Err(CliError::Exists { .. })));
    }

    #[test]
    fn prepare_detects_an_unwritable_directory() {
        let dir = tempfile::tempdir().unwrap();
        let options = options(dir.path());
        Files::real().write_atomic(&dir.path().join("home"), b"in the way", 0o600).unwrap();
        let error = options.prepare("home").unwrap_err();
        assert!(error.to_string().contains("home"), "{error}");
        options.prepare("work").unwrap();
        assert!(!dir.path().join("work").exists() && !dir.path().join(PROBE_FILE).exists());
    }

    #[test]
    fn remove_deletes_the_key_and_clears_current() {
        let dir = tempfile::tempdir().unwrap();
        let options = options(dir.path());
        options.add("home", identity()).unwrap();
        options.add("work", identity()).unwrap();
        assert!(matches!(options.set_current("nowhere"), Err(CliError::NotFound { .. })));
        options.set_current("home").unwrap();
        let contexts: Vec<_> =
            options.contexts().unwrap().into_iter().map(|(name, _, is_current)| (name, is_current)).collect();
        assert_eq!(contexts, [("home".to_owned(), true), ("work".to_owned(), false)]);

        options.remove("home").unwrap();
        assert!(!dir.path().join("home").exists());
        assert!(matches!(options.endpoints(), Err(CliError::NoCluster { .. })));
        options.check_new("home").unwrap();
        assert!(matches!(options.remove("home"), Err(CliError::NotFound { .. })));
        assert_eq!(options.contexts().unwrap().len(), 1);
    }

    #[test]
    fn update_endpoints_ignores_other_clusters() {
        let dir = tempfile::tempdir().unwrap();
        let options = options(dir.path());
        options.add("home", identity()).unwrap();
        options.update_endpoints("another", &["x:1".into()]).unwrap();
        options.update_endpoints("c", &["n2:7400".into(), "n3:7400".into()]).unwrap();
        let names: Vec<_> = options.endpoints().unwrap().iter().map(Endpoint::name).collect();
        assert_eq!(names, ["n2:7400", "n3:7400"]);
    }

    #[test]
    fn context_name_cannot_escape_its_directory() {
        let dir = tempfile::tempdir().unwrap();
        for name in ["", "..", "a/b", ".hidden"] {
            assert!(matches!(options(dir.path()).check_new(name), Err(CliError::Usage { .. })), "{name:?}");
        }
    }

    #[test]
    fn errors_name_unknown_keys_and_contexts() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("config.toml");
        Files::real().write_atomic(&file, b"curent = \"home\"\n", 0o600).unwrap();
        let error = options(dir.path()).endpoints().unwrap_err();
        assert!(error.to_string().contains("curent"), "{error}");
        Files::real().write_atomic(&file, b"current = \"work\"\n", 0o600).unwrap();
        assert!(matches!(options(dir.path()).endpoints(), Err(CliError::NotFound { name, .. }) if name == "work"));
    }

    #[test]
    fn socket_needs_no_configuration() {
        let options = ClusterOptions { socket: Some("/n1.sock".into()), ..ClusterOptions::default() };
        assert!(matches!(&options.endpoints().unwrap()[..], [Endpoint::Unix(path)] if path == Path::new("/n1.sock")));
    }
}
