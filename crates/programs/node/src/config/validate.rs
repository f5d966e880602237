//! Validation of configuration values.

use std::net::SocketAddr;
use std::ops::RangeInclusive;
use std::path::{Component, Path, PathBuf};

use runtime::net::UNIX_PATH_MAX;
use runtime::telemetry::{LogFormat, check_filter};

use super::{BlocksConfig, Config, LimitsConfig};

/// An invalid value.
pub struct InvalidValue {
    pub key: &'static str,
    pub reason: String,
}

const VOLUMES_MAX: usize = 64;
/// Far below the 5 GiB limit of object stores, because a failed upload is repeated in full.
const OBJECT_MIB: RangeInclusive<u32> = 1..=1024;
/// From the length of an election to a week.
const LEASE_SECONDS: RangeInclusive<u32> = 1..=604_800;
/// Three times the interval at which the session of an idle NFSv4 client is renewed.
const NFS_LEASE_SECONDS_MIN: u32 = 90;

/// From a few round trips to the most that the CA grants.
const CERTIFICATE_SECONDS: RangeInclusive<u32> = 4..=super::certificate_seconds();

/// Heartbeats follow an evaluation, and are due every minute.
const ALERT_INTERVAL_SECONDS: RangeInclusive<u32> = 1..=30;

const SEGMENT_MIB: RangeInclusive<u32> = 1..=4096;
const DEFRAGMENT_AFTER_SECONDS: RangeInclusive<u32> = 1..=30 * 86_400;
/// The minimum is the time for which the file audit protects events from a flood.
const AUDIT_KEEP_DAYS: RangeInclusive<u32> = 30..=36_500;
const SCRUB_DAYS: RangeInclusive<u32> = 1..=365;
const MIB_PER_SECOND: RangeInclusive<u32> = 1..=16_384;
/// The minimum is a follower's normal lag under load.
const LOG_ENTRIES: RangeInclusive<u32> = 1000..=100_000_000;
/// The minimum leaves room beside the indexes that every lookup needs.
const CACHE_MIB: RangeInclusive<u32> = 16..=1_048_576;

/// The largest request and the largest response must fit.
const REQUEST_MIB_MIN: u32 = 64;

/// Returns the first invalid value as an error.
pub fn check(config: &Config) -> Result<(), InvalidValue> {
    require(types::Node::is_valid_name(&config.name), "name", || {
        "must be 1 to 63 letters, digits, `.`, `-` or `_`, start with a letter or digit, and not be a number".to_owned()
    })?;
    config.labels().check().map_err(|error| InvalidValue { key: "labels", reason: error.to_string() })?;
    check_volumes(config)?;
    check_blocks(&config.blocks)?;
    check_network(config)?;
    check_nfs(config)?;
    config.share.as_ref().map_or(Ok(()), link::Config::check).map_err(|(key, reason)| InvalidValue { key, reason })?;
    config.console.check().map_err(|(key, reason)| InvalidValue { key, reason: reason.to_owned() })?;
    check_log(config)?;
    check_limits(&config.limits)?;
    check_socket(config)?;
    let has_receiver = config.audit.syslog.is_some();
    require(has_receiver || !config.audit.syslog_files, "audit.syslog_files", || "requires `audit.syslog`".to_owned())?;
    require_in(AUDIT_KEEP_DAYS, "audit.keep_days", config.audit.keep_days)?;
    require_in(LOG_ENTRIES, "metadata.log_entries", config.metadata.log_entries)?;
    config.metadata.cache_mib.map_or(Ok(()), |mib| require_in(CACHE_MIB, "metadata.cache_mib", mib))?;
    require_in(ALERT_INTERVAL_SECONDS, "alerts.interval_seconds", config.alerts.interval_seconds)?;
    require_in(LEASE_SECONDS, "sessions.lease_seconds", config.sessions.lease_seconds)?;
    require_positive("sessions.unpublished_mib", config.sessions.unpublished_mib)?;
    require_positive("backup.max_concurrent_jobs", config.backup.max_concurrent_jobs)?;
    require_positive("backup.checkpoint_seconds", config.backup.checkpoint_seconds)?;
    require_positive("backup.fresh_snapshot_seconds", config.backup.fresh_snapshot_seconds)?;
    require_in(OBJECT_MIB, "backup.object_mib", config.backup.object_mib)
}

