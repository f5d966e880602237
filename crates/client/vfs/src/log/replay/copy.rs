//! Naming and creating conflict copies.

use client::{ClientError, Parts, Session};
use rustix::io::Errno;
use types::{Acl, Change, Create, FileKind, Lin, Name, NewInode, OperationError, Timestamp};
use wire::Requester;

use super::COLLISIONS_MAX;
use super::plan::conflict_name;
use crate::fail_stop::utc_label;
use crate::lease::tree::Entry;
use crate::log::queue::{Body, Record};
use crate::log::sender::ACTION;
use crate::{Result, Vfs};

impl Vfs {
    /// Clones a file under a conflict name outside a replay, and reports the conflict. Returns the copy.
    pub(crate) async fn create_conflict_copy(&self, lin: Lin) -> Result<Lin> {
        let original = self.after_log(|session| async move { describe_copy(&session, lin).await }).await?;
        let time = self.now();
        let tag = conflict_tag(time);
        for collisions in 0..COLLISIONS_MAX {
            let create = Create { name: conflict_name(&original.name, &tag, collisions), ..original.clone() };
            let copy = match self.commit_clone(lin, &create).await {
                Err(error) if error.0 == Errno::EXIST => continue,
                result => result?,
            };
            let body = Body::Change(Change::Create(create));
            let requester = Requester::current();
            self.report_conflict(&Record {
                sequence: 0,
                body,
                time,
                requester,
                affected: vec![copy],
                is_append: false,
            });
            return Ok(copy);
        }
        Err(Errno::EXIST.into())
    }

    async fn commit_clone(&self, source: Lin, create: &Create) -> Result<Lin> {
        let stamp = self.attributes.stamp();
        let clone = |session: Session| async move { session.clone_file(source, None, create.clone()).await };
        let result = self.after_log(clone).await.map(|copy| copy.lin);
        let entry = result.map(|lin| Entry::Present { lin, kind: FileKind::File });
        self.replace_entry(create.parent, &create.name, stamp, entry);
        self.invalidate_attributes(create.parent);
        result
    }
}

/// Returns the host and the time, for conflict names.
pub fn conflict_tag(time: Timestamp) -> String {
    let host = rustix::system::uname().nodename().to_string_lossy().replace(['/', char::REPLACEMENT_CHARACTER], "-");
    format!("{host}-{}", utc_label(time))
}

/// Returns the creation of an empty file with the directory, name, owner and permissions of an existing one.
pub async fn describe_copy(session: &Session, lin: Lin) -> Result<Create, ClientError> {
    let original = session.client().describe(lin, Parts { xattrs: true, content: false }, None).await?;
    let link = session.client().links(lin, None).await?.pop();
    let Some((parent, Ok(name))) = link.map(|(parent, name)| (parent, Name::new(name))) else {
        return Err(ClientError::Rejected { action: ACTION, failure: OperationError::NoInode { lin }.into() });
    };
    let inode = NewInode {
        uid: original.attributes.uid,
        gid: original.attributes.gid,
        xattrs: original.xattrs.into_iter().filter(|(name, _)| name == Acl::ACCESS).collect(),
        ..NewInode::new(FileKind::File, original.attributes.mode & 0o777)
    };
    Ok(Create::new(parent, name, inode))
}
