//! Names the suspects of an attack, and blocks them where an export asks for that.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};

use control::{By, State, StateError, optional};
use namespace::{StoreError, View};
use serde::{Deserialize, Serialize};
use types::{
    Action, Actor, BlockedUser, Blocklist, Condition, Credentials, Directory, DirectoryRecords, Export, Network,
    Principal, Protocol, RecordUpdate, SmbDomain, Stored, Timestamp, User, UserRole,
};

use super::evidence::Victim;
use super::incident::Findings;
use super::{FILES_MIN, Result};

/// The most networks that an export may block.
const NETWORKS_MAX: usize = 256;

/// Reads only what names a UID.
pub fn users(view: &View) -> Result<Directory, StoreError> {
    Ok(Directory::new(DirectoryRecords {
        users: view.records()?,
        domain: view.records::<SmbDomain>()?.pop().map(|stored| stored.value),
        domain_accounts: view.records()?,
        former_ids: view.records()?,
        ..DirectoryRecords::default()
    }))
}

/// What a block applies to.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, derive_more::Display)]
pub enum Target {
    /// An account, or else a client certificate.
    #[display("user {name}")]
    User { name: String, uid: Option<u32> },
    #[display("address {_0}")]
    Address(IpAddr),
}

impl Target {
    /// Returns what has been authenticated about an actor, unless that is an administrator or the cluster. An asserted UID is
    /// never used, because anyone could frame a colleague with it.
    pub fn of(actor: &Actor, users: &Directory) -> Option<Self> {
        let is_client = matches!(actor.principal, None | Some(Principal::Client(_)));
        if !is_client || matches!(actor.origin.protocol, Protocol::Internal | Protocol::Undo) {
            return None;
        }
        let uid = personal_uid(actor).filter(|_| actor.origin.is_verified);
        let account = uid.and_then(|uid| users.user_name(uid)).map(|name| Self::User { name, uid });
        let certificate = actor.client().map(|name| Self::User { name: name.to_owned(), uid: None });
        account.or(certificate).or(actor.origin.address.map(Self::Address))
    }

    fn is_exempt(&self, view: &View) -> Result<bool, StoreError> {
        Ok(match self {
            Self::User { name, .. } => {
                view.record::<User>(name)?.is_some_and(|user| user.value.role == UserRole::Admin && !user.value.revoked)
            }
            Self::Address(ip) => {
                let is_at = |address: &str| address.parse::<SocketAddr>().is_ok_and(|address| address.ip() == *ip);
                ip.is_loopback() || view.nodes()?.iter().any(|node| is_at(&node.address))
            }
        })
    }
}

/// Root and the squashed user are shared by many people.
pub fn personal_uid(actor: &Actor) -> Option<u32> {
    actor.origin.uid.filter(|uid| ![0, Credentials::NOBODY.uid].contains(uid))
}

/// Returns the name by which an administrator would block an actor and undo its changes, or nothing if it has none.
pub fn user_argument(actor: &Actor, users: &Directory) -> String {
    match Target::of(actor, users) {
        Some(Target::User { name, .. }) => name,
        Some(Target::Address(_)) => {
            personal_uid(actor).map(|uid| users.user_name(uid).unwrap_or_else(|| uid.to_string())).unwrap_or_default()
        }
        None => String::new(),
    }
}

/// The victims of one target in the exports that block suspects.
#[derive(Default)]
struct Damage {
    files: usize,
    exports: BTreeSet<String>,
}

fn damage(view: &View, victims: &[Victim]) -> Result<BTreeMap<Target, Damage>> {
    let mut found = BTreeMap::<Target, Damage>::new();
    let mut exports = view.records::<Export>()?;
    exports.retain(|export| export.value.block_suspects);
    if exports.is_empty() {
        return Ok(found);
    }
    let users = users(view)?;
    for victim in victims {
        let Some(target) = victim.writer.as_ref().and_then(|actor| Target::of(actor, &users)) else { continue };
        let mut containing = Vec::new();
        for export in &exports {
            if optional(view.is_beneath(victim.file, export.value.root))? == Some(true) {
                containing.push(export.name.clone());
            }
        }
        let damage = found.entry(target).or_default();
        damage.files += usize::from(!containing.is_empty());
        damage.exports.extend(containing);
    }
    Ok(found)
}

