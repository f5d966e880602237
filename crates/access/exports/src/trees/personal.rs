//! Finds the homes and recycle bins of users, and gives one to another user.

use control::optional;
use namespace::View;
use serde::{Deserialize, Serialize};
use types::problem::Span;
use types::{
    Account, Acl, Action, AttributeChanges, Attributes, Change, Condition, Create, Directory, Export, FileKind, Lin,
    Name, NewInode, Operation, Origin, Outcome, Principal, QuotaOperation, Record, RecordUpdate, RenameMode, text,
};
use wire::v1::personal_directory::Kind;
use wire::{invalid_setting, v1};

use super::{confirmed, refusal};
use crate::acl::{self, Acls, Edit, EditTree, NewOwner};
use crate::homes::subdirectories;
use crate::{ExportContext, Result, recycle};

/// The mode of a home, as an SMB server creates it.
const PRIVATE: u32 = 0o700;

/// A home or a recycle bin.
struct Personal {
    kind: Kind,
    export: String,
    /// The export's directory, which has its homes.
    export_root: Lin,
    directory: Attributes,
}

/// A home whose handover has begun, recorded under its LIN. It still counts as its owner's home inside the recipient's, so that
/// a handover which stops after the move can be repeated.
#[derive(Clone, Copy, Serialize, Deserialize)]
struct MovingHome {
    home: Lin,
    owner: u32,
}

impl Record for MovingHome {
    const KIND: &'static str = "moving home";
}

/// Returns the homes in the directory `root`, with those that have moved into another one but still have their owner.
fn homes_in(view: &View, root: Lin) -> Result<Vec<Attributes>> {
    let lins = subdirectories(view, root)?;
    let mut homes = lins.iter().map(|lin| view.attributes(*lin)).collect::<Result<Vec<_>, _>>()?;
    for MovingHome { home, owner } in view.records::<MovingHome>()?.into_iter().map(|stored| stored.value) {
        if let Some(directory) = optional(view.attributes(home))?.filter(|directory| directory.uid == owner)
            && view.links(home)?.iter().any(|(parent, _)| lins.contains(parent))
        {
            homes.push(directory);
        }
    }
    Ok(homes)
}

fn find(view: &View) -> Result<Vec<Personal>> {
    let mut found = Vec::new();
    for export in view.records::<Export>()?.into_iter().map(|stored| stored.value) {
        let personal =
            |kind, directory| Personal { kind, export: export.name.clone(), export_root: export.root, directory };
        if export.homes {
            found.extend(homes_in(view, export.root)?.into_iter().map(|home| personal(Kind::Home, home)));
        }
        found.extend(recycle::bins_of(view, &export)?.into_iter().map(|bin| personal(Kind::RecycleBin, bin)));
    }
    Ok(found)
}

/// Lists the homes and bins of `user`, or of everyone if that is empty. Performs blocking I/O.
pub fn list(view: &View, accounts: &Directory, user: &str) -> Result<Vec<v1::PersonalDirectory>> {
    let uid = (!user.is_empty()).then(|| accounts.require_uid(user)).transpose()?;
    let describe = |Personal { kind, export, directory: Attributes { lin, uid, .. }, .. }| {
        let owner = v1::NamedId { id: uid, name: accounts.user_name(uid).unwrap_or_else(|| uid.to_string()) };
        let path = view.directory_path(lin)?.unwrap_or_default();
        Ok(v1::PersonalDirectory { kind: kind.into(), export, path, lin: lin.0, owner: Some(owner) })
    };
    find(view)?.into_iter().filter(|found| uid.is_none_or(|uid| uid == found.directory.uid)).map(describe).collect()
}

/// A handover, with its path and names resolved.
struct Plan {
    root: Lin,
    owner: NewOwner,
    /// Set for a home. A recycle bin stays where it is, and goes on expiring.
    home: Option<HomeMove>,
}

struct HomeMove {
    record: MovingHome,
    /// The directory of all homes, or the home into which an earlier attempt has moved this one.
    parent: Lin,
    name: Name,
    /// Describes the recipient's home.
    target: Create,
    /// That home, unless the recipient has never connected.
    existing: Option<Lin>,
    /// The directory of the recycle bins in the home that moves.
    bins: Option<Lin>,
    /// Its quota, if it has one. The recipient's applies instead.
    quota: Option<Account>,
}

