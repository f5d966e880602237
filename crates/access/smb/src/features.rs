//! The settings that depend on the installed Samba. They are arguments of `smbd`, so that they stay the same while it runs.

use crate::process::{has_library, samba_version};
use crate::status::RECOMMENDED_SAMBA;

/// The modules that every server loads.
pub const MODULES: &str = "full_audit catia fruit streams_xattr acl_xattr shadow_copy2";
/// Earlier versions refuse the option for directory leases.
const DIRECTORY_LEASES_SINCE: (u32, u32) = (4, 22);

/// Returns whether a version, such as `4.17.12-Debian`, is known to precede a major and minor number.
pub fn is_before(version: &str, release: (u32, u32)) -> bool {
    let mut numbers = version.split('.').map_while(|number| number.parse::<u32>().ok());
    numbers.next().zip(numbers.next()).is_some_and(|own| own < release)
}

/// Returns whether the server can break the leases of a version. That relies on the file IDs that its `smbstatus` prints.
pub fn can_break_leases(version: &str) -> bool {
    !is_before(version, RECOMMENDED_SAMBA)
}

pub async fn smbd_arguments() -> Vec<String> {
    let mut arguments = Vec::new();
    // It asks the mount for the stored case of a name, and needs nothing of GlusterFS.
    if has_library("samba/vfs/glusterfs_fuse.so") {
        arguments.push(format!("--option=vfs objects={MODULES} glusterfs_fuse"));
    } else {
        tracing::warn!(
            "creating files in large directories is slow: install samba-vfs-glusterfs, and restart holdfastd"
        );
    }
    // Samba would grant them in every share, even one without oplocks.
    if !samba_version().await.is_some_and(|version| is_before(&version, DIRECTORY_LEASES_SINCE)) {
        arguments.push("--option=smb3 directory leases=no".to_owned());
    }
    arguments
}
