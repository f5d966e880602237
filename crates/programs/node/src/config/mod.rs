//! The node's configuration: a TOML file and command-line options, validated in full before any port is opened.
//!
//! Unknown keys are rejected, so that a typo cannot silently leave a default in place. Relative paths are resolved
//! against the file's directory. `cluster-config/holdfastd.toml` documents every key.

mod instance;
mod limits;
pub(crate) mod memory;
mod overrides;
pub(crate) mod pace;
mod validate;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use audit::SyslogTarget;
use runtime::Files;
use runtime::telemetry::{LogFormat, TelemetryOptions};
use serde::Deserialize;
use thiserror::Error;
use types::{Labels, Network, Node, Rank};

pub use instance::Instance;
pub use limits::LimitsConfig;
pub use overrides::Overrides;
pub use validate::is_address;

use crate::confinement::Confinement;

/// The configuration of a node.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Config {
    /// The name shown for this node; by default the host name. If another node has it, the node ID is appended.
    #[serde(default = "host_name")]
    pub name: String,
    /// The directory for the identity, keys, Raft log and state store; ideally on its own fast disk.
    pub data_dir: PathBuf,
    /// The block directories, one per disk. Their order must not change after the node has joined.
    pub volumes: Vec<PathBuf>,
    /// The listener for peers and clients.
    pub network: NetworkConfig,
    /// The local admin socket.
    pub admin: AdminConfig,
    /// The labels with which the node creates or joins a cluster.
    #[serde(default)]
    pub labels: LabelsConfig,
    /// The NFS server; off if absent.
    pub nfs: Option<NfsConfig>,
    /// The listener for share links; off if absent.
    pub share: Option<link::Config>,
    /// The web console.
    #[serde(default)]
    pub console: console::Config,
    /// The Prometheus endpoint.
    #[serde(default)]
    pub metrics: MetricsConfig,
    /// Block storage.
    #[serde(default)]
    pub blocks: BlocksConfig,
    /// Metadata storage.
    #[serde(default)]
    pub metadata: MetadataConfig,
    /// Client sessions.
    #[serde(default)]
    pub sessions: SessionsConfig,
    /// Logging.
    #[serde(default)]
    pub log: LogConfig,
    /// Backups.
    #[serde(default)]
    pub backup: BackupConfig,
    /// Tiering.
    #[serde(default)]
    pub tiering: TieringConfig,
    /// Alerts.
    #[serde(default)]
    pub alerts: AlertsConfig,
    /// Limits on users and addresses.
    #[serde(default)]
    pub limits: LimitsConfig,
    /// The audit log.
    #[serde(default)]
    pub audit: AuditConfig,
    /// What remote admins may make this node access.
    #[serde(default)]
    pub confinement: Confinement,
}

/// Audit log settings. They are not part of the API, so that no certificate can change them.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct AuditConfig {
    /// Days after which file events, and the records of all but admins, expire. The largest value of any node applies.
    pub keep_days: u32,
    /// Where this node sends every record.
    pub syslog: Option<SyslogTarget>,
    /// Whether it also sends the file audit there.
    pub syslog_files: bool,
}

impl Default for AuditConfig {
    fn default() -> Self {
        // A yearly review, and the oldest of twelve monthly backups, are covered with a month to spare.
        Self { keep_days: 400, syslog: None, syslog_files: false }
    }
}

/// The listener for peers and clients. Always uses mutual TLS.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct NetworkConfig {
    /// The address to bind.
    pub listen: SocketAddr,
    /// The `host:port` at which peers and clients reach this node; by default `listen`, with the host name in place of a
    /// wildcard address. `:port` stands for the address that this machine has in its network when the node starts.
    #[serde(default)]
    pub advertise: String,
    /// The `host:port` of other nodes, by name. Needed only after all addresses have changed at once.
    #[serde(default)]
    pub peers: BTreeMap<String, String>,
    /// The lifetime of the node's certificate in seconds. It is renewed halfway.
    #[serde(default = "certificate_seconds")]
    pub certificate_seconds: u32,
}

