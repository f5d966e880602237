//! Opening files, also while another client creates and removes them.
//!
//! The kernel opens a file in two requests: a lookup, and then an open or a create. If another client changes the name in
//! between, `ESTALE` makes the kernel start again, but only once. The second attempt therefore must not fail in the same way.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use fuser::{FopenFlags, INodeNo};
use parking_lot::Mutex;
use runtime::{Clock, OnError};
use rustix::fs::OFlags;
use rustix::io::Errno;
use tokio::time::Instant;
use types::{AttributeChanges, FileKind, Name, Permissions};
use vfs::{NewFile, Node, OpenMode, Result, Stat, View};

use super::call::Process;
use super::{Found, OpenFile, State, in_removed_directory};

/// How long the kernel may take for the next request of a second attempt.
const RETRY_WINDOW: Duration = Duration::from_secs(2);
/// How often a name may change under one request.
const RACES_MAX: usize = 100;
/// A file server's first reader of a file of this size bypasses the page cache. Most such files are read once, and filling new
/// pages doubles Samba's CPU time.
const STREAMED_BYTES_MIN: u64 = 64 << 20;
const STICKY: u32 = 0o1000;

/// The threads whose open has just failed with `ESTALE`, and when.
#[derive(Default)]
pub(super) struct Retries(Mutex<HashMap<u32, Instant>>);

impl Retries {
    fn expect(&self, thread: u32) {
        let now = Clock::real().now();
        let mut threads = self.0.lock();
        threads.retain(|_, failed| now < *failed + RETRY_WINDOW);
        threads.insert(thread, now);
    }

    fn contains(&self, thread: u32) -> bool {
        self.0.lock().get(&thread).is_some_and(|failed| Clock::real().now() < *failed + RETRY_WINDOW)
    }
}

/// A file that has been opened for a request. It is released when dropped, as after an interruption.
pub(super) struct Opened {
    state: Arc<State>,
    stat: Stat,
    file: Option<OpenFile>,
}

impl Opened {
    /// Hands the file over to the kernel.
    pub(super) fn register(mut self, ino: INodeNo) -> (fuser::FileHandle, FopenFlags) {
        let file = self.file.take().expect("only this method and `drop` take the file");
        // Stale pages have been dropped already.
        let mut flags =
            if file.bypasses_page_cache() { FopenFlags::FOPEN_DIRECT_IO } else { FopenFlags::FOPEN_KEEP_CACHE };
        // The kernel still serializes appends, and writes that extend the file.
        flags.set(
            FopenFlags::FOPEN_PARALLEL_DIRECT_WRITES,
            file.prefers_direct_io && file.flags.contains(OFlags::DIRECT),
        );
        self.state.inodes.open(ino, &self.stat, file.is_writer());
        (self.state.files.insert(file), flags)
    }
}

impl Drop for Opened {
    fn drop(&mut self) {
        if let Some(file) = self.file.take() {
            let vfs = Arc::clone(&self.state.vfs);
            self.state.tasks.spawn("release", OnError::Log, async move { vfs.release(&file.handle).await });
        }
    }
}

impl State {
    fn opened(self: &Arc<Self>, stat: Stat, handle: vfs::FileHandle, flags: OFlags) -> Opened {
        // Samba opens every file for reading too.
        let only_writes = flags.contains(OFlags::WRONLY) || (self.is_for_server && flags.contains(OFlags::CREATE));
        // With `O_DIRECT` alone, the kernel would lock the file for each write, and ask for its attributes before the next read.
        let writes_directly = flags.contains(OFlags::DIRECT | OFlags::RDWR);
        let prefers_direct_io = (only_writes || writes_directly || self.is_streamed(&stat, flags))
            && self.has_coherent_direct_io.load(Ordering::Relaxed);
        let file = OpenFile { handle, flags, prefers_direct_io, appending: tokio::sync::Mutex::default() };
        Opened { state: Arc::clone(self), stat, file: Some(file) }
    }

    fn is_streamed(&self, file: &Stat, flags: OFlags) -> bool {
        self.is_for_server
            && file.attributes.size >= STREAMED_BYTES_MIN
            && !flags.intersects(OFlags::WRONLY | OFlags::RDWR)
            && self.numbers.number(file.node).is_ok_and(|ino| self.inodes.note_reader(ino))
    }

    /// Looks up a name. For a second attempt to open it, keeps the file from being deleted until the open arrives.
    pub(super) async fn lookup_for(self: &Arc<Self>, thread: u32, parent: Node, name: &Name) -> Result<Stat> {
        for _ in 0..RACES_MAX {
            let stat = self.vfs.lookup(parent, &self.stored_name(parent, name).await?).await?;
            if stat.attributes.kind != FileKind::File || !self.retries.contains(thread) {
                return Ok(stat);
            }
            match self.vfs.open(stat.node, OpenMode::Write).await {
                Ok((stat, handle)) => {
                    self.retries.0.lock().remove(&thread);
                    let pinned = self.opened(stat.clone(), handle, OFlags::RDONLY);
                    self.tasks.spawn("keep a file open", OnError::Log, async move {
                        Clock::real().sleep(RETRY_WINDOW).await;
                        drop(pinned);
                    });
                    return Ok(stat);
                }
                Err(error) if error.0 == Errno::STALE => {}
                Err(_) => return Ok(stat),
            }
        }
        Err(Errno::STALE.into())
    }

