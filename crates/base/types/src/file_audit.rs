//! The file audit: who created, changed, renamed, deleted, read or was denied which file.

use std::net::IpAddr;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::named::named_enum;
use crate::{Author, Change, Directory, FileKind, Lin, Name, Network, Principal, Revision, Timestamp, path_components};

// Variants are stored by index: add new ones at the end.
named_enum! {
    /// How a request reached the cluster.
    Protocol {
        /// The cluster made the request itself.
        Internal = "internal",
        /// A mount, the CLI or the API.
        Native = "native",
        /// An NFS client.
        Nfs = "nfs",
        /// An SMB client.
        Smb = "smb",
        /// A job that undoes the changes of one user.
        Undo = "undo",
        /// A visitor of a share link.
        Link = "link",
    }
}

named_enum! {
    /// What was done to a file.
    FileAction {
        /// It was created.
        Create = "create",
        /// Its data or length was changed.
        Write = "write",
        /// Its attributes, extended attributes or ACL were changed.
        SetAttributes = "setattr",
        /// It was given another name.
        Link = "link",
        /// It was renamed or moved.
        Rename = "rename",
        /// It exchanged names with another file.
        Exchange = "exchange",
        /// One of its names was removed.
        Delete = "delete",
        /// Its data was read.
        Read = "read",
        /// Access to it was denied.
        Denied = "denied",
        /// A client defragmented it. That should keep the data, but nothing verifies it.
        Rewrite = "rewrite",
    }
}

/// Where a file request came from, as determined by the node that admitted it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Origin {
    /// The protocol.
    pub protocol: Protocol,
    /// The UID after squashing; `None` for a request without an export.
    pub uid: Option<u32>,
    /// The client's address, in the form of [`IpAddr::to_canonical`].
    pub address: Option<IpAddr>,
    /// Whether the UID was authenticated. Otherwise the client has only asserted it.
    pub is_verified: bool,
}

impl Origin {
    /// The origin of a change that has no other.
    pub const INTERNAL: Self = Self { protocol: Protocol::Internal, uid: None, address: None, is_verified: false };
}

/// Who accessed a file.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Actor {
    /// The authenticated caller. Only [`Protocol::Native`] and [`Protocol::Undo`] have one.
    pub principal: Option<Principal>,
    /// The protocol, UID and address.
    pub origin: Origin,
}

/// What has been authenticated about an [`Actor`]. A client cannot vary it, as it can an asserted UID.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub enum ActorIdentity {
    /// The UID of an account, on any host and protocol.
    User(u32),
    /// A certificate that asserts UIDs, or a local caller.
    Caller(Principal),
    /// Only the address, if there is one.
    Host(Option<IpAddr>),
}

impl Actor {
    /// Returns the actor of a request. Without an origin, that is [`Origin::INTERNAL`].
    pub fn of(author: Option<&Author>) -> Self {
        let origin = author.and_then(|author| author.origin).unwrap_or(Origin::INTERNAL);
        let author = author.filter(|_| matches!(origin.protocol, Protocol::Native | Protocol::Undo));
        Self { principal: author.map(|author| author.principal.clone()), origin }
    }

    /// Returns what has been authenticated.
    pub fn identity(&self) -> ActorIdentity {
        match (self.origin.uid.filter(|_| self.origin.is_verified), &self.principal) {
            (Some(uid), _) => ActorIdentity::User(uid),
            (None, Some(principal)) => ActorIdentity::Caller(principal.clone()),
            (None, None) => ActorIdentity::Host(self.origin.address),
        }
    }

    /// Returns the name in the certificate, if the principal has the client role.
    pub fn client(&self) -> Option<&str> {
        match &self.principal {
            Some(Principal::Client(name)) => Some(name),
            _ => None,
        }
    }

    /// Returns a text such as `bob at 192.0.2.7 (smb)` or `uid 1000 of client eve at 192.0.2.8 (native)`.
    pub fn describe(&self, directory: &Directory) -> String {
        let Origin { protocol, uid, address, is_verified } = self.origin;
        let user = uid.map(|uid| directory.user_name(uid).unwrap_or_else(|| format!("uid {uid}")));
        let caller = self.principal.as_ref().map(|principal| match principal {
            Principal::Client(name) => format!("client {name}"),
            Principal::User(uid) => format!("local uid {uid}"),
            other => other.to_string(),
        });
        let who = match (user, caller) {
            (Some(user), _) if is_verified && self.client() == Some(user.as_str()) => user,
            (Some(user), Some(caller)) => format!("{user} of {caller}"),
            (Some(only), None) | (None, Some(only)) => only,
            (None, None) if protocol == Protocol::Internal => "the cluster".to_owned(),
            (None, None) if protocol == Protocol::Link => "a visitor".to_owned(),
            (None, None) => "an unknown user".to_owned(),
        };
        let host = address.map(|address| format!(" at {address}")).unwrap_or_default();
        format!("{who}{host} ({protocol})")
    }
}

