//! The shell commands that mount an export.

use std::net::SocketAddr;

use types::shell_word;
use wire::v1;

use crate::{Client, Result};

/// The ways to mount an export at `/mnt/NAME`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MountCommands {
    /// With `holdfast mount`.
    pub fuse: String,
    /// One for each server; none unless the export admits NFS clients.
    pub nfs: Vec<String>,
    /// The SMB share, if the export is one.
    pub smb: Option<SmbShare>,
}

/// How SMB clients reach an export.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SmbShare {
    /// `smb://HOST/NAME`, for desktops.
    pub url: String,
    /// The command for Linux.
    pub mount: String,
}

impl MountCommands {
    /// Returns the commands, given the result of [`Client::nfs_servers`].
    pub fn new(export: &v1::Export, nfs_servers: &[String]) -> Self {
        let servers = nfs_servers.iter().filter(|_| export.nfs);
        Self {
            fuse: format!("holdfast mount {} --export {}", mount_point(export), shell_word(&export.name)),
            nfs: servers.filter_map(|server| nfs_command(export, server)).collect(),
            smb: (!export.smb_address.is_empty()).then(|| smb_share(export)),
        }
    }
}

impl Client {
    /// Returns each `HOST:PORT` that serves NFS. Floating addresses come first, because they outlive a node.
    pub async fn nfs_servers(&self) -> Result<Vec<String>> {
        let nodes = self.status().await?.nodes;
        let floating = self.floating_addresses().await?.into_iter().filter_map(|address| {
            let holder =
                nodes.iter().find(|status| status.node.as_ref().is_some_and(|node| node.name == address.node))?;
            let port = holder.nfs_address.rsplit_once(':')?.1.parse().ok()?;
            let ip = address.address.split('/').next()?.parse().ok()?;
            Some(SocketAddr::new(ip, port).to_string())
        });
        let fixed = nodes.iter().map(|node| node.nfs_address.clone()).filter(|address| !address.is_empty());
        Ok(floating.chain(fixed).collect())
    }
}

/// Linux negotiates the version, and needs to be told only what is unusual.
fn nfs_command(export: &v1::Export, address: &str) -> Option<String> {
    let (host, port) = address.rsplit_once(':')?;
    let options = match (port, export.read_only) {
        ("2049", false) => String::new(),
        ("2049", true) => "-o ro ".to_owned(),
        (_, false) => format!("-o port={port} "),
        (_, true) => format!("-o port={port},ro "),
    };
    Some(format!("mount -t nfs {options}{} {}", shell_word(&format!("{host}:{}", export.path)), mount_point(export)))
}

fn smb_share(export: &v1::Export) -> SmbShare {
    let name = &export.name;
    // `smb_host` is empty while the server's address is unknown.
    let smb_address = if export.smb_host.is_empty() { &export.smb_address } else { &export.smb_host };
    let host = if smb_address.contains(':') { format!("[{smb_address}]") } else { smb_address.clone() };
    let source = shell_word(&format!("//{smb_address}/{name}"));
    SmbShare {
        url: format!("smb://{host}/{}", percent_encoded(name)),
        mount: format!("mount -t cifs -o \"username=$USER\" {source} {}", mount_point(export)),
    }
}

/// Encodes a segment of a URL's path (RFC 3986, section 2.1).
fn percent_encoded(segment: &str) -> String {
    let encode = |byte: u8| match byte.is_ascii_alphanumeric() || b"-._~$@".contains(&byte) {
        true => char::from(byte).to_string(),
        false => format!("%{byte:02X}"),
    };
    segment.bytes().map(encode).collect()
}

fn mount_point(export: &v1::Export) -> String {
    shell_word(&format!("/mnt/{}", export.name))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mount_command_is_ready_for_a_shell() {
        let export = v1::Export { name: "home".to_owned(), path: "/home".to_owned(), ..Default::default() };
        assert_eq!(nfs_command(&export, "nas-1:2049").unwrap(), "mount -t nfs nas-1:/home /mnt/home");
        let export = v1::Export { path: "/Ann's files".to_owned(), read_only: true, ..export };
        let command = nfs_command(&export, "[::1]:7").unwrap();
        assert!(command.ends_with(r"-o port=7,ro '[::1]:/Ann'\''s files' /mnt/home"), "{command}");
        let export = v1::Export { name: "Old scans$".to_owned(), ..export };
        assert_eq!(MountCommands::new(&export, &[]).fuse, "holdfast mount '/mnt/Old scans$' --export 'Old scans$'");
    }

    #[test]
    fn only_enabled_protocols_have_commands() {
        let export =
            v1::Export { name: "home".to_owned(), smb_address: "2001:db8::1".to_owned(), ..Default::default() };
        let commands = MountCommands::new(&export, &["nas-1:2049".to_owned()]);
        assert!(commands.nfs.is_empty());
        assert_eq!(commands.smb.unwrap().url, "smb://[2001:db8::1]/home");
        let export = v1::Export { name: "Büro R&D #1".to_owned(), ..export };
        assert!(MountCommands::new(&export, &[]).smb.unwrap().url.ends_with("/B%C3%BCro%20R%26D%20%231"));
    }
}