/// Rejects empty paths.
pub fn check_paths_not_empty(config: &Config) -> Result<(), InvalidValue> {
    let non_empty = |path: &Path, key| require(!path.as_os_str().is_empty(), key, || "the path is empty".to_owned());
    non_empty(&config.data_dir, "data_dir")?;
    config.volumes.iter().try_for_each(|volume| non_empty(volume, "volumes"))?;
    config.confinement.directories.iter().try_for_each(|directory| non_empty(directory, "confinement.directories"))?;
    non_empty(&config.admin.socket, "admin.socket")
}

fn check_limits(limits: &LimitsConfig) -> Result<(), InvalidValue> {
    for (key, shares, min) in [
        ("limits.connections", limits.connections, 1),
        ("limits.request_mib", limits.request_mib, REQUEST_MIB_MIN),
        ("limits.sessions", limits.sessions, 1),
    ] {
        let is_ordered = [min, shares.per_user, shares.per_address, shares.total].is_sorted();
        require(is_ordered, key, || format!("must have {min} <= per_user <= per_address <= total"))?;
    }
    require_positive("limits.handshakes_per_address", limits.handshakes_per_address)?;
    require_positive("limits.nfs_connections_per_address", limits.nfs_connections_per_address)?;
    require_positive("limits.http_connections_per_address", limits.http_connections_per_address)?;
    require_positive("limits.actions_per_hour", limits.actions_per_hour)
}

fn check_socket(config: &Config) -> Result<(), InvalidValue> {
    let socket = &config.admin.socket;
    let length = socket.as_os_str().len();
    require(length <= UNIX_PATH_MAX, "admin.socket", || {
        format!("{} is {length} bytes long; the maximum is {UNIX_PATH_MAX}", socket.display())
    })?;
    let is_dir = is_same(&config.data_dir, socket) || config.volumes.iter().any(|volume| overlap(volume, socket));
    require(!is_dir, "admin.socket", || format!("{} is the data directory or overlaps a volume", socket.display()))
}

/// Compares paths lexically. Aliases through symlinks are caught by the directory locks.
fn is_same(one: &Path, other: &Path) -> bool {
    normalize(one) == normalize(other)
}

/// Returns whether two paths are the same, or one is below the other.
fn overlap(one: &Path, other: &Path) -> bool {
    let (one, other) = (normalize(one), normalize(other));
    one.starts_with(&other) || other.starts_with(&one)
}

/// Removes `.` and `..` components.
fn normalize(path: &Path) -> PathBuf {
    let mut normalize = PathBuf::new();
    for part in path.components() {
        match part {
            Component::ParentDir if normalize.file_name().is_some() => drop(normalize.pop()),
            Component::CurDir => {}
            part => normalize.push(part),
        }
    }
    normalize
}

fn check_volumes(config: &Config) -> Result<(), InvalidValue> {
    let count = config.volumes.len();
    require((1..=VOLUMES_MAX).contains(&count), "volumes", || {
        format!("{count} directories are listed; expected 1 to {VOLUMES_MAX}")
    })?;
    for (index, volume) in config.volumes.iter().enumerate() {
        for other in config.volumes.iter().skip(index + 1) {
            require_disjoint(volume, other, "is listed twice")?;
        }
        require_disjoint(volume, &config.data_dir, "is the data directory")?;
    }
    Ok(())
}

pub(super) fn check_blocks(blocks: &BlocksConfig) -> Result<(), InvalidValue> {
    require(blocks.capacity_mib != Some(0), "blocks.capacity_mib", || "must be at least 1".to_owned())?;
    require_in(SEGMENT_MIB, "blocks.segment_mib", blocks.segment_mib)?;
    require_in(DEFRAGMENT_AFTER_SECONDS, "blocks.defragment_after_seconds", blocks.defragment_after_seconds)?;
    require_in(SCRUB_DAYS, "blocks.scrub_days", blocks.scrub_days)?;
    require_in(MIB_PER_SECOND, "blocks.compaction_mib_per_second", blocks.compaction_mib_per_second)?;
    require_in(0..=*MIB_PER_SECOND.end(), "blocks.repair_mib_per_second", blocks.repair_mib_per_second)?;
    require_in(0..=*MIB_PER_SECOND.end(), "blocks.scrub_mib_per_second", blocks.scrub_mib_per_second)
}

