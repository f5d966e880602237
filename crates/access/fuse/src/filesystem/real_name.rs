//! Tells Samba's `glusterfs_fuse` module the case in which a name is stored. Samba would otherwise read the whole directory whenever it
//! misses a name, as it does before every creation.

use std::ffi::OsStr;

use fuser::INodeNo;
use rustix::io::Errno;
use vfs::Result;

use super::State;

/// The module reads this extended attribute of the directory, with the name appended.
const PREFIX: &str = "glusterfs.get_real_filename:";

impl State {
    /// Returns the name that a request for an extended attribute asks about, if it is the module's.
    pub(super) fn asked_name(&self, attribute: &OsStr) -> Option<String> {
        attribute.to_str()?.strip_prefix(PREFIX).filter(|_| self.is_for_server).map(str::to_owned)
    }

    /// Returns the stored name as a C string. `EOPNOTSUPP` makes Samba read the directory; it takes any other error for absence.
    pub(super) async fn real_name(&self, directory: INodeNo, name: &str) -> Result<Vec<u8>> {
        // `catia` does not translate its substitutes in this request.
        if name.contains(|letter| ('\u{f020}'..='\u{f027}').contains(&letter)) {
            return Err(Errno::OPNOTSUPP.into());
        }
        match self.vfs.find_ignoring_case(self.node(directory)?, name).await {
            Ok(None) => Err(Errno::NODATA.into()),
            // Beyond ASCII, Samba pairs fewer letters than Unicode does, so it must decide itself.
            Ok(Some(found)) if found.as_bytes().eq_ignore_ascii_case(name.as_bytes()) => {
                Ok([found.as_bytes(), b"\0"].concat())
            }
            _ => Err(Errno::OPNOTSUPP.into()),
        }
    }
}
