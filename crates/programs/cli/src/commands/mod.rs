//! The command tree, with one module for each group of the help.
//!
//! Doc comments on clap items are the help text, so they are imperative and have no final period. Every command has
//! [`examples`], which a test parses.

mod cluster;
mod context;
mod files;
mod generate;
mod help;
mod protection;
mod recovery;
mod sharing;

use std::sync::LazyLock;

use clap::builder::Styles;
use clap::{Parser, Subcommand};
use wire::v1::namespace_server::SERVICE_NAME;

use self::cluster::{apply, audit, console, disk, fsck, job, node, notify, pool, status};
pub use self::files::mount::connect as connect_mount;
use self::files::{fs, mount, placement, quota};
pub use self::help::command;
use self::protection::{backup, policy, site, snapshot};
use self::recovery::{repo, restore};
use self::sharing::{address, billing, export, group, link, smb, user};
use crate::config::ClusterOptions;
use crate::{Invocation, Result, exit};

/// The text of `--version`: version, commit, protocol and repository formats.
static LONG_VERSION: LazyLock<String> = LazyLock::new(|| {
    let version = env!("CARGO_PKG_VERSION");
    let commit = env!("HOLDFAST_COMMIT");
    let protocol = SERVICE_NAME.rsplit_once('.').map_or(SERVICE_NAME, |(package, _)| package);
    let formats: Vec<_> = ::repo::FORMATS.iter().map(|(name, version)| format!("{name} {version}")).collect();
    format!("{version}\ncommit {commit}\nprotocol: {protocol}\nformats: {}", formats.join(", "))
});

/// Manage a Holdfast cluster, its files and its backups
#[derive(Debug, Parser)]
#[command(name = "holdfast", version, long_version = LONG_VERSION.as_str())]
#[command(after_help = examples(ROOT_EXAMPLES))]
#[command(after_long_help = format!("{}\n\n{}", examples(ROOT_EXAMPLES), exit::TABLE))]
pub struct Arguments {
    #[command(flatten)]
    pub cluster: ClusterOptions,
    /// Print results and errors as JSON, one object per line
    #[arg(long, global = true, help_heading = "Global options")]
    pub json: bool,
    /// Suppress progress and summaries
    #[arg(short, long, global = true, help_heading = "Global options")]
    pub quiet: bool,
    #[command(subcommand)]
    pub command: Command,
}

const ROOT_EXAMPLES: &[&str] = &[
    "holdfast protect / s3://bucket/prefix --kit cloud.kit",
    "holdfast status",
    "holdfast restore --kit cloud.kit restored",
];