    pub(super) async fn open(self: &Arc<Self>, thread: u32, ino: INodeNo, flags: OFlags) -> Result<Opened> {
        let result = self.open_node(self.node(ino)?, flags).await;
        if result.as_ref().is_err_and(|error| error.0 == Errno::STALE) {
            self.retries.expect(thread);
        }
        result
    }

    async fn open_node(self: &Arc<Self>, node: Node, flags: OFlags) -> Result<Opened> {
        let wanted = open_permissions(flags);
        let mode = if wanted.contains(Permissions::WRITE) { OpenMode::Write } else { OpenMode::Read };
        if node.view != View::Head && mode == OpenMode::Write {
            return Err(Errno::ROFS.into());
        }
        self.vfs.check_open(node, wanted).await?;
        let (stat, handle) = self.vfs.open(node, mode).await?;
        if stat.attributes.nlink > 1
            && wanted.contains(Permissions::READ)
            && let Some((clients, client)) = self.clients.as_ref().zip(handle.opener().and_then(|opener| opener.relay))
        {
            clients.note_linked_open(client, node.lin);
        }
        let opened = self.opened(stat, handle, flags);
        let ino = self.numbers.number(node)?;
        self.revalidate(ino, &opened.stat).await;
        // `tar --sparse` reads nothing of a file without allocated bytes.
        if opened.stat.attributes.allocated == 0 && opened.stat.attributes.size > 0 {
            self.fill_mapped_holes(ino).await;
        }
        Ok(opened)
    }

    pub(super) async fn create_and_open(
        self: &Arc<Self>,
        caller: Process,
        parent: INodeNo,
        name: Name,
        new: NewFile,
        flags: OFlags,
    ) -> Result<(Found, Opened)> {
        let parent = self.node(parent)?;
        let new = self.with_umask(new);
        for _ in 0..RACES_MAX {
            let opened = match self.vfs.create_and_open(parent, name.clone(), new.clone()).await {
                Ok((stat, handle)) => self.opened(stat, handle, flags),
                Err(error) if error.0 != Errno::EXIST || flags.contains(OFlags::EXCL) => {
                    return Err(in_removed_directory(error));
                }
                // Another client created the file after the kernel's lookup.
                Err(_) => match Box::pin(self.open_existing(caller, parent, &name, flags)).await {
                    Ok(Some(opened)) => opened,
                    Ok(None) => break,
                    Err(error) if [Errno::NOENT, Errno::STALE].contains(&error.0) => continue,
                    Err(error) => return Err(error),
                },
            };
            return Ok((self.found(parent, &name, opened.stat.clone()).await?, opened));
        }
        self.retries.expect(caller.thread);
        Err(Errno::STALE.into())
    }

    /// Opens a file in place of creating it. The kernel then neither checks permissions nor truncates it, so this returns `None`
    /// for all but the plainest case, which leaves the decision to the kernel.
    async fn open_existing(
        self: &Arc<Self>,
        caller: Process,
        parent: Node,
        name: &Name,
        flags: OFlags,
    ) -> Result<Option<Opened>> {
        let file = self.vfs.lookup(parent, name).await?;
        let attributes = &file.attributes;
        let who = caller.credentials();
        let truncates = flags.contains(OFlags::TRUNC);
        let wanted = open_permissions(flags) | if truncates { Permissions::WRITE } else { Permissions::NONE };
        // `fs.protected_regular` guards other users' files in sticky directories.
        let is_plain = attributes.kind == FileKind::File
            && types::without_set_id(attributes.mode) == attributes.mode
            && (who.uid == attributes.uid || self.vfs.stat(parent).await?.attributes.mode & STICKY == 0)
            && (self.vfs.is_pinned() || who.may(attributes, self.vfs.access_acl(file.node).await?.as_ref(), wanted));
        if !is_plain {
            return Ok(None);
        }
        let mut opened = self.open_node(file.node, flags).await?;
        if truncates {
            let changes = AttributeChanges { size: Some(0), ..AttributeChanges::default() };
            opened.stat = self.vfs.set_attributes(file.node, changes).await?;
        }
        Ok(Some(opened))
    }
}

fn open_permissions(flags: OFlags) -> Permissions {
    match (flags.contains(OFlags::WRONLY), flags.contains(OFlags::RDWR)) {
        (_, true) => Permissions::READ | Permissions::WRITE,
        (true, false) => Permissions::WRITE,
        (false, false) => Permissions::READ,
    }
}
