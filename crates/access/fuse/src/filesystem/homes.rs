//! The homes of a file server's share: a private directory for each account, in the share's root
//! (docs/protocols/access.md#homes-and-recycle-bins).

use std::ffi::OsStr;
use std::process::{Command, Stdio};
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use fuser::INodeNo;
use rustix::io::Errno;
use types::{Acl, Create, FileKind, Name, NewInode, Protocol};
use vfs::{Node, Relay, Requester, Result, Stat};

use super::call::Process;
use super::{Lookup, State};
use crate::convert;

const PRIVATE: u32 = 0o700;
/// Samba replaces these by `_` when it substitutes a user's name in a path.
const UNSAFE_IN_NAMES: [char; 6] = ['$', '`', '"', '\'', ';', '%'];

impl State {
    /// Returns whether the entries of a directory are homes.
    pub(super) fn has_homes_in(&self, directory: INodeNo) -> bool {
        directory == INodeNo::ROOT && self.has_homes.load(Ordering::Relaxed)
    }

    /// Like [`Self::lookup`], in the share's root. It creates the caller's own home if that is missing.
    pub(super) async fn lookup_home(&self, caller: Process, name: &OsStr) -> Result<Lookup> {
        let root = self.node(INodeNo::ROOT)?;
        let name = convert::name(name)?;
        let stat = match self.vfs.lookup(root, &name).await {
            Err(error) if error.0 == Errno::NOENT => {
                if caller.uid == 0 || account_name(caller.uid).await? != name {
                    // A cached absence would keep the owner's lookup from arriving here.
                    return Ok(Err(Duration::ZERO));
                }
                self.create_home(root, &name, caller).await?
            }
            found => found?,
        };
        self.found(root, &name, stat).await.map(Ok)
    }

    async fn create_home(&self, root: Node, name: &Name, owner: Process) -> Result<Stat> {
        if !crate::can_hold_homes(&self.vfs.stat(root).await?.attributes) {
            return Err(Errno::ACCESS.into());
        }
        let inode = NewInode {
            uid: owner.uid,
            gid: owner.gid,
            xattrs: vec![(Bytes::from_static(Acl::DEFAULT), Acl::of_mode(PRIVATE).encode())],
            ..NewInode::new(FileKind::Directory, PRIVATE)
        };
        self.create_as_node(root, name, inode).await
    }

    /// Creates a directory that inherits nothing. If another request has just taken the name, returns what that has created.
    pub(super) async fn create_as_node(&self, parent: Node, name: &Name, inode: NewInode) -> Result<Stat> {
        as_node(Box::pin(async {
            match self.vfs.commit_create(Create::new(parent.lin, name.clone(), inode)).await {
                Err(error) if error.0 == Errno::EXIST => self.vfs.lookup(parent, name).await,
                created => created,
            }
        }))
        .await
    }
}

/// Runs requests that no export confines, and that the file audit attributes to the cluster. No user's undo reverts them.
pub(super) fn as_node<F: Future>(work: F) -> impl Future<Output = F::Output> {
    let relay = Relay { protocol: Protocol::Internal, uid: None, address: None, is_confined: false };
    Requester::attributed(relay).scope(work)
}

/// Returns the name of a local or domain account as Samba's `%u` spells it, or the UID if there is no such account.
pub(super) async fn account_name(uid: u32) -> Result<Name> {
    let mut command = Command::new("getent");
    command.args(["passwd", &uid.to_string()]).stdin(Stdio::null());
    let output = runtime::blocking(move || command.output()).await.map_err(|_| Errno::IO)?;
    let entry = String::from_utf8_lossy(&output.stdout);
    let name = entry.split_once(':').map_or_else(|| uid.to_string(), |(name, _)| name.replace(UNSAFE_IN_NAMES, "_"));
    Ok(Name::new(name).map_err(|_| Errno::INVAL)?)
}
