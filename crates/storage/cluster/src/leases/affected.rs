//! Decides which lease holders must be flushed before and after an administrator's operation
//! (docs/protocols/access.md). Every proposal on behalf of a user passes through here, so no handler can forget that.
//!
//! A holder buffers changes, and caches its quotas and the settings of its export and user. It is flushed before an operation, so
//! that a snapshot contains its changes and new settings reject none of them, and afterwards, so that it stops using the old settings.

use namespace::View;
use types::{
    Account, Action, Change, DomainMember, Export, JobOperation, Lin, LocalUser, Operation, PlacementRule, PolicyId,
    Principal, QuotaOperation, Record as _, RecordUpdate, Timestamp, User,
};

use super::{Holders, Updated};
use crate::{ReplicatedState, Result};

/// What an operation changes or captures, as far as lease holders are concerned.
pub(crate) enum Affected {
    /// The files below a directory: their quota or placement rule is set.
    Tree { root: Lin, flush_before: bool, flush_after: bool },
    /// The path of a snapshot that is taken.
    Snapshot(Vec<u8>),
    /// The paths of a policy, whose backup starts.
    Policy(PolicyId),
    /// The export with this name. An update may go on to replace the ACL, so its handler refreshes the holders, once, at the end.
    Export(String),
    /// The settings of the user with this name.
    User(String),
    /// The groups of the local account with this name, which the clients that run as it have too.
    LocalAccount { name: String, is_deleted: bool },
    /// The local groups of the domain's user with this UID.
    DomainAccount(u32),
}

/// The requests that are sent to lease holders once a proposal has been committed.
#[derive(Default)]
pub(crate) struct FollowUp {
    flushed: Option<Holders>,
    refreshed: Vec<Updated>,
}

impl Affected {
    /// Returns `None` for an operation that concerns no holder, or whose conflicts the state machine detects by itself.
    pub(crate) fn by(operation: &Operation) -> Option<Self> {
        let quota = |account: &Account, flush_before| {
            let root = if let Account::Directory(directory) = account { *directory } else { Lin::ROOT };
            Some(Self::Tree { root, flush_before, flush_after: true })
        };
        match operation {
            Operation::Change(Change::CreateSnapshot { directory, .. }) => Some(Self::Snapshot(directory.absolute())),
            Operation::Job(JobOperation::Start { policy, .. }) => Some(Self::Policy(*policy)),
            // The first flush brings the usage up to date. What a holder has not sent by then stays covered by its allowance.
            Operation::Quota(QuotaOperation::Set { account, .. }) => quota(account, true),
            Operation::Quota(QuotaOperation::Remove { account }) => quota(account, false),
            Operation::Records(update) => Self::by_update(update),
            _ => None,
        }
    }

    /// The audit action tells a change of settings from other writes of the same record, such as a renewal or a new password.
    fn by_update(update: &RecordUpdate) -> Option<Self> {
        let name = |kind: &str| update.writes.iter().find(|write| write.kind == kind).map(|write| write.name.clone());
        let action = update.audit.as_ref()?.action;
        Some(match action {
            Action::SetPlacement | Action::UnsetPlacement => {
                let root = Lin(name(PlacementRule::KIND)?.parse().ok()?);
                Self::Tree { root, flush_before: action == Action::SetPlacement, flush_after: true }
            }
            Action::UpdateExport | Action::DeleteExport => Self::Export(name(Export::KIND)?),
            Action::UpdateUser => Self::User(name(User::KIND)?),
            Action::UpdateAccount | Action::DeleteAccount => match name(LocalUser::KIND) {
                Some(name) => Self::LocalAccount { name, is_deleted: action == Action::DeleteAccount },
                None => Self::DomainAccount(name(DomainMember::KIND)?.parse().ok()?),
            },
            _ => return None,
        })
    }

    /// Finds the holders to flush before the proposal, and the requests that follow it. There are none if the resource does
    /// not exist, which the state machine then reports.
    fn flushes(self, view: &View, now: Timestamp) -> Result<(Vec<Holders>, FollowUp)> {
        let mut before = Vec::new();
        let mut after = FollowUp::default();
        let mut users = Vec::new();
        let mut is_refreshed = true;
        match self {
            Self::Tree { root, flush_before, flush_after } => {
                before.extend(flush_before.then_some(Holders::Below(root)));
                after.flushed = flush_after.then_some(Holders::Below(root));
            }
            Self::Snapshot(path) => before.push(Holders::OnPaths(vec![path])),
            Self::Policy(policy) => {
                if let Ok(policy) = view.policy(policy) {
                    let paths = policy.spec.definition.paths.into_iter().map(String::into_bytes).collect();
                    before.push(Holders::OnPaths(paths));
                }
            }
            Self::Export(name) => {
                before.extend(view.record::<Export>(&name)?.map(|export| Holders::Below(export.value.root)));
            }
            Self::User(name) => {
                users.extend(view.record::<User>(&name)?.map(|user| user.value.role.principal(user.name)));
            }
            Self::LocalAccount { name, is_deleted } => {
                if let Some(account) = view.record::<LocalUser>(&name)? {
                    users = clients_running_as(view, account.value.run_as.uid, now)?;
                }
                is_refreshed = !is_deleted;
            }
            Self::DomainAccount(uid) => users = clients_running_as(view, uid, now)?,
        }
        before.extend(users.iter().cloned().map(Holders::Of));
        if is_refreshed {
            after.refreshed.extend(users.into_iter().map(Updated::User));
        }
        Ok((before, after))
    }
}

/// Returns the valid clients whose certificates make all their requests run as `uid`.
fn clients_running_as(view: &View, uid: u32, now: Timestamp) -> Result<Vec<Principal>> {
    let mut users = view.records::<User>()?;
    users.retain(|user| user.value.is_active(now) && user.value.run_as.as_ref().is_some_and(|ids| ids.uid == uid));
    Ok(users.into_iter().map(|user| Principal::Client(user.name)).collect())
}

impl ReplicatedState {
    /// Sends the flush requests that precede a proposal, and returns those for [`Self::follow_up`].
    pub(crate) async fn flush_affected(&self, affected: Affected) -> Result<FollowUp> {
        let now = control::wall_time(&self.clock);
        let (before, after) = self.read(move |view: View| affected.flushes(&view, now)).await?;
        for holders in before {
            self.flush_holders(holders).await?;
        }
        Ok(after)
    }

    /// Makes the holders learn of a change that has been committed.
    pub(crate) async fn follow_up(&self, follow_up: FollowUp) -> Result<()> {
        if let Some(holders) = follow_up.flushed {
            self.flush_holders(holders).await?;
        }
        for updated in follow_up.refreshed {
            self.refresh_holders(updated).await?;
        }
        Ok(())
    }
}
