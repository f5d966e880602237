//! Opens and share reservations (docs/protocols/access.md#nfs-state).
//!
//! An open file is a handle in the client's session. An open that denies access also holds a shared whole-file lock, whose owner
//! has the denied modes in its lowest bits. Each open is committed first and checked afterwards, so that of two that conflict, at
//! least one sees the other.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use nfs3_types::nfs3::createverf3;
use types::{AttributeChanges, Change, FileKind, Lin, Lock, LockKind, LockMode, LockRange, Permissions, SessionId};
use vfs::{Node, Stat, View};

use super::{Compound, Object, change, changes_since, directory_stat};
use crate::procedures::{Context, verifier_times};
use crate::v4::attributes::{NewAttributes, SIZE, TIME_ACCESS, TIME_MODIFY};
use crate::v4::client::{Client, ClientGuard, LABEL_PREFIX};
use crate::v4::files::{BOTH, FileState, Kind, READ, Share, WRITE};
use crate::v4::handles::{self, Due};
use crate::v4::request::{Claim, CreateMode, Open};
use crate::v4::status::{Result, Status};
use crate::v4::xdr::{Bitmap, StateId};

/// The bits of a reservation's owner that hold the denied modes.
const DENY_BITS: u64 = BOTH as u64;
/// The only kind of open that can be reclaimed without a handle.
const READ_ONLY: Share = Share { access: READ, deny: 0 };
/// How long a reservation waits for other nodes to commit their deferred closes, and how often it checks.
const CLOSE_WAIT: Duration = handles::DELAY.saturating_mul(3);
const CLOSE_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The file that an `OPEN` has found or created.
struct Target {
    stat: Stat,
    is_created: bool,
    /// The sequence number of the request that has opened a handle for it, if any.
    opened_by: Option<u64>,
    /// The directory's change attribute, before and after.
    directory_changes: (u64, u64),
    /// The size that the file is to have.
    size: Option<u64>,
    attributes_set: Bitmap,
}

impl Target {
    fn existing(stat: Stat) -> Self {
        let attributes_set = Bitmap::default();
        Self { stat, is_created: false, opened_by: None, directory_changes: (0, 0), size: None, attributes_set }
    }
}

