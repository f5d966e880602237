//! The fuzz target for the Windows ACLs that clients send.

use std::collections::BTreeSet;

use types::Acl;
use vfs::{FileAcls, WindowsAcls as _};

use super::ServerAcls;
use super::ndr::Descriptor;

const DOMAIN: &str = "S-1-5-21-1-2-3";

fn inode(is_directory: bool, mode: u32) -> FileAcls {
    let access = Acl::of_mode(mode);
    let default = is_directory.then(|| access.clone());
    FileAcls { is_directory, mode, uid: 70_000, gid: 100_000_513, access, default, windows: None }
}

/// Sets the bytes as the Windows ACL of a file and of a directory. What is shown afterwards must be well-formed.
pub fn windows_acl(bytes: &[u8]) {
    let server = ServerAcls::new(Some(DOMAIN), BTreeSet::new());
    for before in [inode(false, 0o644), inode(true, 0o2775)] {
        let users = server.ambiguous_ids(&before, bytes);
        let Ok(Some(update)) = server.translate(&before, bytes, &users) else { continue };
        let after = FileAcls {
            mode: before.mode & !0o777 | update.access.mode(),
            access: update.access,
            default: update.default,
            windows: Some(bytes.to_vec().into()),
            ..before
        };
        assert!(server.show(&after).is_none_or(|shown| Descriptor::decode(&shown).is_some()));
    }
}

/// Returns valid values.
pub fn windows_acl_examples() -> Vec<Vec<u8>> {
    let server = ServerAcls::new(Some(DOMAIN), BTreeSet::new());
    [inode(false, 0o604), inode(true, 0o750)].iter().filter_map(|file| server.show(file)).collect()
}