/// Blocks each writer that alone has encrypted [`FILES_MIN`] of `victims` in exports that block suspects. It does so once in an
/// incident, so that an administrator can unblock the writer.
pub async fn block(state: &(dyn State + 'static), victims: Vec<Victim>, now: Timestamp) -> Result<(), StateError> {
    for (target, Damage { files, exports }) in state.read(move |view| damage(&view, &victims)).await? {
        if files >= FILES_MIN {
            let read = move |view: &View| plan_block(view, &target, &exports, now);
            state.transact(By::NODE, read, |update| Ok::<_, StateError>((update, ()))).await?;
        }
    }
    Ok(())
}

/// Returns the update that blocks a target and notes that in the incident; an empty one if there is nothing to do.
fn plan_block(view: &View, target: &Target, exports: &BTreeSet<String>, now: Timestamp) -> Result<RecordUpdate> {
    let stored = view.record::<Findings>(Findings::NAME)?;
    let condition = Condition::as_read(stored.as_ref());
    let mut findings = stored.map(|stored| stored.value).unwrap_or_default();
    match &mut findings.incident {
        Some(open) if !open.blocked.contains(target) && !target.is_exempt(view)? => open.blocked.push(target.clone()),
        _ => return Ok(RecordUpdate::default()),
    }
    let update = match target {
        Target::User { name, uid } => block_user(view, BlockedUser { name: name.clone(), uid: *uid, since: now })?,
        Target::Address(address) => block_address(view, *address, exports)?,
    };
    Ok(if update.writes.is_empty() { update } else { update.put(Findings::NAME, &findings, condition) })
}

fn block_user(view: &View, user: BlockedUser) -> Result<RecordUpdate, StoreError> {
    let stored = view.record::<Blocklist>(Blocklist::NAME)?;
    let condition = Condition::as_read(stored.as_ref());
    let mut list = stored.map(|stored| stored.value).unwrap_or_default();
    if list.users.len() >= Blocklist::USERS_MAX || list.find(user.uid, Some(&user.name)).is_some() {
        return Ok(RecordUpdate::default());
    }
    let update = RecordUpdate::default().audited(Action::BlockUser, format!("{}: suspected of ransomware", user.name));
    list.users.push(user);
    Ok(update.put(Blocklist::NAME, &list, condition))
}

fn block_address(view: &View, address: IpAddr, exports: &BTreeSet<String>) -> Result<RecordUpdate, StoreError> {
    let mut update = RecordUpdate::default();
    let mut changed = Vec::new();
    for Stored { name, modified, value: mut export, .. } in view.records::<Export>()? {
        if exports.contains(&name) && !export.blocks(address) && export.blocked.len() < NETWORKS_MAX {
            export.blocked.extend(address.to_string().parse::<Network>().ok());
            update = update.put(&name, &export, Condition::Unchanged(modified));
            changed.push(name);
        }
    }
    Ok(update
        .audited(Action::UpdateExport, format!("{}: block={address}, suspected of ransomware", changed.join(", "))))
}

#[cfg(test)]
mod tests {
    use control::LocalCluster;
    use types::Origin;

    use super::*;

    const HOST: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(192, 0, 2, 7));

    #[test]
    fn asserted_uid_is_never_a_target() {
        let users = Directory::new(DirectoryRecords::default());
        let actor = |protocol, principal| Actor {
            principal,
            origin: Origin { protocol, uid: Some(1000), address: Some(HOST), is_verified: false },
        };
        let nfs = actor(Protocol::Nfs, None);
        assert_eq!(Target::of(&nfs, &users), Some(Target::Address(HOST)));
        assert_eq!(user_argument(&nfs, &users), "1000");
        let mount = actor(Protocol::Native, Some(Principal::Client("eve".to_owned())));
        assert_eq!(Target::of(&mount, &users), Some(Target::User { name: "eve".to_owned(), uid: None }));
        for principal in [Principal::Admin("ada".to_owned()), Principal::User(0)] {
            assert_eq!(Target::of(&actor(Protocol::Native, Some(principal)), &users), None);
        }
    }

    #[test]
    fn address_is_blocked_only_in_the_exports_of_its_victims() {
        let cluster = LocalCluster::default();
        let stored = r#"{"name":"a","id":1,"root":2,"path":"/a","clients":[],"read_only":false,"root_squash":true}"#;
        let export: Export = serde_json::from_str(stored).unwrap();
        let create = RecordUpdate::default().put("a", &export, Condition::Any).put("b", &export, Condition::Any);
        cluster.apply(None, create.into()).unwrap();
        let plan = || block_address(&cluster.view(), HOST, &["a".to_owned()].into()).unwrap();

        cluster.apply(None, RecordUpdate { audit: None, ..plan() }.into()).unwrap();

        let exports = cluster.view().records::<Export>().unwrap();
        assert_eq!(Vec::from_iter(exports.iter().map(|export| export.value.blocks(HOST))), [true, false]);
        assert_eq!(plan().writes, []);
        assert!(Target::Address(IpAddr::from([127, 0, 0, 1])).is_exempt(&cluster.view()).unwrap());
    }
}