impl Compound<'_> {
    pub(super) async fn open(&mut self, Open { share, wanted_delegation, owner, create, claim }: Open) -> Result<()> {
        let client = self.client()?;
        let is_reclaim = matches!(claim, Claim::Previous);
        let is_by_name = matches!(claim, Claim::Name(_));
        if !is_reclaim && !client.has_reclaimed() {
            return Err(Status::GRACE);
        }
        if let (Object::Pseudo(_), Claim::Name(name)) = (self.object()?, &claim) {
            return self.lookup(name.clone()).await.and(Err(Status::ISDIR));
        }
        let (context, node) = self.inode(Status::ISDIR)?;
        let mut target = match claim {
            Claim::Name(name) => Box::pin(find_or_create(&client, &context, node, name, create)).await?,
            Claim::Handle | Claim::Previous => Target::existing(context.access.stat(node).await?),
        };
        let node = target.stat.node;
        check_open(&context, &target.stat, share.access, target.is_created || is_reclaim).await?;
        if target.size.is_some() && !target.is_created && share.access & WRITE == 0 {
            return Err(Status::INVAL);
        }

        if share.deny != 0 && !is_reclaim {
            Box::pin(self.wait_for_remote_closes(&context, node)).await?;
        }

        let _file = client.lock_file(node).await;
        client.use_export(context.export_id, self.peer);
        if is_reclaim {
            check_reclaim(&mut client.lock().await?, &context, node, share).await?;
        } else if target.opened_by.is_none() {
            // If the file has just been replaced, the client's next attempt finds its successor.
            let retry = |status| if status == Status::STALE && is_by_name { Status::DELAY } else { status };
            target.opened_by = open_handle(&client, &context, &target.stat).await.map_err(retry)?;
        }
        let owner = self.server.v4.hash("open owner", &[&owner]) & !DENY_BITS;
        let id = Box::pin(self.add_open(&context, &mut target, owner, share)).await?;
        self.set_current(Object::Inode(context, node), Some(target.stat));
        self.return_state(id);
        let flags = self.locking_flags();
        self.output.change_info(target.directory_changes).u32(flags).bitmap(target.attributes_set);
        self.decline_delegation(wanted_delegation);
        Ok(())
    }

    /// Adds or upgrades the open of an owner, or else leaves its state as it was.
    async fn add_open(&self, context: &Context<'_>, target: &mut Target, owner: u64, share: Share) -> Result<StateId> {
        let client = &*self.client()?;
        let node = target.stat.node;
        let guard = client.lock().await?;
        let previous = client.files.lock().of(node).find(|state| state.owner == owner && state.share().is_some());
        let held = previous.and_then(|state| state.share()).unwrap_or_default();
        let kind = Kind::Open(held.union(share));
        let state = match previous {
            Some(previous) => FileState { kind, ..previous },
            None => guard.add_state(node, owner, kind)?,
        };
        client.files.lock().update(state);
        let opened = async {
            if node.view == View::Head {
                register(guard, context, state, target).await?;
                self.check_reservations(client, context, state).await?;
            }
            // Only an open that no reservation denies may truncate.
            let changes = AttributeChanges { size: target.size, ..AttributeChanges::default() };
            Ok(context.change_attributes(&target.stat, changes).await?)
        };
        let opened: Result<Stat> = Box::pin(opened).await;
        let mut guard = client.lock().await?;
        match (&opened, previous) {
            (Ok(_), None) => {}
            (Ok(_), Some(previous)) => guard.release(release_reservation(&previous, held.union(share).deny)).await,
            (Err(_), Some(previous)) => {
                client.files.lock().update(previous);
                guard.release(release_reservation(&state, held.deny)).await;
            }
            (Err(_), None) => close(&mut guard, state, false).await,
        }
        target.stat = opened?;
        Ok(client.files.lock().advance(state))
    }

    /// Checks an open against all others.
    async fn check_reservations(&self, client: &Client, context: &Context<'_>, state: FileState) -> Result<()> {
        let node = state.node;
        let share = state.share().unwrap_or_default();
        let own = client.session_id().map(|session| (session, Some(state.owner)));
        let has_conflict = is_denied(context, node, share.access, own).await?
            || (share.deny != 0 && self.access_of_others(context, &state).await? & share.deny != 0);
        if has_conflict { Err(Status::SHARE_DENIED) } else { Ok(()) }
    }

    /// Returns the modes in which others have a file open. A handle does not tell its mode, so unless it belongs to a client of
    /// this node, it counts as both.
    async fn access_of_others(&self, context: &Context<'_>, own: &FileState) -> Result<u8> {
        let openers = Box::pin(context.access.all_openers(own.node)).await?;
        if self.has_remote_opener(&openers) {
            return Ok(BOTH);
        }
        // A client that has left with its address counts only if the cluster confirms its open.
        let counts = |client: &&Arc<Client>| {
            !client.is_lost() && (!client.is_cut_off() || client.session_id().is_some_and(|id| openers.contains(&id)))
        };
        let access_of = |client: &Arc<Client>| {
            let files = client.files.lock();
            let others = files.of(own.node).filter(|state| state.id.other != own.id.other);
            others.filter_map(|state| state.share()).fold(0, |access, share| access | share.access)
        };
        Ok(self.server.v4.registry.lock().clients().filter(counts).map(access_of).fold(0, |all, access| all | access))
    }

    /// Returns whether any of the sessions does not belong to a client of this node.
    fn has_remote_opener(&self, openers: &[SessionId]) -> bool {
        let registry = self.server.v4.registry.lock();
        let is_local = |id| registry.clients().any(|client| client.session_id() == Some(id) && !client.is_lost());
        !openers.iter().copied().all(is_local)
    }

    /// Keeps a reservation from being refused for a file that has just been closed through another node.
    async fn wait_for_remote_closes(&self, context: &Context<'_>, node: Node) -> Result<()> {
        let clock = &self.server.clock;
        let deadline = clock.now() + CLOSE_WAIT;
        while self.has_remote_opener(&context.access.openers(node).await?) && clock.now() < deadline {
            clock.sleep(CLOSE_POLL_INTERVAL).await;
        }
        Ok(())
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
        let _file = client.lock_file(node).await;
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
        // The close of a removed file frees its space.
        let is_held = client.handles.lock().is_held(node.lin);
        let may_defer =
            !is_held || context.access.stat_unchecked(node).await.is_ok_and(|stat| stat.attributes.nlink > 0);
        let _file = client.lock_file(node).await;
        let mut guard = client.lock().await?;
        let state = client.files.lock().get_for(self.cursor()?.resolve(id)?, node)?;
        state.share().ok_or(Status::BAD_STATEID)?;
        close(&mut guard, state, may_defer).await;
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
        guard.fence_previous_server().await?;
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

/// Commits the reservation of an open, and its handle unless the request [`Target::opened_by`] has done so.
async fn register(mut guard: ClientGuard<'_>, context: &Context<'_>, open: FileState, target: &Target) -> Result<()> {
    if let Some(sequence) = target.opened_by {
        guard.adopt_handle(open.node.lin, sequence);
    }
    guard.ensure_handle(&context.access, open.node).await?;
    reserve(&mut guard, context, &open).await
}

/// Opens a handle if the file needs one and has a name, and returns the sequence number of the request.
async fn open_handle(client: &Client, context: &Context<'_>, file: &Stat) -> Result<Option<u64>> {
    let node = file.node;
    if node.view != View::Head || file.attributes.nlink == 0 || client.handles.lock().is_held(node.lin) {
        return Ok(None);
    }
    let ((), sequence) = client.open_concurrently(|slot| context.access.open_handle(slot, node)).await?;
    client.handles.lock().close_unless_held(node.lin, client.now());
    Ok(Some(sequence))
}

async fn find_or_create(
    client: &Client,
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
            let create = |slot| context.access.create_and_open(slot, directory, name.clone(), file);
            match client.open_concurrently(create).await {
                Ok((stat, sequence)) => {
                    client.handles.lock().close_unless_held(stat.node.lin, client.now());
                    let opened_by = Some(sequence);
                    let directory_changes = changes_since(context, &before).await;
                    return Ok(Target { stat, is_created: true, opened_by, directory_changes, size, attributes_set });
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

/// A client may reclaim the files that its session still has open. Those in snapshots need no handle, and a read-only open
/// excludes nobody.
async fn check_reclaim(guard: &mut ClientGuard<'_>, context: &Context<'_>, node: Node, share: Share) -> Result<()> {
    if node.view != View::Head {
        return if guard.client.has_reclaimed() { Err(Status::NO_GRACE) } else { Ok(()) };
    }
    let session = match guard.resume().await {
        Ok(_) | Err(Status::NO_GRACE) if share == READ_ONLY && !guard.client.has_reclaimed() => return Ok(()),
        resumed => resumed?,
    };
    if context.access.openers(node).await?.contains(&session) { Ok(()) } else { Err(Status::RECLAIM_BAD) }
}

/// The reservations of a session: those of one open owner, or else all.
type Exempt = (SessionId, Option<u64>);

/// Returns whether a reservation other than `own` denies `access`.
pub async fn is_denied(context: &Context<'_>, node: Node, access: u8, own: Option<Exempt>) -> Result<bool> {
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

/// Removes an open with its locks, and releases whatever no other open of the client shares. Only a handle without
/// locks is ever deferred.
async fn close(guard: &mut ClientGuard<'_>, open: FileState, may_defer: bool) {
    let node = open.node;
    let belongs =
        |state: &FileState| state.id.other == open.id.other || state.kind == Kind::Locks { open: open.id.other };
    let (closed, kept): (Vec<_>, Vec<_>) = guard.client.files.lock().of(node).partition(belongs);
    closed.iter().for_each(|state| guard.client.files.lock().remove(state.id.other));
    if kept.is_empty() && node.view == View::Head {
        guard.client.handles.lock().release(node.lin, guard.client.now());
    }
    // Until the client has finished reclaiming, it may come back for the handle and its locks.
    if !guard.client.has_reclaimed() {
        return;
    }
    let locks = closed.iter().filter_map(lock_of).filter(|lock| kept.iter().all(|state| lock_of(state) != Some(*lock)));
    let mut releases: Vec<_> = locks.map(|(kind, owner)| unlock(node.lin, kind, owner)).collect();
    if !may_defer || !releases.is_empty() {
        let unused = guard.client.handles.lock().take_closes(Due::File(node.lin));
        releases.extend(unused.into_iter().map(|lin| Change::CloseHandle { lin }));
    }
    guard.release(releases).await;
}

const fn unlock(lin: Lin, kind: LockKind, owner: u64) -> Change {
    Change::Unlock { lin, kind, owner, range: LockRange::ALL }
}
