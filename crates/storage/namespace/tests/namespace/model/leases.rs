//! A model of directory leases, change logs and reserved LINs.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use namespace::{Accessor, Failure, View};
use types::{
    Change, Create, FileKind, LeaseConflict, LeaseMode, LeaseOperation, Lin, LogPosition, LoggedChange, Name,
    OperationError, Outcome, Recall, Revision, SessionId, Timestamp,
};

use super::{Model, OperationResult};

/// Ticks until a stand-in expires.
const STAND_IN_TICKS: u64 = 10;

/// The session that keeps open the files which a holder may have had open when its leases were revoked.
#[derive(Clone)]
pub struct StandIn {
    /// The tick of the revocation.
    opened: u64,
    directories: Vec<Lin>,
    /// The files that were in those directories and have not left them yet, by parent and name.
    files: BTreeMap<(Lin, Name), Lin>,
}

#[derive(Clone, Default)]
pub struct Leases {
    pub held: BTreeMap<(Lin, SessionId), LeaseMode>,
    /// The revision of each recall, and whether a downgrade suffices.
    pub recalls: BTreeMap<(SessionId, Option<Lin>), (Revision, bool)>,
    /// The time from which a directory can be leased in a mode.
    pub cooldowns: BTreeMap<Lin, BTreeMap<LeaseMode, Timestamp>>,
    logs: BTreeMap<SessionId, LogPosition>,
    pub stand_ins: BTreeMap<SessionId, StandIn>,
    /// The unused LINs of each reservation, oldest first.
    pub reserved: BTreeMap<SessionId, Vec<Vec<Lin>>>,
}

impl Leases {
    pub fn log(&self, session: SessionId) -> LogPosition {
        self.logs.get(&session).copied().unwrap_or_default()
    }

    /// Returns the sessions other than `requester` whose leases on a directory are in the way of a read or a change.
    fn conflicting(&self, directory: Lin, requester: Option<SessionId>, is_read: bool) -> Vec<SessionId> {
        let held = self.held.iter().filter(|((lin, session), _)| *lin == directory && Some(*session) != requester);
        held.filter(|(_, mode)| !is_read || **mode == LeaseMode::Exclusive).map(|((_, session), _)| *session).collect()
    }

    fn end_epoch(&mut self, session: SessionId) {
        self.held.retain(|(_, holder), _| *holder != session);
        self.recalls.retain(|(holder, _), _| *holder != session);
        self.reserved.remove(&session);
        self.logs.insert(session, LogPosition { epoch: self.log(session).epoch + 1, index: 0 });
    }
}

impl Model {
    pub(super) fn logged(&mut self, logged: &LoggedChange) -> OperationResult {
        let &LoggedChange { session, position, time, .. } = logged;
        self.live_session(session)?;
        let next = self.leases.log(session);
        if position.epoch != next.epoch {
            return Err(OperationError::LogFenced { session, given: position.epoch, current: next.epoch });
        }
        if position.index > next.index {
            return Err(OperationError::LogGap { session, given: position.index, next: next.index });
        }
        if position.index < next.index {
            return Ok(Outcome::Done);
        }
        let near = |seconds| Timestamp { seconds: self.leader_clock.seconds + seconds, ..self.leader_clock };
        self.client_time = Some(time.clamp(near(-60), near(60)));
        self.caller = Some(session);
        let outcome = self.change(&logged.change)?;
        self.leases.logs.insert(session, LogPosition { index: next.index + 1, ..next });
        self.live_session(session)?.renewed = self.ticks;
        Ok(outcome)
    }

    pub(super) fn lease_operation(&mut self, operation: &LeaseOperation) -> OperationResult {
        let now = self.time.now();
        match *operation {
            LeaseOperation::Recall(ref conflict) => self.recall(conflict),
            LeaseOperation::Flush | LeaseOperation::FlushSessions(_) => {
                for ((_, session), _) in self.leases.held.iter().filter(|(_, mode)| **mode == LeaseMode::Exclusive) {
                    if matches!(operation, LeaseOperation::FlushSessions(named) if !named.contains(session)) {
                        continue;
                    }
                    self.leases.recalls.entry((*session, None)).or_insert((self.revision, false));
                }
            }
            LeaseOperation::ProbeSessions(_) => unreachable!("the histories do not probe sessions"),
            LeaseOperation::ShortenCooldowns(_) => unreachable!("the histories do not shorten cooldowns"),
            LeaseOperation::RecallSession(session) => {
                for (directory, _) in self.leases.held.keys().filter(|(_, holder)| *holder == session) {
                    self.leases.recalls.entry((session, Some(*directory))).or_insert((self.revision, false)).1 = false;
                }
            }
            LeaseOperation::SetAddress { .. } => {}
            LeaseOperation::Revoke { session, directory, issued } => {
                if self.leases.recalls.get(&(session, directory)).is_some_and(|(revision, _)| *revision == issued) {
                    self.appoint_stand_in(session);
                    self.leases.end_epoch(session);
                }
            }
            LeaseOperation::Reset { session, epoch } => {
                self.live_session(session)?;
                if self.leases.log(session).epoch == epoch {
                    self.leases.end_epoch(session);
                }
                return Ok(Outcome::LeaseEpoch(self.leases.log(session).epoch));
            }
            LeaseOperation::Allowance(_) => unreachable!("the histories have no allowances"),
            LeaseOperation::Resume { .. } => unreachable!("the histories do not replay logs"),
            LeaseOperation::EndCooldowns(ref directories) => {
                let Leases { cooldowns, stand_ins, .. } = &mut self.leases;
                let has_stand_in = |lin: &Lin| stand_ins.values().any(|stand_in| stand_in.directories.contains(lin));
                cooldowns.retain(|lin, ends| {
                    !directories.contains(lin) || has_stand_in(lin) || ends.values().any(|end| now < *end)
                });
            }
        }
        Ok(Outcome::Done)
    }