/// `if_same` says what is wrong with `volume` if it is the same directory as `other`.
fn require_disjoint(volume: &Path, other: &Path, if_same: &str) -> Result<(), InvalidValue> {
    require(!is_same(volume, other), "volumes", || format!("{} {if_same}", volume.display()))?;
    require(!overlap(volume, other), "volumes", || format!("{} and {} are nested", volume.display(), other.display()))
}

/// Returns whether `address` has the form `host:port`.
pub fn is_address(address: &str) -> bool {
    address.rsplit_once(':').is_some_and(|(host, port)| {
        !host.is_empty() && !host.contains(char::is_whitespace) && port.parse::<u16>().is_ok_and(|port| port > 0)
    })
}

fn check_address(key: &'static str, address: &str) -> Result<(), InvalidValue> {
    require(is_address(address), key, || format!("{address:?} is not host:port"))
}

fn check_network(config: &Config) -> Result<(), InvalidValue> {
    let advertise = &config.network.advertise;
    check_address("network.advertise", advertise)?;
    config.network.peers.values().try_for_each(|address| check_address("network.peers", address))?;
    let reachable = !advertise.starts_with("0.0.0.0:") && !advertise.starts_with("[::]:");
    require(reachable, "network.advertise", || format!("{advertise:?} is a wildcard address that peers cannot reach"))?;
    require_in(CERTIFICATE_SECONDS, "network.certificate_seconds", config.network.certificate_seconds)?;
    require(config.metrics.listen.ip().is_loopback() || !config.metrics.clients.is_empty(), "metrics.listen", || {
        format!("{} is not a loopback address: list who may connect in metrics.clients", config.metrics.listen)
    })?;
    require(!same_port(config.network.listen, config.metrics.listen), "metrics.listen", || {
        format!("{} conflicts with network.listen", config.metrics.listen)
    })
}

fn check_nfs(config: &Config) -> Result<(), InvalidValue> {
    let Some(listen) = config.nfs.as_ref().map(|nfs| nfs.listen) else { return Ok(()) };
    require(listen.port() != 0, "nfs.listen", || "the port must not be 0; the standard one is 2049".to_owned())?;
    require(config.sessions.lease_seconds >= NFS_LEASE_SECONDS_MIN, "sessions.lease_seconds", || {
        format!("must be at least {NFS_LEASE_SECONDS_MIN} with [nfs], or idle clients would lose their open files")
    })?;
    let is_free = !same_port(listen, config.network.listen) && !same_port(listen, config.metrics.listen);
    require(is_free, "nfs.listen", || format!("{listen} conflicts with network.listen or metrics.listen"))
}

/// Returns whether two listen addresses conflict. Port 0 never does.
fn same_port(one: SocketAddr, other: SocketAddr) -> bool {
    let same_ip = one.ip() == other.ip() || one.ip().is_unspecified() || other.ip().is_unspecified();
    one.port() == other.port() && one.port() != 0 && same_ip
}

fn check_log(config: &Config) -> Result<(), InvalidValue> {
    let format = config.log.format.parse::<LogFormat>();
    format.map_err(|error| InvalidValue { key: "log.format", reason: error.to_string() })?;
    check_filter(&config.log.filter).map_err(|error| InvalidValue { key: "log.filter", reason: error.to_string() })
}

fn require(condition: bool, key: &'static str, reason: impl FnOnce() -> String) -> Result<(), InvalidValue> {
    if condition { Ok(()) } else { Err(InvalidValue { key, reason: reason() }) }
}

fn require_in(range: RangeInclusive<u32>, key: &'static str, value: u32) -> Result<(), InvalidValue> {
    require(range.contains(&value), key, || format!("must be between {} and {}", range.start(), range.end()))
}

fn require_positive<T: Default + PartialOrd>(key: &'static str, value: T) -> Result<(), InvalidValue> {
    require(value > T::default(), key, || "must be at least 1".to_owned())
}