/// Top-level commands.
#[derive(Debug, Subcommand)]
pub enum Command {
    /// Show the health of the cluster, backups and snapshots; exit with 1 if anything has failed
    ///
    /// With a path, show when and where it was last backed up and verified, and whether it has changed since; exit with 1
    /// if no backup can restore it.
    #[command(after_help = examples(&["holdfast status", "holdfast status --json", "holdfast status /home/ada"]))]
    Status {
        /// File or directory in the cluster
        path: Option<std::ffi::OsString>,
        /// End this alert instead, once you have dealt with it
        #[arg(long, value_name = "ALERT", conflicts_with = "path")]
        #[arg(value_parser = ["ransomware_suspected", "changes_lost"])]
        dismiss: Option<String>,
        /// With `--dismiss ransomware_suspected`: files, or directories of files, that may stay encrypted
        #[arg(long, value_name = "PATH", num_args = 1.., requires = "dismiss")]
        accept: Vec<std::ffi::OsString>,
    },
    /// Print a link that signs a browser in to the web console
    ///
    /// The link works once. The browser then acts as you, until it signs out or for 12 hours.
    #[command(after_help = examples(&["holdfast console", "holdfast console --role viewer"]))]
    Console(console::Arguments),
    /// Create or update sites, policies, snapshot schedules, exports, addresses, users, groups, quotas and notifications from a file
    #[command(after_help = format!("{}\n\n{}", examples(apply::EXAMPLES), apply::FILE_EXAMPLE))]
    Apply(apply::Arguments),
    /// Create, join or recover a cluster
    #[command(subcommand, after_help = examples(&["holdfast cluster status"]))]
    Cluster(cluster::Command),
    /// Manage pools: how many replicas the data has, and how the cluster recovers them
    #[command(subcommand, after_help = examples(&["holdfast pool set default --replicas 3 --down-timeout 10m"]))]
    Pool(pool::Command),
    /// Manage the nodes of the cluster
    #[command(subcommand, after_help = examples(&["holdfast node list", "holdfast node remove nas-3"]))]
    Node(node::Command),
    /// List, add and remove the disks of nodes
    #[command(subcommand, after_help = examples(&["holdfast disk list", "holdfast disk remove nas-2 /srv/disk3"]))]
    Disk(disk::Command),
    /// Send alerts by e-mail or to a webhook, or a heartbeat to a monitoring service
    #[command(subcommand)]
    #[command(after_help = examples(&["holdfast notify create ops --email ops@example.org --smtp smtps://mail.example.org"]))]
    Notify(notify::Command),
    /// Mount the file system with FUSE; runs until it is unmounted or interrupted
    #[command(after_help = examples(mount::EXAMPLES))]
    Mount(mount::Arguments),
    /// Work with files in the cluster
    #[command(after_help = examples(&["holdfast fs put -r photos /photos", "holdfast fs ls -l /photos"]))]
    Fs {
        /// Work inside this export, with the permissions of the calling process [default for a client: its first]
        #[arg(long, global = true, value_name = "NAME", help_heading = "Global options")]
        export: Option<String>,
        #[command(subcommand)]
        command: fs::Command,
    },
    /// Manage exports: the directories that NFS clients and users in the client role may access
    #[command(subcommand, after_help = examples(&["holdfast export create home /home --nfs --clients 192.0.2.0/24"]))]
    Export(export::Command),
    /// Manage floating addresses: IP addresses for NFS and SMB clients that move to another node when theirs fails
    #[command(subcommand, after_help = examples(&["holdfast address create 192.0.2.50/24 --interface eth0"]))]
    Address(address::Command),
    /// Join an Active Directory domain, whose users and groups then work like local ones
    #[command(subcommand, after_help = examples(&["holdfast smb show"]))]
    Smb(smb::Command),
    /// Publish files and directories by link, and manage their sponsor slots
    #[command(subcommand)]
    #[command(after_help = examples(&["holdfast link create /photos/2026 --expires 7d"]))]
    Link(link::Command),
    /// Manage users: their passwords, groups, roles and certificates
    #[command(subcommand)]
    #[command(after_help = examples(&["holdfast user create ann --group finance", "holdfast user create backup-bot --role operator"]))]
    User(user::Command),
    /// Manage the groups that permissions and quotas name
    #[command(subcommand)]
    #[command(after_help = examples(&["holdfast group create finance", "holdfast group add finance ann bob"]))]
    Group(group::Command),
    /// Back a directory up every night: add the site, write its kit, schedule backups and snapshots, and run a backup
    ///
    /// Prints the settings that it chooses. It creates only what is missing, so it can be run again, and it never overwrites
    /// a kit. It fails if the backup does.
    #[command(after_help = examples(apply::protect::EXAMPLES))]
    Protect(Box<apply::protect::Arguments>),
    /// Manage snapshots and snapshot schedules
    #[command(subcommand, after_help = examples(&["holdfast snapshot create monday"]))]
    Snapshot(snapshot::Command),
    /// Manage backup sites: buckets or directories that store backups
    #[command(subcommand, after_help = examples(&["holdfast site add cloud s3://bucket/prefix"]))]
    Site(site::Command),
    /// Manage backup policies: what is backed up, to which site, and when
    #[command(subcommand)]
    #[command(after_help = examples(&["holdfast policy create nightly --site cloud /home --schedule '30 2 * * *'"]))]
    Policy(policy::Command),
    /// Manage placement rules: which nodes may store the files below a directory
    #[command(subcommand, after_help = examples(&["holdfast placement set /finance --rank A --locations tokyo,osaka"]))]
    Placement(placement::Command),
    /// Manage user, group and directory quotas
    #[command(subcommand, after_help = examples(&["holdfast quota set /photos --bytes 200GiB"]))]
    Quota(quota::Command),
    /// Charge owners for the capacity that they use, and pay the lenders of nodes
    #[command(subcommand, after_help = examples(&["holdfast billing update --enable", "holdfast billing invoice"]))]
    Billing(billing::Command),
    /// Run, list, hold and delete backups
    #[command(subcommand, after_help = examples(&["holdfast backup run nightly"]))]
    Backup(backup::Command),
    /// Monitor and cancel jobs: backups, restores into the cluster, prunes and verifications
    #[command(subcommand, after_help = examples(&["holdfast job list", "holdfast job wait prune-3"]))]
    Job(job::Command),
    /// Show the audit log of administrative actions, or with --files who has changed which files
    #[command(after_help = examples(&[
        "holdfast audit --since 7d --limit 20",
        "holdfast audit --since 2026-01-31T12:00:00Z --before 1234",
        "holdfast audit --files --path /finance --user bob --since 1d",
        "holdfast audit --files --set-size 2GiB",
    ]))]
    Audit(audit::Arguments),
    /// Check a node's file system metadata while the cluster runs; exit with 10 if it is inconsistent
    ///
    /// Checks a point-in-time view of the metadata on the connected node, and changes nothing. File data is verified by
    /// the background scrub instead.
    #[command(after_help = examples(&["holdfast fsck", "holdfast --socket /run/holdfast/holdfastd.sock fsck --json"]))]
    Fsck,
    /// Inspect and check a backup repository, and export its recovery kit
    #[command(subcommand, after_help = examples(&["holdfast repo list --kit cloud.kit"]))]
    Repo(repo::Command),
    /// Restore a backup to a local directory, which needs no cluster, or into the cluster
    #[command(after_help = examples(&[
        "holdfast restore --kit cloud.kit restored",
        "holdfast restore --kit cloud.kit --path /home/a --to-cluster /home/a.restored",
        "holdfast restore --kit cloud.kit --path /home/a --to-cluster --overwrite --dry-run /home/a",
        "holdfast restore --kit cloud.kit --backup 2 --path /photos/2025 restored",
        "holdfast restore --kit cloud.kit --url s3://moved/prefix --overwrite restored",
        "holdfast restore --url s3://bucket/prefix --passphrase-file passphrase --dry-run restored",
    ]))]
    Restore(restore::Arguments),
    /// Manage contexts: saved cluster addresses and credentials
    #[command(subcommand, after_help = examples(&["holdfast context list"]))]
    Context(context::Command),
    /// Generate a shell completion script or the manual pages
    #[command(after_help = examples(&[
        "holdfast generate bash > ~/.local/share/bash-completion/completions/holdfast",
        "holdfast generate man ~/.local/share/man/man1",
    ]))]
    Generate(generate::Arguments),
}

