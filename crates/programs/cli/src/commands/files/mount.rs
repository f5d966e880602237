//! `holdfast mount`: serves the file system through FUSE until it is unmounted.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use clap::Args;
use client::{Client, Options};
use fuse::{Mount, MountOptions};
use futures::future::OptionFuture;
use runtime::{Clock, Files, OnError};
use serde_json::json;
use types::LeaseMode;
use vfs::{FrontEnd, Vfs};

use super::mount_record::MountRecord;
use super::unmount::Unmount;
use crate::certificate::CertificateKeeper;
use crate::config::{ClusterOptions, user_directory};
use crate::signals::StopSignals;
use crate::ui::{Output, notify};
use crate::{CliError, Invocation, Result};

/// How often a mount asks for the addresses of the nodes and the roots of the CA.
const DISCOVERY_INTERVAL: Duration = Duration::from_secs(10);

pub const EXAMPLES: &[&str] = &[
    "holdfast mount /mnt/nas",
    "holdfast mount /mnt/home --export home",
    "holdfast --context lab mount --read-only /mnt/lab",
];

/// Arguments of `mount`.
#[derive(Debug, Args)]
pub struct Arguments {
    /// Directory to mount on
    #[arg(value_name = "MOUNTPOINT")]
    path: PathBuf,
    /// Mount this export instead of the whole file system [default for a client: its first]
    #[arg(long, value_name = "NAME")]
    export: Option<String>,
    /// Mount read-only
    #[arg(long)]
    read_only: bool,
    /// Let other local users access the mount. If the certificate runs as an account, they all act as that account [default for
    /// root with any other certificate]
    #[arg(long)]
    allow_other: bool,
    /// Honour set-user-ID and set-group-ID bits
    #[arg(long)]
    suid: bool,
    /// Allow device files to be opened
    #[arg(long)]
    dev: bool,
    /// Make every change durable before its system call returns, and written data when its file is closed
    #[arg(long)]
    sync: bool,
    /// Fail a system call with EIO once the cluster has been unavailable for this long
    #[arg(long, value_name = "DURATION", default_value = "2m", value_parser = timeout)]
    timeout: Duration,
    /// Local directory for accepted changes that cannot be committed [default: /var/lib/holdfast-rescue for root, otherwise
    /// ~/.local/state/holdfast/rescue]
    #[arg(long, value_name = "DIRECTORY")]
    rescue_dir: Option<PathBuf>,
}

