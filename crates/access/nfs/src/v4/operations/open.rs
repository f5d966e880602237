//! Opens and share reservations (docs/protocols/access.md#nfs-state).
//!
//! An open file is a handle in the client's session. An open that denies access also holds a shared whole-file lock, whose owner
//! has the denied modes in its lowest bits. Each open is committed first and checked afterwards, so that of two that conflict, at
//! least one sees the other.

use std::sync::Arc;

use bytes::Bytes;
use nfs3_types::nfs3::createverf3;
use types::{AttributeChanges, Change, FileKind, Lin, Lock, LockKind, LockMode, LockRange, Permissions, SessionId};
use vfs::{Node, Stat, View};

use super::{Compound, Object, change, change_after, directory_stat};
use crate::procedures::{Context, verifier_times};
use crate::v4::attributes::{NewAttributes, SIZE, TIME_ACCESS, TIME_MODIFY};
use crate::v4::client::{ClientGuard, LABEL_PREFIX};
use crate::v4::files::{BOTH, FileState, Kind, READ, Share, WRITE};
use crate::v4::request::{Claim, CreateMode, Open};
use crate::v4::status::{Result, Status};
use crate::v4::xdr::{Bitmap, StateId};

/// The bits of a reservation's owner that hold the denied modes.
const DENY_BITS: u64 = BOTH as u64;

/// The file that an `OPEN` has found or created.
struct Target {
    stat: Stat,
    is_created: bool,
    /// The directory's change attribute, before and after.
    directory_changes: (u64, u64),
    /// The size that the file is to have.
    size: Option<u64>,
    attributes_set: Bitmap,
}

impl Target {
    fn existing(stat: Stat) -> Self {
        Self { stat, is_created: false, directory_changes: (0, 0), size: None, attributes_set: Bitmap::default() }
    }
}