impl Command {
    /// Returns whether the command serves a file system, and so handles signals itself.
    pub const fn is_mount(&self) -> bool {
        matches!(self, Self::Mount(_) | Self::Repo(repo::Command::Mount(_)))
    }

    pub async fn run(self, invocation: &mut Invocation) -> Result<()> {
        match self {
            Self::Status { dismiss: Some(code), accept, .. } => {
                let accepted_paths = accept.into_iter().map(|path| path.into_encoded_bytes().into()).collect();
                let request = wire::v1::DismissAlertRequest { code, accepted_paths };
                invocation.connect().await?.dismiss_alert(request).await?;
                Ok(())
            }
            Self::Status { path: None, .. } => Box::pin(status::run(invocation)).await,
            Self::Status { path: Some(path), .. } => Box::pin(status::path::run(path, invocation)).await,
            Self::Console(arguments) => Box::pin(console::run(arguments, invocation)).await,
            Self::Apply(arguments) => Box::pin(apply::run(arguments, invocation)).await,
            Self::Cluster(command) => Box::pin(cluster::run(command, invocation)).await,
            Self::Pool(command) => Box::pin(pool::run(command, invocation)).await,
            Self::Node(command) => Box::pin(node::run(command, invocation)).await,
            Self::Notify(command) => Box::pin(notify::run(command, invocation)).await,
            Self::Mount(arguments) => Box::pin(mount::run(arguments, invocation)).await,
            Self::Fs { export, command } => {
                invocation.select_export(export)?;
                Box::pin(fs::run(command, invocation)).await
            }
            Self::Disk(command) => Box::pin(disk::run(command, invocation)).await,
            Self::Export(command) => Box::pin(export::run(command, invocation)).await,
            Self::Address(command) => Box::pin(address::run(command, invocation)).await,
            Self::Smb(command) => Box::pin(smb::run(command, invocation)).await,
            Self::Link(command) => Box::pin(link::run(command, invocation)).await,
            Self::User(command) => Box::pin(user::run(command, invocation)).await,
            Self::Group(command) => Box::pin(group::run(command, invocation)).await,
            Self::Protect(arguments) => Box::pin(apply::protect::run(*arguments, invocation)).await,
            Self::Snapshot(command) => Box::pin(snapshot::run(command, invocation)).await,
            Self::Site(command) => Box::pin(site::run(command, invocation)).await,
            Self::Policy(command) => Box::pin(policy::run(command, invocation)).await,
            Self::Placement(command) => Box::pin(placement::run(command, invocation)).await,
            Self::Quota(command) => Box::pin(quota::run(command, invocation)).await,
            Self::Billing(command) => Box::pin(billing::run(command, invocation)).await,
            Self::Backup(command) => Box::pin(backup::run(command, invocation)).await,
            Self::Job(command) => Box::pin(job::run(command, invocation)).await,
            Self::Audit(arguments) => Box::pin(audit::run(arguments, invocation)).await,
            Self::Fsck => Box::pin(fsck::run(invocation)).await,
            Self::Repo(command) => Box::pin(repo::run(command, invocation)).await,
            Self::Restore(arguments) => Box::pin(restore::run(arguments, invocation)).await,
            Self::Context(command) => context::run(command, invocation),
            Self::Generate(arguments) => generate::run(&arguments, invocation),
        }
    }
}