/// The local admin socket.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct AdminConfig {
    /// The socket's path. It is created with mode 0600.
    pub socket: PathBuf,
}

/// The node's initial [`Labels`]. Once it is a member, only `holdfast node update` changes them.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct LabelsConfig {
    /// Who operates the node.
    pub organization: String,
    /// Its failure domain.
    pub location: String,
    /// Its rank.
    pub rank: Rank,
    /// The class of its building.
    pub building: Rank,
    /// The class of its power supply.
    pub power: Rank,
}

/// The NFS server. It serves only the exports that enable NFS.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct NfsConfig {
    /// The TCP address to bind, for both NFS and MOUNT.
    pub listen: SocketAddr,
    /// Whether the ports stay closed until an export admits NFS clients. The node then also starts if another server has them.
    #[serde(default)]
    pub on_demand: bool,
    /// Whether a caller's supplementary groups come from this host's NSS instead of the call.
    #[serde(default)]
    pub manage_gids: bool,
    /// Whether to serve port 111, or register with the host's `rpcbind`; see [`Self::has_portmapper`].
    pub portmapper: Option<bool>,
}

impl NfsConfig {
    /// An IP address has one portmapper, so by default only the node with the standard port uses it.
    pub fn has_portmapper(&self) -> bool {
        self.portmapper.unwrap_or(self.listen.port() == instance::NFS_PORT)
    }
}

/// The Prometheus endpoint. Like NFS, it admits clients by their address.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct MetricsConfig {
    /// The address to bind.
    pub listen: SocketAddr,
    /// The networks that may connect, besides loopback.
    pub clients: Vec<Network>,
}

/// Logging to standard error.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct LogConfig {
    /// `text` or `json`.
    pub format: String,
    /// A level, or comma-separated `target=level` pairs.
    pub filter: String,
}

/// Block storage settings. All apply per volume unless noted.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct BlocksConfig {
    /// Free space to leave on the disk, in MiB.
    pub reserve_mib: u32,
    /// The capacity in MiB; by default the whole disk except the reserve.
    pub capacity_mib: Option<u32>,
    /// The size of a segment file, in MiB.
    pub segment_mib: u32,
    /// The rate limit of segment compaction, in MiB/s.
    pub compaction_mib_per_second: u32,
    /// The rate limit of replica repair for the whole node, in MiB/s; 0 for none.
    pub repair_mib_per_second: u32,
    /// Every block is verified at least once in this many days.
    pub scrub_days: u32,
    /// The rate limit of scrubbing, in MiB/s; 0 for none.
    pub scrub_mib_per_second: u32,
    /// A range of a file is fully defragmented once it has not been written for this many seconds.
    pub defragment_after_seconds: u32,
}

/// Metadata storage settings.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct MetadataConfig {
    /// Free space on the data directory's disk, in MiB, below which this node rejects changes that add metadata.
    pub reserve_mib: u32,
    /// Applied Raft log entries to retain.
    pub log_entries: u32,
    /// Whether more are retained for a node that lags further, as far as space allows. Otherwise it is sent a Raft snapshot.
    pub keep_log_for_absent_nodes: bool,
    /// The size of the metadata cache, in MiB. By default it follows the memory of the machine or control group.
    pub cache_mib: Option<u32>,
    /// Whether up to two threads stay awake between requests that follow each other closely.
    pub busy_poll: bool,
}

/// Client session settings.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct SessionsConfig {
    /// Seconds of inactivity after which a session expires. The leader's value applies.
    pub lease_seconds: u32,
    /// The blocks that a client may have uploaded through this node without publishing them, in MiB.
    pub unpublished_mib: u32,
}

/// Backup settings.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct BackupConfig {
    /// The size of an upload object, in MiB.
    pub object_mib: u32,
    /// Scheduled backups wait while this many jobs are running in the cluster. The leader's value applies.
    pub max_concurrent_jobs: usize,
    /// The longest time between two checkpoints of a backup, in seconds.
    pub checkpoint_seconds: u32,
    /// The age of its snapshot at which a long backup moves to a fresh one, in seconds.
    pub fresh_snapshot_seconds: u32,
}