pub async fn run(arguments: Arguments, invocation: &mut Invocation) -> Result<()> {
    let Arguments { path, export, read_only, allow_other, suid, dev, sync, timeout, rescue_dir } = arguments;
    check_mount_point(&path)?;
    let rescue_dir = rescue_directory(rescue_dir, &path)?;
    if !read_only {
        vfs::check_rescue_directory(&rescue_dir)
            .map_err(|source| CliError::local("use the rescue directory", &rescue_dir, source))?;
    }
    let strongest_lease = if sync || read_only { LeaseMode::Shared } else { LeaseMode::Exclusive };
    invocation.select_export(export)?;
    let mut signals = StopSignals::watch()?;
    let (vfs, is_export_read_only) = tokio::select! {
        connected = Box::pin(connect(invocation, timeout, Options::BUFFER_BYTES, strongest_lease)) => connected?,
        _ = signals.recv() => return Ok(()),
    };
    let mut record = MountRecord::create(&vfs).unwrap_or_else(|error| {
        invocation.output.warn(format_args!("if this mount dies, its locks will remain for up to a minute: {error}"));
        None
    });
    tokio::select! {
        _ = OptionFuture::from(record.as_ref().map(|record| Box::pin(record.close_dead_sessions(&vfs)))) => {}
        _ = signals.recv() => return Ok(()),
    }
    let mount_point = std::path::absolute(&path).unwrap_or_else(|_| path.clone());
    vfs.stop_after_loss(format!("{} on {}", mount_point.display(), this_process()), rescue_dir.clone());
    let read_only = read_only || is_export_read_only;
    let is_root = rustix::process::geteuid().is_root();
    // The cluster takes every request of a pinned client for its account's, so file permissions cannot keep local users apart.
    let allow_other = allow_other || (is_root && !vfs.is_pinned());
    if is_root && !allow_other {
        let advice = "only root can use this mount, because its certificate runs as one account: mount as that account's local \
                      user, or let every local user act as the account with --allow-other";
        notify(invocation.output.format(), &advice);
    }
    // `mount -a` recognizes a mounted line of fstab by its source, which names the context.
    let source = invocation.cluster.context.clone().unwrap_or_else(|| "holdfast".to_owned());
    let options = MountOptions { source, read_only, allow_other, suid, dev };
    let served = match Mount::new(Arc::clone(&vfs), &path, &options, &invocation.tasks) {
        Ok(mount) => tokio::select! {
            served = serve(mount, &path, Some(&rescue_dir), &mut signals, &mut invocation.output) => served,
            Some(()) = OptionFuture::from(record.as_mut().map(|record| record.follow(&vfs))) => Ok(()),
        },
        Err(error) => Err(error.into()),
    };
    let unmount = Unmount { vfs: &vfs, path: &path, timeout, format: invocation.output.format() };
    let flushed = Box::pin(unmount.finish(&mut signals)).await;
    if let Some(record) = record.filter(|_| flushed.is_ok()) {
        record.remove();
    }
    served.and(flushed)
}

/// Does not create the directory, so that a mistyped path leaves nothing behind.
fn check_mount_point(path: &Path) -> Result<()> {
    if !matches!(path.try_exists(), Ok(false)) {
        return Ok(());
    }
    let advice = format!("the directory does not exist; create it with `mkdir -p {}`", path.display());
    Err(CliError::local("mount on", path, std::io::Error::new(std::io::ErrorKind::NotFound, advice)))
}

/// Returns the absolute path of the rescue directory, which need not exist yet.
fn rescue_directory(chosen: Option<PathBuf>, mount_point: &Path) -> Result<PathBuf> {
    let directory = match chosen {
        Some(directory) => directory,
        None if rustix::process::geteuid().is_root() => PathBuf::from("/var/lib/holdfast-rescue"),
        None => user_directory("XDG_STATE_HOME", ".local/state")
            .ok_or_else(|| CliError::usage("$HOME is not set: specify --rescue-dir"))?
            .join("holdfast/rescue"),
    };
    let directory = std::path::absolute(&directory).unwrap_or(directory);
    if std::path::absolute(mount_point).is_ok_and(|mount_point| directory.starts_with(mount_point)) {
        return Err(CliError::usage("the rescue directory must be outside the mount: specify --rescue-dir"));
    }
    Ok(directory)
}