impl Plan {
    fn read(view: &View, accounts: &Directory, request: &v1::HandOverRequest) -> Result<Self> {
        let root = confirmed(view, &request.path, Lin(request.lin))?.last();
        let path = Span::path(client::printable(&request.path));
        let found = find(view)?.into_iter().find(|found| found.directory.lin == root);
        let found = found.ok_or_else(|| refusal(text!("{} is neither a home nor a recycle bin", path.clone())))?;
        let uid = accounts.require_uid(&request.recipient)?;
        let recipient = accounts.credentials(uid).zip(accounts.user_name(uid)).filter(|_| uid != found.directory.uid);
        let (who, name) = recipient.ok_or_else(|| invalid_setting("the recipient must be another account"))?;
        let owner = NewOwner { uid: Some(uid), gid: None, from: Some(found.directory.uid) };
        if found.kind != Kind::Home {
            return Ok(Self { root, owner, home: None });
        }
        let (parent, own_name) = view.links(root)?.pop().ok_or(types::OperationError::Unlinked { lin: root })?;
        let home_name = Name::new(name.clone()).map_err(invalid_setting)?;
        let existing = optional(view.lookup(found.export_root, &home_name))?.map(|home| home.lin);
        if existing.map(|home| view.attributes(home)).transpose()?.is_some_and(|home| home.uid != uid) {
            return Err(refusal(text!(
                "the home with the name {} belongs to someone else: rename that",
                Span::user(&name)
            )));
        }
        let occupant = existing.map(|home| optional(view.lookup(home, &own_name))).transpose()?.flatten();
        if occupant.is_some_and(|occupant| occupant.lin != root) {
            let taken = Span::path(client::printable(own_name.as_bytes()));
            return Err(refusal(text!(
                "the home of {} already has an entry {}: rename that",
                Span::user(&name),
                taken
            )));
        }
        let xattrs = vec![(Acl::DEFAULT.into(), Acl::of_mode(PRIVATE).encode())];
        let inode = NewInode { uid, gid: who.gid, xattrs, ..NewInode::new(FileKind::Directory, PRIVATE) };
        let target = Create::new(found.export_root, home_name, inode);
        let bins = recycle::parent_of_bins(view, root)?;
        let quota = optional(view.quota(Account::Directory(root)))?.map(|_| Account::Directory(root));
        let record = MovingHome { home: root, owner: found.directory.uid };
        Ok(Self { root, owner, home: Some(HomeMove { record, parent, name: own_name, target, existing, bins, quota }) })
    }
}

impl HomeMove {
    /// Moves the home into that of the recipient. Its recycle bins become ordinary directories, since nothing would empty them there.
    async fn perform(self, context: &ExportContext, recipient: Option<u32>) -> Result<()> {
        let target = match self.existing {
            Some(home) => home,
            None => match commit(context, Change::Create(self.target)).await? {
                Outcome::Inode(home) => home.lin,
                other => return Err(cluster::ClusterError::unexpected("Create", &other)),
            },
        };
        if self.parent != target {
            let MovingHome { home, .. } = self.record;
            context.state.propose(RecordUpdate::default().put(&home.to_string(), &self.record, Condition::Any)).await?;
            let rename = Change::rename((self.parent, self.name.clone()), (target, self.name), RenameMode::NoReplace);
            commit(context, rename).await?;
        }
        if let Some(account) = self.quota {
            context.state.propose(Operation::Quota(QuotaOperation::Remove { account })).await?;
        }
        if let Some(lin) = self.bins {
            commit(context, Change::RemoveXattr { lin, name: Export::RECYCLE_MARK.into() }).await?;
            let changes = AttributeChanges { uid: recipient, ..AttributeChanges::default() };
            commit(context, Change::SetAttributes { lin, changes }).await?;
        }
        Ok(())
    }
}

async fn commit(context: &ExportContext, change: Change) -> Result<Outcome> {
    let mut results = acl::propose_from(context, Origin::INTERNAL, vec![Operation::Change(change)]).await?;
    Ok(results.pop().unwrap_or(Ok(Outcome::Done))?)
}

/// The move comes first, because a quota may refuse it. The directory itself gets its new owner last: until then it is listed
/// for the former one, and the handover can be repeated.
pub async fn hand_over(
    context: &ExportContext,
    principal: Principal,
    request: v1::HandOverRequest,
) -> Result<v1::HandOverResponse> {
    let summary = format!("{} to {}", client::printable(&request.path), request.recipient);
    let Plan { root, owner, home } =
        acl::read(context, move |view, accounts| Plan::read(view, &accounts, &request)).await?;
    context
        .state
        .propose_for(principal.clone(), RecordUpdate::default().audited(Action::HandOver, summary).into())
        .await?;
    if let Some(home) = home {
        Box::pin(home.perform(context, owner.uid)).await?;
    }
    let read = move |view: &View, _| Ok((Acls::read(view, root)?, view.directory_path(root)?.unwrap_or_default()));
    let (directory, path) = acl::read(context, read).await?;
    let edit = Edit::giving_to(owner);
    let changes = directory.edited(&edit);
    let tree = EditTree { root, path: client::printable(&path), edit, usual: None, repeats_root: false };
    let job = Box::pin(tree.start(context, principal)).await?;
    for change in changes {
        commit(context, change).await?;
    }
    context.state.propose(RecordUpdate::default().delete::<MovingHome>(&root.to_string(), Condition::Any)).await?;
    Box::pin(context.state.recall_leases_below(root)).await?;
    Ok(v1::HandOverResponse { path, job })
}