/// Tiering settings.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct TieringConfig {
    /// The memory for blocks that were read from a site, in MiB. Read-ahead uses up to a quarter of it for each file.
    pub cache_mib: u32,
}

/// Alert settings.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct AlertsConfig {
    /// Seconds between evaluations. A notification needs two, so it follows within about twice this time.
    /// One that is usually the consequence of another waits for its cause for up to six.
    pub interval_seconds: u32,
}

impl Default for AlertsConfig {
    fn default() -> Self {
        Self { interval_seconds: 5 }
    }
}

impl Default for TieringConfig {
    fn default() -> Self {
        Self { cache_mib: 256 }
    }
}

impl Default for MetricsConfig {
    fn default() -> Self {
        Self { listen: SocketAddr::from(([127, 0, 0, 1], 7401)), clients: Vec::new() }
    }
}

impl Default for LogConfig {
    /// openraft logs each lost connection several times; `consensus` logs the events that matter.
    fn default() -> Self {
        Self { format: "text".to_owned(), filter: "info,openraft=error".to_owned() }
    }
}

impl Default for BlocksConfig {
    /// The reserve protects metadata on a shared disk. 32 MiB/s is a fifth of a hard disk's bandwidth and scrubs 16 TiB
    /// in six days. Repair is more urgent and gets half of a 1 Gbit/s link.
    fn default() -> Self {
        Self {
            reserve_mib: 1024,
            capacity_mib: None,
            segment_mib: 256,
            compaction_mib_per_second: 32,
            repair_mib_per_second: 0,
            scrub_days: 30,
            scrub_mib_per_second: 0,
            defragment_after_seconds: 3600,
        }
    }
}

impl Default for MetadataConfig {
    /// The reserve holds four Raft log segments and leaves space for compactions. 50,000 entries are minutes of full
    /// load, so a restart does not need a Raft snapshot.
    fn default() -> Self {
        Self {
            reserve_mib: 256,
            log_entries: 50_000,
            keep_log_for_absent_nodes: true,
            cache_mib: None,
            busy_poll: true,
        }
    }
}

impl Default for SessionsConfig {
    fn default() -> Self {
        Self { lease_seconds: 3600, unpublished_mib: 65_536 }
    }
}

impl Default for BackupConfig {
    /// 64 MiB amortizes per-request costs and is still cheap to retry.
    fn default() -> Self {
        Self { object_mib: 64, max_concurrent_jobs: 4, checkpoint_seconds: 3600, fresh_snapshot_seconds: 86_400 }
    }
}

impl Config {
    /// Reads and validates a configuration file.
    ///
    /// # Errors
    /// The file is unreadable or invalid. The error names the file and the key.
    pub fn read(files: &Files, path: &Path) -> Result<Self, ConfigError> {
        let config: Self = toml::from_str(&read_text(files, path)?).map_err(|error| syntax_error(path, error))?;
        config.completed(path)
    }

    /// Resolves the paths against the file at `path`, supplies the advertised address, and validates the result.
    fn completed(self, path: &Path) -> Result<Self, ConfigError> {
        let value = |invalid: validate::InvalidValue| invalid.in_file(path);
        // Check before resolving, which would turn an empty path into the file's directory.
        validate::check_paths_not_empty(&self).map_err(value)?;
        let mut config = self.relative_to(path.parent().unwrap_or(Path::new("")));
        if config.network.advertise.is_empty() {
            config.network.advertise = default_advertise(config.network.listen);
        } else if config.network.advertise.starts_with(':') {
            config.network.advertise.insert_str(0, &instance::reachable_host());
        }
        validate::check(&config).map_err(value)?;
        Ok(config)
    }

    /// Checks that the node could run with `volumes` instead of the configured directories, and returns the reason if not.
    pub(crate) fn check_volumes(&self, volumes: Vec<PathBuf>) -> Result<(), String> {
        validate::check(&Self { volumes, ..self.clone() }).map_err(|invalid| invalid.reason)
    }

