//! Resolves the path in an admin's request. Symbolic links are refused, because any user could have made one to
//! redirect a change of permissions.

use namespace::{Accessor, View};
use types::{ErrorKind, FileKind, Lin, Name};
use wire::{ErrorCode, Failure, invalid_setting};

use crate::Result;

/// The longest path, in bytes: Linux's `PATH_MAX`.
const LENGTH_MAX: usize = 4096;

/// An absolute path, with the inodes of those leading components that exist.
pub struct Walk {
    names: Vec<Name>,
    /// The inode of the root directory, followed by that of each component that exists.
    pub lins: Vec<Lin>,
}

impl Walk {
    /// Resolves as much of `path` as exists. Fails with `Leased` if a mount may have buffered changes to a directory on
    /// the way; the caller must then recall the lease and try again.
    pub fn read(view: &View, path: &[u8]) -> Result<Self> {
        if !path.starts_with(b"/") || path.len() > LENGTH_MAX {
            return Err(invalid_setting(format!("the path must be absolute, and at most {LENGTH_MAX} bytes")).into());
        }
        let names = types::path_components(path).map(|name| Name::new(name.to_vec()));
        let names = names.collect::<Result<_, _>>().map_err(invalid_setting)?;
        let mut walk = Self { names, lins: vec![Lin::ROOT] };
        loop {
            view.check_leases(Accessor::default(), [walk.last()])?;
            let Some(name) = walk.missing().first() else { return Ok(walk) };
            let entry = match view.lookup(walk.last(), name) {
                Err(failure) if failure.kind() == ErrorKind::NotFound => return Ok(walk),
                found => found?,
            };
            walk.lins.push(entry.lin);
            let problem = match entry.kind {
                FileKind::Symlink => "is a symbolic link: give the path that it leads to",
                FileKind::Directory => continue,
                _ if walk.missing().is_empty() => continue,
                _ => "is not a directory",
            };
            return Err(invalid_setting(format!("{} {problem}", walk.text(walk.lins.len() - 1))).into());
        }
    }

    /// Like [`Self::read`], for a path that must exist.
    pub fn existing(view: &View, path: &[u8]) -> Result<Self> {
        let walk = Self::read(view, path)?;
        if walk.missing().is_empty() {
            return Ok(walk);
        }
        let message = format!("{} does not exist", walk.text(walk.lins.len()));
        Err(Failure::new(ErrorKind::NotFound, ErrorCode::FileError, message).into())
    }

    /// Returns the last inode that exists.
    pub fn last(&self) -> Lin {
        self.lins.last().copied().unwrap_or(Lin::ROOT)
    }

    /// Returns the trailing components of the path that do not exist.
    pub fn missing(&self) -> &[Name] {
        self.names.get(self.lins.len() - 1..).unwrap_or_default()
    }

    /// Returns the path of the first `depth` names.
    pub fn path(&self, depth: usize) -> Vec<u8> {
        let names: Vec<_> = self.names.iter().take(depth).map(Name::as_bytes).collect();
        [b"/".to_vec(), names.join(&b'/')].concat()
    }

    fn text(&self, depth: usize) -> String {
        client::printable(&self.path(depth))
    }
}
