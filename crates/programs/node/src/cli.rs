//! The command line and exit codes of `holdfastd`.

use std::io::ErrorKind;
use std::path::PathBuf;
use std::sync::LazyLock;

use clap::{Args, Parser, Subcommand};
use cluster::format_level::conversion::ConversionError;
use wire::v1::namespace_server::SERVICE_NAME;

use crate::NodeError;
use crate::config::Overrides;

/// The version, commit, protocol and on-disk format versions.
static LONG_VERSION: LazyLock<String> = LazyLock::new(|| {
    let version = env!("CARGO_PKG_VERSION");
    let commit = env!("HOLDFAST_COMMIT");
    let protocol = SERVICE_NAME.rsplit_once('.').map_or(SERVICE_NAME, |(package, _)| package);
    let formats: Vec<_> = formats().map(|(name, version)| format!("{name} {version}")).collect();
    let level = crate::format_level();
    format!("{version}\ncommit {commit}\nprotocol: {protocol}\nformat level: {level}\nformats: {}", formats.join(", "))
});

fn formats() -> impl Iterator<Item = (&'static str, u32)> {
    let own = [auth::FORMATS.as_slice(), &consensus::FORMATS, &namespace::FORMATS, &blockstore::FORMATS];
    own.into_iter().chain([repo::FORMATS.as_slice()]).flatten().copied()
}

/// Exit code for invalid arguments. All codes follow `sysexits.h`.
pub const EXIT_USAGE: u8 = 64;
const EXIT_FAILED: u8 = 70;
const EXIT_IN_USE: u8 = 75;
const EXIT_CONFIG: u8 = 78;

const EXIT_CODES: &str = "\
Exit codes:
   0  clean shutdown after SIGTERM or SIGINT, valid configuration, or successful --repair or --dry-run
  64  invalid command line, wrong user, copied, diverged or too old node, or --bootstrap, --join, --import, --force-new-cluster or --repair was refused
  70  fatal error; see the end of the log
  75  the data directory, a port or the socket is in use by another process
  78  invalid configuration; the message names the key";

/// Returns the exit code for a fatal error.
pub fn exit_code(error: &NodeError) -> u8 {
    match error {
        // The service manager must not retry this until the other nodes happen to be unreachable.
        NodeError::CannotForce { .. } | NodeError::CannotBootstrap { .. } | NodeError::CannotJoin { .. } => EXIT_USAGE,
        NodeError::CannotRepair { .. } | NodeError::WrongUser { .. } => EXIT_USAGE,
        NodeError::CannotImport { .. } => EXIT_USAGE,
        // A copy that kept trying would take the place of the original at that one's next restart.
        NodeError::Evicted(cluster::net::Eviction::Duplicate { .. }) | NodeError::OlderCopy { .. } => EXIT_USAGE,
        NodeError::Evicted(cluster::net::Eviction::Diverged) => EXIT_USAGE,
        NodeError::Conversion(ConversionError::Cluster(_)) => EXIT_FAILED,
        NodeError::Conversion(_) => EXIT_USAGE,
        NodeError::Config(_) => EXIT_CONFIG,
        NodeError::Lock(runtime::LockError::Held { .. }) | NodeError::NoFreePorts => EXIT_IN_USE,
        NodeError::Net(error) if error.source.kind() == ErrorKind::AddrInUse => EXIT_IN_USE,
        _ => EXIT_FAILED,
    }
}