impl Compound<'_> {
    pub(super) async fn open(&mut self, Open { share, wanted_delegation, owner, create, claim }: Open) -> Result<()> {
        const LOCKTYPE_POSIX: u32 = 4;
        let client = self.client()?;
        let is_reclaim = matches!(claim, Claim::Previous);
        if !is_reclaim && !client.has_reclaimed() {
            return Err(Status::GRACE);
        }
        if let (Object::Pseudo(_), Claim::Name(name)) = (self.object()?, &claim) {
            return self.lookup(name.clone()).await.and(Err(Status::ISDIR));
        }
        let (context, node) = self.inode(Status::ISDIR)?;
        let mut target = match claim {
            Claim::Name(name) => find_or_create(&context, node, name, create).await?,
            Claim::Handle | Claim::Previous => Target::existing(context.access.stat(node).await?),
        };
        let node = target.stat.node;
        check_open(&context, &target.stat, share.access, target.is_created || is_reclaim).await?;
        if target.size.is_some() && !target.is_created && share.access & WRITE == 0 {
            return Err(Status::INVAL);
        }

        let mut guard = client.lock().await?;
        client.use_export(context.export_id, self.peer);
        if is_reclaim {
            check_reclaim(&mut guard, &context, node).await?;
        }
        let owner = self.server.v4.hash("open owner", &[&owner]) & !DENY_BITS;
        let previous = client.files.lock().of(node).find(|state| state.owner == owner && state.share().is_some());
        let held = previous.and_then(|state| state.share()).unwrap_or_default();
        let kind = Kind::Open(held.union(share));
        let state = match previous {
            Some(previous) => FileState { kind, ..previous },
            None => guard.add_state(node, owner, kind)?,
        };
        client.files.lock().update(state);
        let opened = async {
            self.register(&mut guard, &context, state, previous).await?;
            // Only an open that no reservation denies may truncate.
            let changes = AttributeChanges { size: target.size, ..AttributeChanges::default() };
            Ok(context.change_attributes(&target.stat, changes).await?)
        };
        let opened: Result<Stat> = Box::pin(opened).await;
        target.stat = match (opened, previous) {
            (Ok(stat), _) => stat,
            (Err(status), Some(previous)) => {
                client.files.lock().update(previous);
                guard.release(release_reservation(&state, held.deny)).await;
                return Err(status);
            }
            (Err(status), None) => {
                close(&mut guard, state).await;
                return Err(status);
            }
        };
        if let Some(previous) = previous {
            guard.release(release_reservation(&previous, held.union(share).deny)).await;
        }
        let id = client.files.lock().advance(state);
        self.set_current(Object::Inode(context, node), Some(target.stat));
        self.return_state(id);
        let (before, after) = target.directory_changes;
        self.output.change_info(before, after).u32(LOCKTYPE_POSIX).bitmap(target.attributes_set);
        self.decline_delegation(wanted_delegation);
        Ok(())
    }

    /// Commits what an open has gained since `previous`, and checks it against all others.
    async fn register(
        &self,
        guard: &mut ClientGuard<'_>,
        context: &Context<'_>,
        state: FileState,
        previous: Option<FileState>,
    ) -> Result<()> {
        let node = state.node;
        let share = state.share().unwrap_or_default();
        if node.view != View::Head {
            return Ok(());
        }
        let is_first = previous.is_none() && guard.client.files.lock().of(node).count() == 1;
        if is_first {
            guard.execute(&context.access, Change::OpenHandle { lin: node.lin }).await?;
        }
        reserve(guard, context, &state).await?;
        let own = guard.client.session_id().map(|session| (session, Some(state.owner)));
        if is_denied(context, node, share.access, own).await? {
            return Err(Status::SHARE_DENIED);
        }
        if share.deny != 0 && self.access_of_others(context, &state).await? & share.deny != 0 {
            return Err(Status::SHARE_DENIED);
        }
        Ok(())
    }

    /// Returns the modes in which others have a file open. A handle does not tell its mode, so unless it belongs to a client of
    /// this node, it counts as both.
    async fn access_of_others(&self, context: &Context<'_>, own: &FileState) -> Result<u8> {
        let openers = Box::pin(context.access.all_openers(own.node)).await?;
        let clients: Vec<_> = self.server.v4.registry.lock().clients().map(Arc::clone).collect();
        let access_in = |session| {
            let client = clients.iter().find(|client| client.session_id() == Some(session) && !client.is_lost());
            client.map_or(BOTH, |client| {
                let files = client.files.lock();
                let others = files.of(own.node).filter(|state| state.id.other != own.id.other);
                others.filter_map(|state| state.share()).fold(0, |access, share| access | share.access)
            })
        };
        Ok(openers.into_iter().map(access_in).fold(0, |all, access| all | access))
    }

    fn decline_delegation(&mut self, wanted: u8) {
        const WANT_NO_PREFERENCE: u8 = 0;
        const WANT_NO_DELEG: u8 = 4;
        const WANT_CANCEL: u8 = 5;
        const NONE: u32 = 0;
        const NONE_WITH_REASON: u32 = 3;
        const NOT_WANTED: u32 = 0;
        const NOT_SUPPORTED: u32 = 3;
        const CANCELLED: u32 = 7;
        match wanted {
            WANT_NO_PREFERENCE => self.output.u32(NONE),
            WANT_NO_DELEG => self.output.u32(NONE_WITH_REASON).u32(NOT_WANTED),
            WANT_CANCEL => self.output.u32(NONE_WITH_REASON).u32(CANCELLED),
            _ => self.output.u32(NONE_WITH_REASON).u32(NOT_SUPPORTED),
        };
    }

    pub(super) async fn downgrade(&mut self, id: StateId, share: Share) -> Result<()> {
        let (context, node) = self.inode(Status::ISDIR)?;
        let client = self.client()?;
        let mut guard = client.lock().await?;
        let previous = client.files.lock().get_for(self.cursor()?.resolve(id)?, node)?;
        let held = previous.share().ok_or(Status::BAD_STATEID)?;
        if held.union(share) != held {
            return Err(Status::INVAL);
        }
        let state = FileState { kind: Kind::Open(share), ..previous };
        if let Err(status) = reserve(&mut guard, &context, &state).await {
            guard.release(release_reservation(&state, held.deny)).await;
            return Err(status);
        }
        guard.release(release_reservation(&previous, share.deny)).await;
        let id = client.files.lock().advance(state);
        self.return_state(id);
        Ok(())
    }

    pub(super) async fn close(&mut self, id: StateId) -> Result<()> {
        let (context, node) = self.inode(Status::ISDIR)?;
        let client = self.client()?;
        // The next holder of a lock or reservation must see the writes. A failure changes the write verifier.
        context.access.vfs().write_back_node(node).await;
        let mut guard = client.lock().await?;
        let state = client.files.lock().get_for(self.cursor()?.resolve(id)?, node)?;
        state.share().ok_or(Status::BAD_STATEID)?;
        close(&mut guard, state).await;
        self.return_state(StateId::INVALID);
        Ok(())
    }

    /// Releases what the client has not reclaimed.
    pub(super) async fn reclaim_complete(&mut self) -> Result<()> {
        let client = self.client()?;
        let mut guard = client.lock().await?;
        if client.has_reclaimed() {
            return Err(Status::COMPLETE_ALREADY);
        }
        let mut releases = Vec::new();
        for (lin, locks) in guard.files_in_cluster().await? {
            let states: Vec<_> = client.files.lock().of(Node::head(lin)).collect();
            for lock in &locks {
                let Lock { kind, owner, .. } = *lock;
                if !states.iter().any(|state| lock_of(state) == Some((kind, owner))) {
                    releases.push(unlock(lin, kind, owner));
                } else if kind == LockKind::Range {
                    let ranges = guard.unreclaimed(lin, lock).into_iter();
                    releases.extend(ranges.map(|range| Change::Unlock { lin, kind, owner, range }));
                }
            }
            releases.extend(states.is_empty().then_some(Change::CloseHandle { lin }));
        }
        guard.release(releases).await;
        guard.finish_reclaim();
        Ok(())
    }
}

