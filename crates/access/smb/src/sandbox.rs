//! The child's view of the host: a private `/run/samba`, an `/etc` with accounts of its own, and Samba's tools.

#![expect(clippy::disallowed_methods, reason = "these files are on a private tmpfs, which no test simulates")]

use std::fs::{self, DirBuilder, OpenOptions};
use std::io::{self, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _, symlink};
use std::path::Path;
use std::process::Stdio;

use rustix::fs::{Mode, OFlags};
use rustix::mount::{MountFlags, mount, mount_bind_recursive};
use tokio::process::Command;

use crate::groups::{Groups, Mapping};
use crate::settings::{CONFIGURATION, DIRECTORY, Settings};
use crate::{Problem, cannot};

const HOST_ETC: &str = "/run/samba/host-etc";
const GROUP_MAPPING: &str = "/run/samba/state/group_mapping.tdb";
const INPUT: &str = "/run/samba/private/input";

/// Sets up the mount namespace. Blocks.
pub fn enter() -> io::Result<()> {
    // Process 1 is the shell. Anywhere else, these mounts would hide the host's accounts from everybody.
    if std::process::id() != 2 {
        return Err(io::Error::other("only holdfastd can start this command"));
    }
    rustix::process::umask(Mode::from_raw_mode(0o022));
    let tmpfs = |path: &str| mount("tmpfs", path, "tmpfs", MountFlags::NOSUID | MountFlags::NODEV, c"mode=755");
    fs::create_dir_all(DIRECTORY)?;
    // The host's nscd would answer with the host's accounts.
    for path in [DIRECTORY, "/var/log/samba", "/run/nscd"].into_iter().filter(|path| Path::new(path).is_dir()) {
        tmpfs(path)?;
    }
    DirBuilder::new().mode(0o700).create(format!("{DIRECTORY}/private"))?;
    for name in ["state", "cache", "lock", "shares", "host-etc"] {
        fs::create_dir(format!("{DIRECTORY}/{name}"))?;
    }
    // A mount on /etc/passwd alone would vanish when the host replaces that file.
    mount_bind_recursive("/etc", HOST_ETC)?;
    tmpfs("/etc")?;
    for entry in fs::read_dir(HOST_ETC)? {
        let entry = entry?;
        // A relative link, as resolv.conf often is, leads to the right place only from /etc.
        let target = fs::read_link(entry.path()).unwrap_or_else(|_| entry.path());
        symlink(target, Path::new("/etc").join(entry.file_name()))?;
    }
    Ok(())
}

/// Replaces a file atomically; a symbolic link itself, rather than its target. Blocks.
pub fn write(path: &str, text: &str, mode: u32) -> Result<(), Problem> {
    let temporary = format!("{path}.holdfast");
    let replace = || {
        OpenOptions::new().write(true).create_new(true).mode(mode).open(&temporary)?.write_all(text.as_bytes())?;
        fs::rename(&temporary, path)
    };
    replace().map_err(cannot(&format!("write {path}")))
}

/// Writes the accounts and `smb.conf`. Groups come first, because a user can log in as soon as it is written. `mapped` is what
/// Samba's table of groups holds.
pub async fn write_settings(settings: &Settings, mapped: &mut Mapping) -> Result<(), Problem> {
    let of_host = |name| fs::read_to_string(format!("{HOST_ETC}/{name}")).unwrap_or_default();
    let sources = if settings.domain.is_some() { "files winbind" } else { "files" };
    let switch = of_host("nsswitch.conf");
    let hosts = switch.lines().find(|line| line.starts_with("hosts:")).unwrap_or("hosts: files dns");
    write("/etc/nsswitch.conf", &format!("passwd: {sources}\ngroup: {sources}\n{hosts}\n"), 0o644)?;
    let groups = Groups::new(settings, &of_host("group"));
    write("/etc/group", &groups.file(), 0o644)?;
    let mapping = groups.mapping(settings.domain_sid());
    if mapping != *mapped {
        store_group_mapping(mapped, &mapping).await?;
        *mapped = mapping;
    }
    write("/etc/passwd", &settings.passwd(), 0o644)?;
    write(&format!("{DIRECTORY}/private/smbpasswd"), &settings.smbpasswd(), 0o600)?;
    write("/etc/mtab", &settings.mtab(), 0o644)?;
    write(CONFIGURATION, &settings.smb_conf(), 0o644)
}

/// Updates Samba's table of groups, which a running Samba has open. `net groupmap` would take a process for each, which
/// would delay a failover by minutes with a thousand groups.
async fn store_group_mapping(former: &Mapping, records: &Mapping) -> Result<(), Problem> {
    const ACTION: &str = "map the groups";
    let open = if Path::new(GROUP_MAPPING).exists() { "open" } else { "create" };
    let escape = |bytes: &[u8]| bytes.iter().map(|byte| format!("\\{byte:02X}")).collect::<Vec<_>>().concat();
    let store = |(key, value): (&Vec<u8>, &Vec<u8>)| format!("store {} {}\n", escape(key), escape(value));
    let stores: String = records.iter().map(store).collect();
    // A deleted group's name may come back with another GID.
    let deleted = former.keys().filter(|key| !records.contains_key(*key));
    let deletions: String = deleted.map(|key| format!("delete {}\n", escape(key))).collect();
    let script = format!("{open} {GROUP_MAPPING}\n{deletions}{stores}");
    let output = run_with_input(ACTION, &mut Command::new("tdbtool"), &script).await?;
    // Its exit status is always 0.
    let stored = output.matches("Storing key").count();
    if stored == records.len() {
        return Ok(());
    }
    Err(cannot(ACTION)(format!("tdbtool has stored {stored} of {} records", records.len())))
}

/// Returns a command for one of Samba's programs.
pub fn samba(program: &str, arguments: &[&str]) -> Command {
    let mut command = Command::new(program);
    command.arg(format!("--configfile={CONFIGURATION}")).args(arguments).stdin(Stdio::null());
    command
}

/// Like [`run`], with text on the command's standard input.
pub async fn run_with_input(action: &str, command: &mut Command, input: &str) -> Result<String, Problem> {
    write(INPUT, input, 0o600)?;
    let input = rustix::fs::open(INPUT, OFlags::CLOEXEC, Mode::empty()).map_err(cannot(action))?;
    run(action, command.stdin(input)).await
}

/// Runs a command to its end, and returns its output.
pub async fn run(action: &str, command: &mut Command) -> Result<String, Problem> {
    let output = command.output().await.map_err(cannot(action))?;
    if output.status.success() {
        return Ok(String::from_utf8_lossy(&output.stdout).into_owned());
    }
    let text = [output.stderr, output.stdout].join(&b'\n');
    let text = String::from_utf8_lossy(&text);
    let last = text.lines().map(str::trim).rfind(|line| !line.is_empty());
    Err(cannot(action)(last.map_or_else(|| output.status.to_string(), str::to_owned)))
}