/// A name that an event concerns.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct EventPlace {
    /// The directory that has the name.
    pub parent: Lin,
    /// The absolute path at that time, shortened by [`Self::new`].
    pub path: Bytes,
}

impl EventPlace {
    /// The longest path that is stored, in bytes.
    pub const PATH_LENGTH_MAX: usize = 1024;

    /// Takes a normalized absolute path. If it is too long, `...` replaces components in its middle. The last name stays whole.
    pub fn new(parent: Lin, path: impl Into<Bytes>) -> Self {
        const ELLIPSIS: &[u8] = b"/...";
        let path: Bytes = path.into();
        if path.len() <= Self::PATH_LENGTH_MAX {
            return Self { parent, path };
        }
        let is_slash = |byte: &u8| *byte == b'/';
        let head_length = path.iter().take(Self::PATH_LENGTH_MAX / 2).rposition(is_slash).unwrap_or(0);
        let (head, rest) = path.split_at(head_length);
        let (_, end) = rest.split_at(path.len() + ELLIPSIS.len() - Self::PATH_LENGTH_MAX);
        let (_, tail) = end.split_at(end.iter().position(is_slash).unwrap_or(0));
        Self { parent, path: [head, ELLIPSIS, tail].concat().into() }
    }

    /// Returns the last name of the path, or `None` if it has none, like the root.
    pub fn name(&self) -> Option<Name> {
        Name::new(self.path.slice_ref(path_components(&self.path).next_back()?)).ok()
    }

    /// Returns whether the path is `ancestor` or beneath it, comparing whole components.
    pub fn is_within(&self, ancestor: &[u8]) -> bool {
        crate::path_is_within(&self.path, ancestor)
    }
}

/// The names that a hard-linked file had besides the one in its event.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct OtherLinks {
    /// At most [`Self::PLACES_MAX`] of them.
    pub places: Vec<EventPlace>,
    /// Whether the file had further names.
    pub has_more: bool,
}

impl OtherLinks {
    /// Bounds the size and the cost of an event, however many links its file has.
    pub const PLACES_MAX: usize = 4;
}

/// An entry of the file audit.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FileEvent {
    /// The revision of the operation. An operation has at most one event.
    pub revision: Revision,
    /// State time, never the client's.
    pub at: Timestamp,
    /// Who did it.
    pub actor: Actor,
    /// What was done.
    pub action: FileAction,
    /// The inode.
    pub lin: Lin,
    /// Its type.
    pub kind: FileKind,
    /// The name concerned: the old one for a rename, and the first link for a write.
    pub place: EventPlace,
    /// The new name after a rename or an exchange.
    pub to: Option<EventPlace>,
    /// The inode that a creation or a rename has replaced, or the other inode of an exchange.
    pub displaced: Option<Lin>,
    /// How often a read or a denial happened; otherwise 1.
    pub count: u32,
    /// The file's other names, unless the event renames or removes one name.
    #[serde(default, skip_serializing_if = "crate::encoding::is_default")]
    pub links: OtherLinks,
}

impl FileEvent {
    /// Returns the name concerned, and then the new one if there is one.
    pub fn places(&self) -> impl Iterator<Item = &EventPlace> {
        std::iter::once(&self.place).chain(&self.to)
    }

    /// Returns [`Self::places`], and then the other names that are recorded.
    pub fn all_places(&self) -> impl Iterator<Item = &EventPlace> {
        self.places().chain(&self.links.places)
    }

    /// Returns whether the event is a deletion that has moved the file to a recycle bin.
    pub fn is_recycling(&self) -> bool {
        let is_in_bin = |place: &EventPlace| {
            path_components(&place.path).any(|name| name == crate::Export::RECYCLE_BINS.as_bytes())
        };
        self.action == FileAction::Rename && self.to.as_ref().is_some_and(is_in_bin) && !is_in_bin(&self.place)
    }
}

/// Changes that the file audit lacks.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FileAuditGap {
    /// None of them is after this revision.
    pub until: Revision,
    /// The same point in state time.
    pub time: Timestamp,
    /// All of them were at or beneath this path.
    pub path: Bytes,
    /// Who made the last of them, if they exceeded one user's share of the audit. Otherwise they are everyone's.
    pub actor: Option<Actor>,
}

