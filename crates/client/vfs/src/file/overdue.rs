//! The writes of a file server's client that has not answered the break of its [lease](crate::lease::client_caches) in time.
//!
//! The server notes the state of the file and gives way. The client's next write waits until the server has its lease again. If
//! another session has changed the file by then, or holds a lock on it, the writes go to a conflict copy, like [pages](super::mapped).

use std::time::Duration;

use types::{Attributes, LeaseMode, Lin};

use super::{OpenFile, OpenMode};
use crate::{Node, Requester, Result, Vfs};

/// A recall waits this long for the writes that have been accepted.
const FLUSH_WAIT_MAX: Duration = Duration::from_millis(1500);

/// The state of a file whose cached writes are suspended.
pub enum Overdue {
    /// The earlier writes are being committed.
    Flushing,
    /// The attributes that they have left. If those are unknown, the file counts as changed.
    Flushed(Option<Attributes>),
}

impl Vfs {
    /// Holds back the further writes of the clients that may have cached some.
    pub(crate) async fn suspend_cached_writes(&self, lin: Lin) {
        let Some(file) = self.open_file(Node::head(lin)) else { return };
        {
            let mappings = &mut file.writes.lock().mappings;
            if !mappings.is_writable || mappings.overdue.is_some() {
                return;
            }
            mappings.overdue = Some(Overdue::Flushing);
        }
        let flush = async {
            self.write_back(&file).await.ok()?;
            Some(self.fetch_inode(Node::head(lin), false).await.ok()?.attributes)
        };
        let attributes = self.clock.timeout(FLUSH_WAIT_MAX, Box::pin(flush)).await.ok().flatten();
        file.writes.lock().mappings.overdue = Some(Overdue::Flushed(attributes));
    }

    /// Protects the cache of the client that is opening a file, if it may have one.
    pub(super) async fn prepare_client_cache(&self, file: &OpenFile, mode: OpenMode) {
        if self.may_cache(Requester::current().as_ref()) {
            // A client's lease covers its earlier handles too.
            let may_write = mode == OpenMode::Write || file.writes.lock().mappings.is_writable;
            self.protect_client_cache(file.lin, if may_write { LeaseMode::Exclusive } else { LeaseMode::Shared }).await;
            self.resume_cached_writes(file.lin).await;
        }
    }

    /// Ends the suspension of a file's writes, if there is one, and decides where those of its present handles belong.
    pub(crate) async fn resume_cached_writes(&self, lin: Lin) {
        let Some(file) = self.open_file(Node::head(lin)) else { return };
        let before = match &file.writes.lock().mappings.overdue {
            Some(Overdue::Flushed(attributes)) => attributes.clone(),
            _ => return,
        };
        Box::pin(self.protect_client_cache(lin, LeaseMode::Exclusive)).await;
        let is_untouched = Requester::scope_of(None, Box::pin(self.is_untouched(before))).await.unwrap_or(false);
        let mappings = &mut file.writes.lock().mappings;
        // A concurrent write may have decided first.
        if mappings.overdue.take_if(|it| matches!(it, Overdue::Flushed(_))).is_some() && !is_untouched {
            mappings.note_conflict(None);
        }
    }

    /// The revision would not do, because Samba changes extended attributes by itself.
    async fn is_untouched(&self, before: Option<Attributes>) -> Result<bool> {
        let Some(before) = before else { return Ok(false) };
        let now = self.fetch_inode(Node::head(before.lin), false).await?.attributes;
        let locks = self.client.locks(before.lin).await?;
        let is_locked = locks.iter().any(|lock| lock.held.session != self.sessions.id());
        Ok(now.mtime == before.mtime && now.size == before.size && now.nlink > 0 && !is_locked)
    }
}