/// Run a node of a Holdfast cluster
#[derive(Debug, Parser)]
#[command(name = "holdfastd", version, long_version = LONG_VERSION.as_str(), after_help = EXIT_CODES)]
#[command(args_conflicts_with_subcommands = true, subcommand_negates_reqs = true)]
pub struct Arguments {
    /// Read this configuration file; the other options override it
    #[arg(long, value_name = "FILE", required_unless_present = "data_dir")]
    pub config: Option<PathBuf>,
    #[command(flatten)]
    pub overrides: Overrides,
    #[command(flatten)]
    pub first_start: FirstStart,
    /// Continue as the only member, after a majority of the voters was lost for good
    ///
    /// Fences all other nodes, and loses the changes that have not reached this one. Refused while another node runs. It
    /// takes effect once, and is then ignored until the node has started without it. See docs/runbooks.md.
    #[arg(long)]
    pub force_new_cluster: bool,
    /// Continue the only voter from what is intact in its metadata and its copies, print what is lost, and exit
    ///
    /// The node must be stopped. Refused if nothing is damaged, or if there are other voters, from which a node repairs
    /// itself. The damaged files are kept. See docs/runbooks.md.
    #[arg(long, group = "lossy", conflicts_with = "force_new_cluster")]
    pub repair: bool,
    /// Let --repair or --import give up what other nodes, a missing disk or a backup may still have
    #[arg(long, requires = "lossy")]
    pub accept_loss: bool,
    /// Continue as the node that had this data disk, after its system disk was lost (repeatable)
    ///
    /// Name all its disks. Files, snapshots, accounts, shares and policies return from the copy of the metadata on them, except for
    /// the last seconds. A member ignores the option. See docs/runbooks.md.
    #[arg(long, value_name = "DIR", group = "lossy")]
    #[arg(conflicts_with_all = ["bootstrap", "join", "join_file", "force_new_cluster", "reuse_volumes"])]
    pub import: Vec<PathBuf>,
    /// Let --import bring back the passwords, certificates and site credentials with this recovery kit
    #[arg(long, value_name = "FILE", requires = "import")]
    pub kit: Option<PathBuf>,
    /// Print what --import would bring back and what it would lose, and exit
    #[arg(long, requires = "import")]
    pub dry_run: bool,
    /// Keep the blocks of a lost cluster on the volumes for `holdfast cluster recover`, when creating or joining a new one
    ///
    /// The recovery then reuses them instead of downloading them, and `holdfast cluster holds` shows the rest. A member
    /// ignores the option. See docs/disaster-recovery.md.
    #[arg(long)]
    pub reuse_volumes: bool,
    #[command(subcommand)]
    pub command: Option<Command>,
}

/// The options of `--import`.
#[derive(Clone, Debug)]
pub struct Import {
    pub dirs: Vec<PathBuf>,
    pub kit: Option<PathBuf>,
    pub dry_run: bool,
    pub accepts_loss: bool,
}

impl Arguments {
    /// Returns the options of `--import`, if that was given.
    pub fn import(&self) -> Option<Import> {
        let (dirs, kit) = (self.import.clone(), self.kit.clone());
        (!dirs.is_empty()).then_some(Import { dirs, kit, dry_run: self.dry_run, accepts_loss: self.accept_loss })
    }
}

/// What an empty node does when it starts.
#[derive(Debug, Args)]
pub struct FirstStart {
    /// Found a new cluster, unless this node is already a member of one
    ///
    /// Refused if there are signs that the node has lost its data and its cluster still exists.
    #[arg(long, conflicts_with_all = ["join", "join_file"])]
    pub bootstrap: bool,
    /// Refuse to found a cluster if a member of one answers at this address (repeatable)
    #[arg(long, value_name = "HOST:PORT", requires = "bootstrap", value_parser = parse_address)]
    pub peer: Vec<String>,
    /// Join a cluster with a token from `holdfast cluster token`, unless this node is already a member
    ///
    /// A node that has been removed, or has lost its data directory, joins again with the blocks on its volumes.
    #[arg(long, value_name = "TOKEN", conflicts_with = "join_file")]
    pub join: Option<String>,
    /// Like --join, with the token in this file; a member does not read it
    #[arg(long, value_name = "FILE")]
    pub join_file: Option<PathBuf>,
}

/// A mistyped address would never answer, and so would protect nothing.
fn parse_address(text: &str) -> Result<String, String> {
    crate::config::is_address(text).then(|| text.to_owned()).ok_or_else(|| "expected host:port".to_owned())
}

impl FirstStart {
    /// Returns whether an empty node founds or joins a cluster by itself.
    pub const fn is_requested(&self) -> bool {
        self.bootstrap || self.join.is_some() || self.join_file.is_some()
    }
}

/// Commands that exit without starting the node.
#[derive(Debug, Subcommand)]
pub enum Command {
    /// Validate a configuration file and exit with 0 if it is valid, or 78 if not
    CheckConfig {
        /// Path of the configuration file
        file: PathBuf,
    },
    /// Serve SMB shares as a child process of the node
    #[command(name = smb::SERVER_COMMAND, hide = true)]
    SmbServer,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn version_lists_all_formats() {
        for format in ["identity", "join token", "Raft log record", "state store", "segment", "stored block", "commit"]
        {
            assert_eq!(formats().filter(|(name, _)| *name == format).count(), 1, "{format}");
            assert!(LONG_VERSION.contains(&format!("{format} ")), "{}", *LONG_VERSION);
        }
        assert!(LONG_VERSION.contains("\nprotocol: holdfast.v1\n"), "{}", *LONG_VERSION);
    }
}