async fn find_or_create(
    context: &Context<'_>,
    directory: Node,
    name: Bytes,
    create: Option<(CreateMode, NewAttributes)>,
) -> Result<Target> {
    let before = directory_stat(context, directory).await?;
    // Linux takes a change of the directory as proof that it has created the file.
    let existing = |stat| Target { directory_changes: (change(&before), change(&before)), ..Target::existing(stat) };
    let found = context.access.lookup(directory, name.clone()).await.map_err(Status::from);
    let Some((mode, new)) = create else { return found.map(existing) };
    let mut wanted = new.changes(context.access.vfs().now());
    let mut attributes_set = new.set_at_creation(context);
    if let CreateMode::Exclusive { verifier } = mode {
        [wanted.atime, wanted.mtime] = verifier_times(createverf3(verifier.to_be_bytes())).map(Some);
        attributes_set = attributes_set.union(Bitmap::of(&[TIME_ACCESS, TIME_MODIFY]));
    }
    let size = wanted.size.filter(|size| *size > 0);
    let stat = match found {
        Err(Status::NOENT) => {
            let file = new.with_umask(context.new_file_with(FileKind::File, &wanted));
            match context.access.create(directory, name.clone(), file).await.map_err(Status::from) {
                Ok(stat) => {
                    let directory_changes = (change(&before), change_after(context, &before).await);
                    return Ok(Target { stat, is_created: true, directory_changes, size, attributes_set });
                }
                Err(Status::EXIST) => context.access.lookup(directory, name).await?,
                Err(status) => return Err(status),
            }
        }
        result => result?,
    };
    let file = &stat.attributes;
    let has_verifier =
        file.kind == FileKind::File && [file.atime, file.mtime].map(Some) == [wanted.atime, wanted.mtime];
    match mode {
        CreateMode::Unchecked if wanted.size == Some(0) => {
            Ok(Target { size: Some(0), attributes_set: Bitmap::of(&[SIZE]), ..existing(stat) })
        }
        CreateMode::Unchecked => Ok(existing(stat)),
        // A retransmission, perhaps to another node.
        CreateMode::Exclusive { .. } if has_verifier => {
            Ok(Target { is_created: true, size, attributes_set, ..existing(stat) })
        }
        CreateMode::Exclusive { .. } | CreateMode::Guarded => Err(Status::EXIST),
    }
}

/// Checks the type and permissions of a file. Its owner may create or reclaim it whatever its mode.
async fn check_open(context: &Context<'_>, stat: &Stat, access: u8, exempts_owner: bool) -> Result<()> {
    match stat.attributes.kind {
        FileKind::File => {}
        FileKind::Directory => return Err(Status::ISDIR),
        // This makes Linux look the name up, and open a special file itself.
        _ => return Err(Status::SYMLINK),
    }
    if access & WRITE != 0 && context.access.is_read_only(stat.node) {
        return Err(Status::ROFS);
    }
    if exempts_owner && context.access.credentials().owns(&stat.attributes) {
        return Ok(());
    }
    let permissions = context.access.permissions(stat).await?;
    let may_read = permissions.contains(Permissions::READ) || permissions.contains(Permissions::EXECUTE);
    let granted = if may_read { READ } else { 0 } | if permissions.contains(Permissions::WRITE) { WRITE } else { 0 };
    if access & !granted == 0 {
        return Ok(());
    }
    context.access.audit_denial(stat.node);
    Err(Status::ACCESS)
}