    /// Returns the configured labels.
    pub fn labels(&self) -> Labels {
        let LabelsConfig { organization, location, rank, building, power } = self.labels.clone();
        Labels { organization, location, rank, building, power }
    }

    /// Returns the logging options.
    pub fn telemetry(&self) -> TelemetryOptions {
        // The format has been validated.
        let format: LogFormat = self.log.format.parse().unwrap_or_default();
        TelemetryOptions { format, filter: self.log.filter.clone() }
    }

    /// Returns the `host:port` at which clients reach the NFS server. A wildcard stands for the advertised host.
    pub fn nfs_address(&self) -> Option<String> {
        let listen = self.nfs.as_ref()?.listen;
        let (host, _) = self.network.advertise.rsplit_once(':')?;
        Some(if listen.ip().is_unspecified() { format!("{host}:{}", listen.port()) } else { listen.to_string() })
    }

    /// Returns the URL at which visitors reach the listener for share links.
    pub fn share_url(&self) -> Option<String> {
        let (host, _) = self.network.advertise.rsplit_once(':')?;
        Some(self.share.as_ref()?.public_url(host))
    }

    fn relative_to(mut self, dir: &Path) -> Self {
        // `join` leaves absolute paths unchanged.
        self.data_dir = dir.join(&self.data_dir);
        self.admin.socket = dir.join(&self.admin.socket);
        self.console.resolve_paths(dir);
        self.confinement.directories.iter_mut().for_each(|directory| *directory = dir.join(&*directory));
        self.share.iter_mut().for_each(|share| share.resolve_paths(dir));
        self.volumes.iter_mut().for_each(|volume| *volume = dir.join(&*volume));
        self
    }
}

impl validate::InvalidValue {
    fn in_file(self, path: &Path) -> ConfigError {
        ConfigError::Value { path: path.to_owned(), key: self.key, reason: self.reason }
    }
}

fn read_text(files: &Files, path: &Path) -> Result<String, ConfigError> {
    let bytes = files.read(path).map_err(ConfigError::Read)?;
    String::from_utf8(bytes).map_err(|_| syntax_error(path, "the file is not UTF-8"))
}

fn syntax_error(path: &Path, reason: impl ToString) -> ConfigError {
    ConfigError::Syntax { path: path.to_owned(), reason: reason.to_string() }
}

/// Resolves a path against the working directory, if there is one.
pub fn absolute(path: &Path) -> PathBuf {
    std::path::absolute(path).unwrap_or_else(|_| path.to_owned())
}

/// Ten years. Peers check a node's key against its record on every request, so expiry adds little, and a long lifetime
/// keeps a node with a wrong clock connected.
const fn certificate_seconds() -> u32 {
    10 * 365 * 86_400
}

/// Returns the host name without its domain, or `node` if that is not a valid node name.
fn host_name() -> String {
    full_host_name().split('.').next().filter(|name| Node::is_valid_name(name)).unwrap_or("node").to_owned()
}

fn full_host_name() -> String {
    rustix::system::uname().nodename().to_string_lossy().into_owned()
}

fn default_advertise(listen: SocketAddr) -> String {
    if listen.ip().is_unspecified() { format!("{}:{}", full_host_name(), listen.port()) } else { listen.to_string() }
}

/// Converts MiB to bytes.
pub const fn mebibytes(count: u32) -> u64 {
    (count as u64) << 20
}

/// An unreadable or invalid configuration file.
#[derive(Debug, Error)]
pub enum ConfigError {
    /// The file cannot be read. The I/O error includes the path.
    #[error("cannot read the configuration: {0}")]
    Read(#[source] runtime::FileError),
    /// The file is not valid TOML, or has an unknown key, a missing key or a value of the wrong type.
    #[error("{}: {reason}", path.display())]
    Syntax {
        /// The file.
        path: PathBuf,
        /// The parser's message, with line and key.
        reason: String,
    },
    /// A value is invalid.
    #[error("{}: {key}: {reason}", path.display())]
    Value {
        /// The file.
        path: PathBuf,
        /// The key.
        key: &'static str,
        /// Why the value is invalid.
        reason: String,
    },
}

#[cfg(test)]
mod tests;
