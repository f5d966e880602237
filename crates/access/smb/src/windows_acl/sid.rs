//! Security identifiers, and the IDs that they stand for. No ID is allocated, so all nodes agree.

use std::fmt;

use types::{ADMINISTRATORS_GID, AUTHENTICATED_GID, Credentials, DOMAIN_IDS, SYSTEM_GID, USERS_GID};

use super::ndr::Ace;
use crate::settings::LOCAL_SID;

const USERS_RID: u32 = 513;
/// Local users have even RIDs from here on, and local groups have odd ones.
const FIRST_LOCAL_RID: u32 = 1000;
/// The authority of Samba's `Unix User` and `Unix Group`.
const UNIX: u64 = 22;

/// A security identifier (MS-DTYP, section 2.4.2).
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Sid {
    pub authority: u64,
    pub parts: Vec<u32>,
}

impl Sid {
    fn new(authority: u64, parts: &[u32]) -> Self {
        Self { authority, parts: parts.to_vec() }
    }

    pub fn parse(text: &str) -> Option<Self> {
        let mut numbers = text.strip_prefix("S-1-")?.split('-');
        let authority = numbers.next()?.parse().ok()?;
        Some(Self { authority, parts: numbers.map(|part| part.parse().ok()).collect::<Option<_>>()? })
    }

    fn with_rid(&self, rid: u32) -> Self {
        Self { authority: self.authority, parts: self.parts.iter().copied().chain([rid]).collect() }
    }

    fn rid_in(&self, domain: Option<&Self>) -> Option<u32> {
        let (rid, prefix) = self.parts.split_last()?;
        domain.filter(|domain| domain.authority == self.authority && domain.parts == prefix).map(|_| *rid)
    }
}

impl fmt::Display for Sid {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "S-1-{}", self.authority)?;
        self.parts.iter().try_for_each(|part| write!(f, "-{part}"))
    }
}

/// Whom a SID stands for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Identity {
    Everyone,
    CreatorOwner,
    CreatorGroup,
    OwnerRights,
    User(u32),
    Group(u32),
    /// A user or a group of the domain: its SID does not say which.
    Domain(u32),
}

/// The mapping between SIDs and IDs.
pub struct Sids {
    local: Option<Sid>,
    domain: Option<Sid>,
}

impl Sids {
    pub fn new(domain: Option<&str>) -> Self {
        Self { local: Sid::parse(LOCAL_SID), domain: domain.and_then(Sid::parse) }
    }

    /// Returns `None` for a SID that has no ID.
    pub fn identity(&self, sid: &Sid) -> Option<Identity> {
        match (sid.authority, sid.parts.as_slice()) {
            (1, [0]) => Some(Identity::Everyone),
            (3, [0]) => Some(Identity::CreatorOwner),
            (3, [1]) => Some(Identity::CreatorGroup),
            (3, [4]) => Some(Identity::OwnerRights),
            (5, [11] | [32, 545]) => Some(Identity::Group(AUTHENTICATED_GID)),
            (5, [18]) => Some(Identity::Group(SYSTEM_GID)),
            (5, [32, 544]) => Some(Identity::Group(ADMINISTRATORS_GID)),
            (UNIX, [1, uid]) if *uid != u32::MAX => Some(Identity::User(*uid)),
            (UNIX, [2, gid]) if *gid != u32::MAX => Some(Identity::Group(*gid)),
            _ => self.local_identity(sid).or_else(|| self.domain_identity(sid)),
        }
    }

    /// Returns whom an entry binds. An unknown SID may be a group of a former server, whose members other entries let in, so a
    /// denial for it binds everyone. No client of a share is INTERACTIVE or ANONYMOUS LOGON.
    pub fn subject_of(&self, ace: &Ace) -> Option<Identity> {
        let may_be_client = !matches!((ace.sid.authority, ace.sid.parts.as_slice()), (5, [4 | 7]));
        self.identity(&ace.sid).or_else(|| (ace.is_deny && may_be_client).then_some(Identity::Everyone))
    }

    fn local_identity(&self, sid: &Sid) -> Option<Identity> {
        let rid = sid.rid_in(self.local.as_ref())?;
        if rid == USERS_RID {
            return Some(Identity::Group(USERS_GID));
        }
        let id = rid.checked_sub(FIRST_LOCAL_RID)? / 2;
        Some(if rid.is_multiple_of(2) { Identity::User(id) } else { Identity::Group(id) })
    }

    fn domain_identity(&self, sid: &Sid) -> Option<Identity> {
        let id = DOMAIN_IDS.start().checked_add(sid.rid_in(self.domain.as_ref())?)?;
        DOMAIN_IDS.contains(&id).then_some(Identity::Domain(id))
    }

    pub fn sid(&self, identity: Identity) -> Sid {
        match identity {
            Identity::Everyone => Sid::new(1, &[0]),
            Identity::CreatorOwner => Sid::new(3, &[0]),
            Identity::CreatorGroup => Sid::new(3, &[1]),
            Identity::OwnerRights => Sid::new(3, &[4]),
            Identity::Group(AUTHENTICATED_GID) => Sid::new(5, &[11]),
            Identity::Group(SYSTEM_GID) => Sid::new(5, &[18]),
            Identity::User(id) | Identity::Domain(id) => {
                self.account(id, local_rid(id, 0)).unwrap_or_else(|| Sid::new(UNIX, &[1, id]))
            }
            Identity::Group(id) => {
                let rid = if id == USERS_GID { Some(USERS_RID) } else { local_rid(id, 1) };
                self.account(id, rid).unwrap_or_else(|| Sid::new(UNIX, &[2, id]))
            }
        }
    }

    fn account(&self, id: u32, local_rid: Option<u32>) -> Option<Sid> {
        if DOMAIN_IDS.contains(&id) {
            Some(self.domain.as_ref()?.with_rid(id - DOMAIN_IDS.start()))
        } else {
            Some(self.local.as_ref()?.with_rid(local_rid?))
        }
    }
}

/// Root and nobody are no accounts. Samba can name them only by their Unix SIDs.
fn local_rid(id: u32, parity: u32) -> Option<u32> {
    let is_account = id != 0 && id != Credentials::NOBODY.uid;
    id.checked_mul(2)?.checked_add(FIRST_LOCAL_RID + parity).filter(|_| is_account)
}