/// A client may reclaim the files that its session still has open. Those in snapshots need no handle.
async fn check_reclaim(guard: &mut ClientGuard<'_>, context: &Context<'_>, node: Node) -> Result<()> {
    if node.view != View::Head {
        return if guard.client.has_reclaimed() { Err(Status::NO_GRACE) } else { Ok(()) };
    }
    let session = guard.resume().await?;
    if context.access.openers(node).await?.contains(&session) { Ok(()) } else { Err(Status::RECLAIM_BAD) }
}

/// Returns whether a reservation denies `access`. `own` exempts those of a session: of one open owner, or else of all.
pub async fn is_denied(
    context: &Context<'_>,
    node: Node,
    access: u8,
    own: Option<(SessionId, Option<u64>)>,
) -> Result<bool> {
    Ok(context.access.locks(node).await?.iter().any(|named| {
        let lock = named.held.lock;
        let is_own = own.is_some_and(|(session, owner)| {
            session == named.held.session && owner.is_none_or(|owner| owner == lock.owner & !DENY_BITS)
        });
        let is_reservation = lock.kind == LockKind::Whole && named.label.starts_with(LABEL_PREFIX);
        is_reservation && !is_own && lock.owner & u64::from(access) != 0
    }))
}

/// Returns the kind and owner of the locks that the cluster has for a state.
fn lock_of(state: &FileState) -> Option<(LockKind, u64)> {
    match state.kind {
        _ if state.node.view != View::Head => None,
        Kind::Open(Share { deny: 0, .. }) => None,
        Kind::Open(Share { deny, .. }) => Some((LockKind::Whole, state.owner | u64::from(deny))),
        Kind::Locks { .. } => Some((LockKind::Range, state.owner)),
    }
}

/// Commits the reservation of an open, if it has one.
async fn reserve(guard: &mut ClientGuard<'_>, context: &Context<'_>, open: &FileState) -> Result<()> {
    let Some((kind, owner)) = lock_of(open) else { return Ok(()) };
    let lock = Lock { kind, owner, range: LockRange::ALL, mode: LockMode::Shared };
    let conflict = guard.execute(&context.access, Change::Lock { lin: open.node.lin, lock }).await?;
    conflict.map_or(Ok(()), |_| Err(Status::SHARE_DENIED))
}

/// Returns the change that releases the reservation of an open, unless it denies the modes that are to be `kept`.
fn release_reservation(open: &FileState, kept: u8) -> Vec<Change> {
    let obsolete = lock_of(open).filter(|(_, owner)| owner & DENY_BITS != u64::from(kept));
    obsolete.map(|(kind, owner)| unlock(open.node.lin, kind, owner)).into_iter().collect()
}

/// Removes an open with its locks, and releases whatever no other open of the client shares.
async fn close(guard: &mut ClientGuard<'_>, open: FileState) {
    let node = open.node;
    let belongs =
        |state: &FileState| state.id.other == open.id.other || state.kind == Kind::Locks { open: open.id.other };
    let (closed, kept): (Vec<_>, Vec<_>) = guard.client.files.lock().of(node).partition(belongs);
    closed.iter().for_each(|state| guard.client.files.lock().remove(state.id.other));
    // Until the client has finished reclaiming, it may come back for the handle and its locks.
    if !guard.client.has_reclaimed() {
        return;
    }
    let locks = closed.iter().filter_map(lock_of).filter(|lock| kept.iter().all(|state| lock_of(state) != Some(*lock)));
    let mut releases: Vec<_> = locks.map(|(kind, owner)| unlock(node.lin, kind, owner)).collect();
    if kept.is_empty() && node.view == View::Head {
        releases.push(Change::CloseHandle { lin: node.lin });
    }
    guard.release(releases).await;
}

const fn unlock(lin: Lin, kind: LockKind, owner: u64) -> Change {
    Change::Unlock { lin, kind, owner, range: LockRange::ALL }
}