impl FileAuditGap {
    /// Returns whether a missing change may have affected a path, or anything beneath it.
    pub fn concerns(&self, path: &[u8]) -> bool {
        crate::paths_overlap(&self.path, path)
    }
}

/// Selects actors. The default selects all.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ActorFilter {
    /// The user's UID.
    pub uid: Option<u32>,
    /// The name in the user's certificate, which has the role client or admin.
    pub client: Option<String>,
    /// The network that the actor's address must be in.
    pub network: Option<Network>,
}

impl ActorFilter {
    /// Returns whether the actor has the UID or the certificate, if either is set, and is in the network, if that is set.
    /// An undo matches no user.
    pub fn matches(&self, actor: &Actor) -> bool {
        let Origin { protocol, uid, address, .. } = actor.origin;
        let is_any_user = self.uid.is_none() && self.client.is_none();
        let has_uid = self.uid.is_some() && self.uid == uid;
        let has_certificate = match &actor.principal {
            Some(Principal::Client(name) | Principal::Admin(name)) => self.client.as_ref() == Some(name),
            _ => false,
        };
        let is_user = is_any_user || (protocol != Protocol::Undo && (has_uid || has_certificate));
        is_user && self.network.is_none_or(|network| address.is_some_and(|address| network.contains(address)))
    }
}

/// Selects events. The default selects all.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FileEventFilter {
    /// Who did it.
    pub actor: ActorFilter,
    /// One of the names in the event must be this path, or beneath it.
    pub path: Option<Bytes>,
    /// What was done. [`FileAction::Delete`] also selects the moves to recycle bins.
    pub action: Option<FileAction>,
    /// The earliest time, inclusive.
    pub since: Option<Timestamp>,
}

impl FileEventFilter {
    /// Returns whether the event meets every condition.
    pub fn matches(&self, event: &FileEvent) -> bool {
        let concerns = |path: &[u8]| event.all_places().any(|place| place.is_within(path));
        self.action
            .is_none_or(|action| action == event.action || (action == FileAction::Delete && event.is_recycling()))
            && self.since.is_none_or(|since| event.at >= since)
            && self.actor.matches(&event.actor)
            && self.path.as_deref().is_none_or(concerns)
    }
}

/// A read or a denial that a node has observed.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct FileAccess {
    /// Who asked for access.
    pub actor: Actor,
    /// Whether access was denied. Otherwise the file was read.
    pub is_denied: bool,
    /// The inode, or a directory above it.
    pub lin: Lin,
    /// The file's path relative to `lin`; empty for that inode itself.
    pub below: Bytes,
}

/// Takes reads and denials to the file audit.
pub trait FileAuditor: Send + Sync + 'static {
    /// Queues an access. It never waits, and may be called for every request of a flood.
    fn observe(&self, access: FileAccess);
}

/// An operation on the file audit.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum FileAuditOperation {
    /// Sets the size limit. The administrative audit log records it.
    Resize {
        /// The limit; 0 turns the file audit off.
        bytes: u64,
    },
    /// Records a read or a denial.
    Observe {
        /// What happened.
        access: FileAccess,
        /// How often.
        count: u32,
    },
}

/// A change that applies only if the file system is still as it was read.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Guarded {
    /// The conditions, all of which must hold.
    pub expected: Vec<Expected>,
    /// The change.
    pub change: Change,
}