    fn appoint_stand_in(&mut self, holder: SessionId) {
        if self.live_session(holder).is_err() {
            return;
        }
        let held = self.leases.held.keys().filter(|(_, session)| *session == holder);
        let directories: Vec<Lin> = held.map(|(directory, _)| *directory).collect();
        let mut files = BTreeMap::new();
        for &directory in &directories {
            self.leases.cooldowns.entry(directory).or_default();
            let entries = self.head.0[&directory].entries.iter();
            let regular = entries.filter(|(_, lin)| self.head.0[*lin].kind == FileKind::File);
            files.extend(regular.map(|(name, lin)| ((directory, name.clone()), *lin)));
        }
        self.leases.stand_ins.insert(SessionId(self.revision.0), StandIn { opened: self.ticks, directories, files });
    }

    /// Gives each stand-in that has not expired a handle of those of its files that the operation has removed or renamed.
    pub(super) fn open_for_stand_ins(&mut self) {
        for (&session, stand_in) in &mut self.leases.stand_ins {
            let is_live = self.ticks <= stand_in.opened + STAND_IN_TICKS;
            stand_in.files.retain(|(parent, name), lin| {
                let has_left = self.head.entry(*parent, name) != Some(*lin);
                if has_left && is_live {
                    self.handles.insert((session, *lin));
                }
                !has_left
            });
        }
    }

    fn recall(&mut self, conflict: &LeaseConflict) {
        let until = self.time.now().plus(Duration::from_secs(60));
        for &directory in &conflict.directories {
            for session in self.leases.conflicting(directory, conflict.requester, conflict.keep_shared) {
                let recall = self.leases.recalls.entry((session, Some(directory))).or_insert((self.revision, true));
                recall.1 &= conflict.keep_shared;
                let ends = self.leases.cooldowns.entry(directory).or_default();
                ends.insert(LeaseMode::Exclusive, until);
                ends.extend((!conflict.keep_shared).then_some((LeaseMode::Shared, until)));
            }
        }
    }

    pub(super) fn acquire(&mut self, directories: &[Lin], mode: LeaseMode) -> OperationResult {
        let session = self.calling_session()?;
        let mut granted = Vec::new();
        for &lin in directories {
            let exists = self.head.0.get(&lin).is_some_and(|inode| inode.kind == FileKind::Directory);
            let cooldown = self.leases.cooldowns.get(&lin).and_then(|ends| ends.get(&mode));
            if exists
                && self.head.is_named(lin)
                && cooldown.is_none_or(|end| *end <= self.time.now())
                && self.leases.conflicting(lin, Some(session), mode == LeaseMode::Shared).is_empty()
                && self.leases.recalls.keys().all(|(_, recalled)| *recalled != Some(lin))
            {
                let held = self.leases.held.entry((lin, session)).or_insert(mode);
                *held = mode.max(*held);
                granted.push(lin);
            }
        }
        Ok(Outcome::Leases(granted))
    }

    pub(super) fn release(&mut self, recalls: &[Recall]) -> OperationResult {
        let session = self.calling_session()?;
        for &Recall { directory, keep_shared } in recalls {
            let key = (session, directory);
            match directory {
                Some(lin) if keep_shared => {
                    self.leases.held.entry((lin, session)).and_modify(|mode| *mode = LeaseMode::Shared);
                    self.leases.recalls.retain(|other, (_, suffices)| *other != key || !*suffices);
                }
                _ => {
                    self.leases.held.retain(|(lin, holder), _| (*holder, Some(*lin)) != key);
                    self.leases.recalls.remove(&key);
                }
            }
        }
        Ok(Outcome::Done)
    }

    pub(super) fn reserve(&mut self, count: u32) -> OperationResult {
        let reserved = self.leases.reserved.entry(self.calling_session()?).or_default();
        let first = self.revision.0 + 1;
        self.revision.0 += u64::from(count);
        reserved.push((first..=self.revision.0).map(Lin).collect());
        reserved.drain(..reserved.len().saturating_sub(4));
        Ok(Outcome::Lin(Lin(first)))
    }

