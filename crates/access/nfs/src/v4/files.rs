//! The state IDs of one client: its open files and their lock owners (RFC 8881, section 8.2).

use std::collections::HashMap;

use runtime::limits::Charge;
use vfs::Node;

use super::status::{Result, Status};
use super::xdr::{StateId, StateKey};

pub const READ: u8 = 1;
pub const WRITE: u8 = 2;
pub const BOTH: u8 = READ | WRITE;

/// Operations scan the states of a file. The cluster allows as many locks on one.
const STATES_PER_FILE: usize = 4096;

/// What an open may do, and what it denies to others: sets of [`READ`] and [`WRITE`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Share {
    pub access: u8,
    pub deny: u8,
}

impl Share {
    /// The upper bytes of `access` are wishes for delegations.
    pub fn new(access: u32, deny: u32) -> Result<Self> {
        let is_valid = (READ..=BOTH).contains(&(access as u8)) && deny <= BOTH.into();
        if is_valid { Ok(Self { access: access as u8, deny: deny as u8 }) } else { Err(Status::INVAL) }
    }

    pub const fn union(self, other: Self) -> Self {
        Self { access: self.access | other.access, deny: self.deny | other.deny }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// An open file.
    Open(Share),
    /// The locks that an owner has acquired through an open.
    Locks { open: StateKey },
}

#[derive(Clone, Copy, Debug)]
pub struct FileState {
    pub id: StateId,
    pub node: Node,
    /// A hash of the open or lock owner.
    pub owner: u64,
    pub kind: Kind,
}

impl FileState {
    pub const fn share(&self) -> Option<Share> {
        if let Kind::Open(share) = self.kind { Some(share) } else { None }
    }

    /// Returns whether the cluster may have a lock for this state.
    fn may_lock(&self) -> bool {
        self.share().is_none_or(|share| share.deny != 0)
    }
}

#[derive(Default)]
pub struct Files {
    states: HashMap<StateKey, (FileState, Charge)>,
    by_node: HashMap<Node, Vec<StateKey>>,
    /// The number of states that [`FileState::may_lock`].
    locking: usize,
}

impl Files {
    /// Returns the state that a client's ID refers to. A sequence number of 0 stands for the current one.
    pub fn get(&self, id: StateId) -> Result<FileState> {
        let (state, _) = self.states.get(&id.other).ok_or(Status::BAD_STATEID)?;
        match id.sequence {
            sequence if sequence == 0 || sequence == state.id.sequence => Ok(*state),
            sequence if sequence < state.id.sequence => Err(Status::OLD_STATEID),
            _ => Err(Status::BAD_STATEID),
        }
    }

    /// Like [`Self::get`], for an operation on `node`.
    pub fn get_for(&self, id: StateId, node: Node) -> Result<FileState> {
        Some(self.get(id)?).filter(|state| state.node == node).ok_or(Status::BAD_STATEID)
    }

    /// Returns the mode of the open that a state is or belongs to.
    pub fn share_of(&self, state: &FileState) -> Share {
        match state.kind {
            Kind::Open(share) => share,
            Kind::Locks { open } => self.states.get(&open).and_then(|(open, _)| open.share()).unwrap_or_default(),
        }
    }

    pub fn of(&self, node: Node) -> impl Iterator<Item = FileState> {
        self.by_node.get(&node).into_iter().flatten().filter_map(|key| Some(self.states.get(key)?.0))
    }

    /// Returns a number that changes with each `OPEN` of a file, or `None` unless the file is open.
    pub fn open_stamp(&self, node: Node) -> Option<u64> {
        let opens = self.of(node).filter(|state| state.share().is_some());
        opens.map(|open| open.id.other.1.wrapping_add(open.id.sequence.into())).reduce(u64::wrapping_add)
    }

    pub fn is_empty(&self) -> bool {
        self.states.is_empty()
    }

    pub const fn may_have_locks(&self) -> bool {
        self.locking > 0
    }

    pub fn insert(&mut self, state: FileState, charge: Charge) -> Result<()> {
        let keys = self.by_node.entry(state.node).or_default();
        if keys.len() >= STATES_PER_FILE {
            return Err(Status::NOSPC);
        }
        keys.push(state.id.other);
        self.locking += usize::from(state.may_lock());
        self.states.insert(state.id.other, (state, charge));
        Ok(())
    }

    pub fn update(&mut self, new: FileState) {
        if let Some((state, _)) = self.states.get_mut(&new.id.other) {
            self.locking = self.locking + usize::from(new.may_lock()) - usize::from(state.may_lock());
            *state = new;
        }
    }

    /// Stores a state under its next sequence number, which skips 0, and returns its ID.
    pub fn advance(&mut self, mut state: FileState) -> StateId {
        state.id.sequence = state.id.sequence.wrapping_add(1).max(1);
        self.update(state);
        state.id
    }

    pub fn remove(&mut self, key: StateKey) {
        let Some((state, _)) = self.states.remove(&key) else { return };
        self.locking -= usize::from(state.may_lock());
        let keys = self.by_node.entry(state.node).or_default();
        keys.retain(|other| *other != key);
        if keys.is_empty() {
            self.by_node.remove(&state.node);
        }
    }
}

#[cfg(test)]
mod tests {
    use runtime::limits::{Ledger, LimitMetrics};
    use types::Lin;

    use super::*;
    use crate::v4::STATE_IDS;

    #[test]
    fn states_of_one_file_are_limited() {
        let ledger = Ledger::new("states", STATE_IDS, &LimitMetrics::default());
        let account = ledger.account("client", std::net::IpAddr::from([127, 0, 0, 1]).into());
        let mut files = Files::default();
        let mut insert = |lin, owner| {
            let id = StateId { sequence: 0, other: (0, owner) };
            let state = FileState { id, node: Node::head(lin), owner, kind: Kind::Open(Share::default()) };
            files.insert(state, account.charge(1).unwrap())
        };
        assert_eq!((0..5000).position(|owner| insert(Lin(7), owner).is_err()), Some(STATES_PER_FILE));
        assert!(insert(Lin(8), 5000).is_ok());
    }
}