/// Returns the file system, and whether the selected export is read-only.
pub async fn connect(
    invocation: &Invocation,
    timeout: Duration,
    buffer_bytes: usize,
    strongest_lease: LeaseMode,
) -> Result<(Arc<Vfs>, bool)> {
    invocation.wait_for_local_node().await?;
    let endpoints = invocation.cluster.endpoints()?;
    let cluster = invocation.cluster.selected_cluster()?;
    let selected = invocation.cluster.selected()?;
    let options = Options { retry_timeout: timeout, buffer_bytes, ..Options::new(endpoints, invocation.tasks.clone()) };
    let client = invocation.connect_with(options).await?;
    if let Some(keeper) = selected.and_then(|selected| CertificateKeeper::new(&client, &invocation.cluster, selected)) {
        discover_nodes(&client, &invocation.cluster, &cluster).await?;
        let client = client.clone();
        let context = invocation.cluster.clone();
        let shutdown = invocation.tasks.shutdown();
        let format = invocation.output.format();
        invocation.tasks.spawn("follow the cluster", OnError::Log, async move {
            let poll = async {
                loop {
                    Clock::real().sleep(DISCOVERY_INTERVAL).await;
                    // The mount's own requests report an unavailable cluster.
                    let _ = discover_nodes(&client, &context, &cluster).await;
                    if let Ok(announced) = client.node_addresses().await {
                        // The certificate of a former root keeps working.
                        let _ = Box::pin(keeper.follow_rotation(&announced)).await;
                    }
                }
            };
            // Requests hang once the certificate has expired, which must not keep the mount from taking a new one.
            let both = futures::future::join(Box::pin(poll), Box::pin(keeper.keep_current(format)));
            let _: Option<((), ())> = shutdown.unless_cancelled(both).await;
        });
    }
    let is_read_only = client.attachment().is_some_and(|export| export.read_only);
    let label = format!("{}{}", vfs::MOUNT_LABEL, this_process());
    let vfs =
        Vfs::new(client, label, FrontEnd::Mount(strongest_lease), Clock::real(), invocation.tasks.clone()).await?;
    Ok((vfs, is_read_only))
}

/// Returns the host name and the process ID, which identify the mount to administrators.
fn this_process() -> String {
    format!("{}, process {}", rustix::system::uname().nodename().to_string_lossy(), std::process::id())
}

/// Lets the mount fail over to nodes that its context does not list, so that it outlives all those that it does.
async fn discover_nodes(client: &Client, context: &ClusterOptions, cluster: &str) -> Result<()> {
    let addresses = match client.current_attachment().await? {
        Some(export) => export.addresses,
        None => client.node_addresses().await?.addresses,
    };
    client.add_addresses(&addresses);
    // Lets the next mount start while a node is down. The configuration may be read-only.
    let _ = context.update_endpoints(cluster, &addresses);
    Ok(())
}

/// Announces a mount, and waits until it is unmounted or a signal arrives.
pub async fn serve(
    mut mount: Mount,
    path: &Path,
    rescue_dir: Option<&Path>,
    signals: &mut StopSignals,
    output: &mut Output,
) -> Result<()> {
    let mut text = format!("mounted {}", path.display());
    let mut value = json!({ "mounted": path.to_string_lossy() });
    if let Some(directory) = rescue_dir {
        text = format!("{text}\nchanges that cannot be committed go to {}", directory.display());
        value = json!({ "mounted": path.to_string_lossy(), "rescue_directory": directory.to_string_lossy() });
    }
    // A closed standard output is no reason to unmount.
    let _ = output.summary(text, &value);
    let _ = output.flush();
    tokio::select! {
        result = mount.unmounted() => return result.map_err(CliError::from),
        _ = signals.recv() => {}
    }
    mount.detach(signals.repeated()).await;
    Ok(())
}

fn timeout(input: &str) -> Result<Duration, String> {
    let duration = input.parse::<jiff::SignedDuration>().ok().and_then(|duration| Duration::try_from(duration).ok());
    let range = Duration::from_secs(1)..=Duration::from_hours(24);
    duration.filter(|duration| range.contains(duration)).ok_or_else(|| "expected a duration from 1s to 24h".to_owned())
}

/// Returns whether a path, or its nearest ancestor that exists, is in a Holdfast mount.
pub fn is_in_mount(path: &Path) -> bool {
    let Some(status) = path.ancestors().find_map(|ancestor| rustix::fs::stat(ancestor).ok()) else { return false };
    let device = format!("{}:{}", rustix::fs::major(status.st_dev), rustix::fs::minor(status.st_dev));
    let mounts = Files::real().read(Path::new("/proc/self/mountinfo")).unwrap_or_default();
    // See proc_pid_mountinfo(5).
    let is_match = |line: &str| line.split(' ').nth(2) == Some(device.as_str()) && line.contains(" - fuse.holdfast ");
    String::from_utf8_lossy(&mounts).lines().any(is_match)
}