    pub(super) fn use_reserved(&mut self, create: &Create) -> Result<(), OperationError> {
        let Some(lin) = create.lin else { return Ok(()) };
        let session = self.calling_session()?;
        let reserved = self.leases.reserved.entry(session).or_default();
        if !reserved.concat().contains(&lin) {
            return Err(OperationError::LinNotReserved { lin });
        }
        reserved.iter_mut().for_each(|lins| lins.retain(|other| *other > lin));
        reserved.retain(|lins| !lins.is_empty());
        if create.inode.kind == FileKind::Directory {
            self.leases.held.insert((lin, session), LeaseMode::Exclusive);
        }
        Ok(())
    }

    /// Drops the leases and recalls of closed sessions and removed directories.
    pub(super) fn drop_stale_leases(&mut self) {
        let Leases { held, recalls, .. } = &mut self.leases;
        held.retain(|(lin, session), _| self.sessions.contains_key(session) && self.head.is_named(*lin));
        recalls.retain(|(session, directory), _| match directory {
            Some(lin) => held.contains_key(&(*lin, *session)),
            None => self.sessions.contains_key(session),
        });
    }

    pub(super) fn check_leases(&self, change: &Change) -> Result<(), OperationError> {
        let with_entry = |parent: Lin, name: &Name| [Some(parent), self.head.entry(parent, name)].into_iter().flatten();
        let modified: Vec<Lin> = match change {
            Change::Create(create) if create.replace => with_entry(create.parent, &create.name).collect(),
            Change::Create(create) => vec![create.parent],
            Change::Link { lin, parent, .. } => vec![*lin, *parent],
            Change::Remove { parent, name, .. } => with_entry(*parent, name).collect(),
            Change::Rename(rename) => {
                let from = with_entry(rename.from_parent, &rename.from_name);
                from.chain(with_entry(rename.to_parent, &rename.to_name)).collect()
            }
            Change::SetAttributes { lin, .. }
            | Change::SetXattr { lin, .. }
            | Change::RemoveXattr { lin, .. }
            | Change::Write { lin, .. }
            | Change::Patch { lin, .. }
            | Change::ClearRange { lin, .. } => vec![*lin],
            Change::Append(append) => vec![append.lin],
            Change::Clone(clone) => vec![clone.to],
            _ => Vec::new(),
        };
        self.conflict(&modified, self.caller, false)?;
        match change {
            Change::OpenHandle { lin } => self.conflict(&[*lin], self.caller, true),
            Change::Clone(clone) if clone.snapshot.is_none() => self.conflict(&[clone.from], self.caller, true),
            _ => Ok(()),
        }
    }

    fn conflict(&self, lins: &[Lin], requester: Option<SessionId>, keep_shared: bool) -> Result<(), OperationError> {
        let covering = |lin: &Lin| match (self.head.0.get(lin).map(|inode| inode.kind), self.head.links(*lin)) {
            (Some(FileKind::Directory), _) => vec![*lin],
            (_, links) if links.len() <= 2 => links.into_iter().map(|(parent, _)| parent).collect(),
            _ => Vec::new(),
        };
        let is_leased = |lin: &Lin| !self.leases.conflicting(*lin, requester, keep_shared).is_empty();
        let leased: BTreeSet<Lin> = lins.iter().flat_map(covering).filter(is_leased).collect();
        if leased.is_empty() {
            return Ok(());
        }
        Err(OperationError::Leased(LeaseConflict {
            directories: leased.into_iter().collect(),
            keep_shared,
            requester,
            moved: None,
        }))
    }

    /// Compares the leases, the recalls, the log positions, and which inodes can be read without a recall.
    pub fn compare_leases(&self, view: &View) {
        let leases = view.leases(Lin(0), usize::MAX).unwrap().into_iter();
        let held: BTreeMap<_, _> = leases.map(|lease| ((lease.directory, lease.session), lease.mode)).collect();
        assert_eq!(held, self.leases.held, "leases");
        let recalls = view.recalls(None).map(Result::unwrap);
        let recalls = recalls.map(|it| ((it.session, it.recall.directory), (it.issued, it.recall.keep_shared)));
        assert_eq!(recalls.collect::<BTreeMap<_, _>>(), self.leases.recalls, "recalls");
        for &session in self.sessions.keys() {
            assert_eq!(view.session(session).unwrap().unwrap().log, self.leases.log(session), "log of {session}");
        }
        let session = self.leases.held.keys().next().map(|(_, session)| *session);
        for &lin in self.head.0.keys() {
            let found = view.check_leases(Accessor { session, root: None }, [lin]).map_err(|failure| match failure {
                Failure::Rejected(rejection) => rejection,
                Failure::Store(error) => panic!("{error}"),
            });
            assert_eq!(found, self.conflict(&[lin], session, true), "reading {lin}");
        }
    }
}