/// Formats shell command lines as the "Examples" section of a command's help.
fn examples(lines: &[&str]) -> String {
    let style = *Styles::default().get_header();
    format!("{style}Examples:{style:#}\n  {}", lines.join("\n  "))
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;

    /// Splits the `holdfast` command in a shell line into words. Supports single quotes, pipes and redirection.
    fn words(line: &str) -> Vec<&str> {
        let command = line[line.find("holdfast").unwrap()..].split(['|', '<', '>']).next().unwrap();
        let parts = command.split('\'').enumerate();
        parts
            .flat_map(|(index, part)| if index % 2 == 1 { vec![part] } else { part.split_whitespace().collect() })
            .collect()
    }

    fn parse(line: &str) -> Result<Arguments, clap::Error> {
        Arguments::try_parse_from(words(&format!("holdfast {line}")))
    }

    /// Returns `command` and all its descendants, each with its path of subcommand names.
    fn all_commands(command: &clap::Command, path: &[String]) -> Vec<(Vec<String>, clap::Command)> {
        let children = command
            .get_subcommands()
            .flat_map(|child| all_commands(child, &[path, &[child.get_name().to_owned()]].concat()));
        std::iter::once((path.to_vec(), command.clone())).chain(children).collect()
    }

    #[test]
    fn definition_is_consistent() {
        Arguments::command().debug_assert();
    }

    #[test]
    fn every_command_has_examples_that_parse() {
        for (path, command) in all_commands(&Arguments::command(), &[]) {
            let help = command.get_after_help().unwrap_or_else(|| panic!("{path:?} has no examples")).to_string();
            let lines: Vec<_> = help.lines().skip(1).take_while(|line| !line.is_empty()).collect();
            assert!(help.starts_with("Examples:\n") && !lines.is_empty(), "{path:?}: {help}");
            for line in lines {
                let matches = Arguments::command().try_get_matches_from(words(line));
                let matches = matches.unwrap_or_else(|error| panic!("{line}: {error}"));
                let invoked = path.iter().try_fold(&matches, |matches, name| matches.subcommand_matches(name));
                assert!(invoked.is_some(), "{line} is not an example of {path:?}");
            }
        }
    }

    #[test]
    fn every_command_and_option_has_help() {
        for (path, command) in all_commands(&Arguments::command(), &[]) {
            assert!(command.get_about().is_some(), "{path:?}");
            for argument in command.get_arguments() {
                assert!(argument.get_help().is_some(), "{path:?}: {}", argument.get_id());
                assert_eq!(argument.is_global_set(), argument.get_help_heading() == Some("Global options"));
            }
        }
    }

    #[test]
    fn help_lists_every_command_in_one_group() {
        let root = Arguments::command();
        let mut commands: Vec<_> = root.get_subcommands().map(clap::Command::get_name).collect();
        let mut grouped: Vec<_> = help::GROUPS.iter().flat_map(|(_, names)| names.iter().copied()).collect();
        commands.sort_unstable();
        grouped.sort_unstable();
        assert_eq!(grouped, commands);
        assert!(command().render_help().to_string().contains("Recovery commands:\n  repo "));
    }

    #[test]
    fn commands_follow_the_grammar() {
        let all = all_commands(&Arguments::command(), &[]);
        let count = all.iter().filter(|(_, command)| !command.has_subcommands()).count();
        assert!(count <= 190, "{count} commands: prefer an option of an existing one");
        for (path, command) in all.iter().filter(|(path, _)| !path.is_empty()) {
            let group = path.join(" ");
            let has = |verb: &str| command.find_subcommand(verb).is_some();
            for synonym in ["new", "edit", "change", "unset", "info", "stats", "retire", "enable"] {
                assert!(!has(synonym), "{group} {synonym}: use create, list, show, update or delete");
            }
            // These exist outside the cluster, which only starts and stops using them. A group adds and removes members.
            assert_eq!(has("remove"), ["node", "disk", "site", "group"].contains(&&*group), "{group}");
            assert!(!has("add") || has("remove"), "{group}");
            // `set` creates or updates.
            assert!(!has("set") || !(has("create") || has("update")), "{group}");
            if has("create") {
                // A revoked link or user stays on record.
                assert!(has("list") && (has("delete") || has("revoke")), "{group}");
            }
            // The lists of these show everything.
            let needs_show = has("list") && !["disk", "backup", "link slot", "repo key"].contains(&&*group);
            assert!(has("show") || !needs_show, "{group}");
        }
    }

    #[test]
    fn every_repo_command_takes_a_site_name_or_a_kit() {
        let all = all_commands(&Arguments::command(), &[]).into_iter();
        for (path, command) in
            all.filter(|(path, command)| path.starts_with(&["repo".into()]) && !command.has_subcommands())
        {
            let takes = |name: &str| {
                command.get_arguments().any(|argument| {
                    let mut longs = argument.get_long_and_visible_aliases().into_iter().flatten();
                    argument.get_id() == name || longs.any(|long| long == name)
                })
            };
            assert!(takes("site") && takes("kit"), "{path:?}");
        }
    }

    #[test]
    fn global_options_parse() {
        for line in ["--json fs stat /a", "fs stat /a --json", "-q fs put a /a"] {
            parse(line).unwrap_or_else(|error| panic!("{line}: {error}"));
        }
    }

    #[test]
    fn invalid_arguments_are_rejected() {
        for line in [
            "",
            "cluster init --bootstrap-expect 2",
            "--socket a --context b cluster status",
            "fs mv /a",
            "fs clone /a",
            "fs clone /a /b /c",
            "policy create daily --site cloud",
            "restore restored/",
            "restore --kit kit --passphrase-file p restored/",
            "repo kit cloud",
            "quota set --bytes 10GiB",
            "quota show /photos --user 1000",
            "job cancel 7",
            "repo verify cloud --every 1d --detach",
            "audit --limit 0",
            "audit --since soon",
            "audit --user bob",
            "audit --files --action erase",
            "audit --files --set-size 1GiB --since 1d",
            "quota set /photos --bytes 50",
            "site add cloud file:///mnt --passphrase secret",
        ] {
            assert!(parse(line).is_err(), "{line}");
        }
    }
}
