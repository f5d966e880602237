//! Makes a cluster read-only once it finds that a standby has been promoted (docs/protocols/protection-standby.md#the-former-primary).

use control::{By, StateError};
use namespace::{StoreError, View};
use repo::{Repository, Unlock};
use roles::{Event, Role, Takeover};
use types::{Action, ClusterId, ClusterRole, Condition, RecordUpdate, SiteId, Stored};

use super::maintenance::MaintenanceError;
use crate::{BackupContext, Options};

/// Reacts to an owner object of the cluster `owner` at a site. Returns `false` if it is not known yet whether that is a promotion.
pub(crate) async fn note_fencing(context: &BackupContext, options: &Options, site: SiteId, owner: ClusterId) -> bool {
    Box::pin(check(context, options, site, owner)).await.unwrap_or_else(|error| {
        tracing::info!(%error, "cannot tell whether a standby has been promoted");
        false
    })
}

/// Anyone who may write to the bucket can add an owner object, so only an authenticated commit counts.
async fn check(
    context: &BackupContext,
    options: &Options,
    site: SiteId,
    owner: ClusterId,
) -> Result<bool, MaintenanceError> {
    let record = context.state.read(move |view| view.site(site)).await?;
    let open = context.repositories(&options.without_retries()).open(&record).await?;
    let repository = Box::pin(Repository::open_head(&open.site, Unlock::Writer(open.keys))).await?;
    if repository.manifest().promotion <= Some(record.generation) {
        return Ok(repository.head().is_some_and(|head| head.writer.generation > record.generation));
    }
    let read =
        |view: &View| Ok::<_, StoreError>((view.is_recovering()?, view.record::<ClusterRole>(ClusterRole::NAME)?));
    let event = Event::Supersede(Takeover { site: record.name.clone(), owner });
    let plan = |(is_locked, role): (bool, Option<Stored<ClusterRole>>)| {
        let next = Role::from(role.as_ref().map(|role| role.value.clone())).after(&event);
        let (superseded, lock) = match (next.ok().and_then(Role::record), &role) {
            (Some(next), None) if !is_locked => (next, Condition::Absent),
            (Some(next), Some(_)) => (next, Condition::Any),
            _ => return Ok::<_, StateError>((RecordUpdate::default(), true)),
        };
        let update = superseded.assume(lock, Condition::as_read(role.as_ref()));
        Ok((update.audited(Action::DemoteCluster, format!("{}: superseded by cluster {owner}", record.name)), true))
    };
    Ok(context.state.transact(By::NODE, read, plan).await?)
}