/// A condition of a [`Guarded`] change.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Expected {
    /// An inode exists and is unchanged.
    Revision {
        /// The inode.
        lin: Lin,
        /// The revision in its attributes.
        revision: Revision,
    },
    /// A name refers to a given inode, or to none.
    Entry {
        /// The directory.
        parent: Lin,
        /// The name.
        name: Name,
        /// The inode; `None` if the name must be unused.
        lin: Option<Lin>,
    },
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{DirectoryRecords, NodeId, encoding};

    fn actor(protocol: Protocol, uid: u32, client: Option<&str>) -> Actor {
        let address = Some(IpAddr::from([192, 0, 2, 7]));
        let origin = Origin { protocol, uid: Some(uid), address, is_verified: protocol == Protocol::Smb };
        Actor { principal: client.map(|name| Principal::Client(name.to_owned())), origin }
    }

    fn rename() -> FileEvent {
        FileEvent {
            revision: Revision(9),
            at: Timestamp { seconds: 100, nanoseconds: 0 },
            actor: actor(Protocol::Smb, 7, None),
            action: FileAction::Rename,
            lin: Lin(5),
            kind: FileKind::File,
            place: EventPlace::new(Lin(2), "/finance/plan"),
            to: Some(EventPlace::new(Lin(3), "/home/bob/plan")),
            displaced: None,
            count: 1,
            links: OtherLinks::default(),
        }
    }

    #[test]
    fn actor_filter_needs_either_identity_and_the_network() {
        let actors = [
            actor(Protocol::Nfs, 7, None),
            actor(Protocol::Native, 8, Some("bob")),
            actor(Protocol::Native, 8, Some("eve")),
            actor(Protocol::Undo, 7, Some("bob")),
            Actor::of(None),
        ];
        let matches = |filter: ActorFilter| actors.each_ref().map(|actor| filter.matches(actor));
        let bob = ActorFilter { uid: Some(7), client: Some("bob".to_owned()), network: None };
        let admin = Actor { principal: Some(Principal::Admin("bob".to_owned())), ..actor(Protocol::Native, 8, None) };
        assert!(bob.matches(&admin));
        assert_eq!(matches(ActorFilter::default()), [true; 5]);
        assert_eq!(matches(bob.clone()), [true, true, false, false, false]);
        assert_eq!(matches(ActorFilter { uid: None, ..bob.clone() }), [false, true, false, false, false]);
        assert_eq!(matches(ActorFilter { client: None, ..bob.clone() }), [true, false, false, false, false]);
        assert_eq!(matches(ActorFilter { network: "192.0.3.0/24".parse().ok(), ..bob }), [false; 5]);
        let network = "192.0.2.0/24".parse().ok();
        assert_eq!(matches(ActorFilter { network, ..ActorFilter::default() }), [true, true, true, true, false]);
    }

    #[test]
    fn event_filter_compares_whole_components_of_both_names() {
        let any = FileEventFilter::default;
        let at = |path: &'static str| FileEventFilter { path: Some(path.into()), ..any() }.matches(&rename());
        assert_eq!(["/", "/finance/", "/finance/plan", "/home/bob"].map(at), [true; 4]);
        assert_eq!(["/fin", "/finance/plan/a", "/bob"].map(at), [false; 3]);
        let since = |seconds| FileEventFilter { since: Some(Timestamp { seconds, nanoseconds: 0 }), ..any() };
        assert!(since(100).matches(&rename()) && !since(101).matches(&rename()));
        assert!(!FileEventFilter { action: FileAction::from_name("setattr"), ..any() }.matches(&rename()));
    }

    #[test]
    fn long_path_keeps_its_start_and_its_last_name() {
        let last = "z".repeat(255);
        for depth in 1..300 {
            let path = format!("/finance{}/{last}", "/abcd".repeat(depth));
            let place = EventPlace::new(Lin(2), path.clone());
            assert!(place.path.len() <= EventPlace::PATH_LENGTH_MAX && place.is_within(b"/finance/abcd"));
            assert_eq!(place.name().unwrap().as_bytes(), last.as_bytes());
            let is_whole = path.len() <= EventPlace::PATH_LENGTH_MAX;
            assert_eq!(place.path == path, is_whole);
            assert_eq!(String::from_utf8_lossy(&place.path).contains("/abcd/.../abcd/"), !is_whole);
        }
        assert_eq!(EventPlace::new(Lin::ROOT, "/").name(), None);
    }

    #[test]
    fn asserted_uid_is_described_with_its_certificate() {
        let directory = Directory::new(DirectoryRecords::default());
        let mut pinned = actor(Protocol::Native, 65_534, Some("nobody"));
        pinned.origin.is_verified = true;
        for (actor, text) in [
            (actor(Protocol::Smb, 0, None), "root at 192.0.2.7 (smb)"),
            (actor(Protocol::Native, 1000, Some("eve")), "uid 1000 of client eve at 192.0.2.7 (native)"),
            (actor(Protocol::Native, 0, Some("root")), "root of client root at 192.0.2.7 (native)"),
            (pinned, "nobody at 192.0.2.7 (native)"),
            (Actor::of(None), "the cluster (internal)"),
        ] {
            assert_eq!(actor.describe(&directory), text);
        }
    }

    #[test]
    fn relayed_request_does_not_name_the_relaying_principal() {
        let relayed = actor(Protocol::Smb, 7, None);
        let author =
            Author { principal: Principal::User(0), node: NodeId(1), request_id: None, origin: Some(relayed.origin) };
        assert_eq!(Actor::of(Some(&author)), relayed);
        assert_eq!(encoding::decode(&encoding::encode(&author)), Ok(author));
        assert_eq!(encoding::decode(&encoding::encode(&rename())), Ok(rename()));
    }
}
