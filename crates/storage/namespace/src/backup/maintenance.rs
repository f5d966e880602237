//! The maintenance lock of a site (docs/protocols/protection-repository.md#mark-and-sweep).

use types::{Maintenance, MaintenanceStep, Outcome, SiteId, SiteState, Timestamp};

use super::{job, policy, site};
use crate::error::Failure;
use crate::schema::tables::Sites;
use crate::storage::Transaction;

/// Applies a step and returns the site, from which the caller learns whether the step took effect.
pub fn perform(tx: &mut Transaction<'_>, id: SiteId, step: &MaintenanceStep) -> Result<Outcome, Failure> {
    // A prune would miss the blocks that an instant recovery has yet to import
    // (docs/protocols/protection-backups.md#instant-recovery).
    if matches!(step, MaintenanceStep::Lock { .. }) {
        crate::fs::import::reject_during_recovery(tx)?;
    }
    if *step == MaintenanceStep::Reset {
        job::abandon_all(tx, id, "the site has lost its repository, and is being rebuilt")?;
    }
    if matches!(step, MaintenanceStep::Reset | MaintenanceStep::DropBases) {
        policy::drop_bases(tx, id)?;
    }
    let mut site = site::existing(tx, id)?;
    if let MaintenanceStep::Readopt { generation, epoch, head, last_set } = step
        && site.generation < *generation
    {
        job::abandon_all(tx, id, "another cluster had adopted the repository")?;
        if let Some(set) = last_set {
            policy::drop_bases(tx, id)?;
            let count = set.0.saturating_sub(tx.revision().0);
            tx.skip_revisions(count)?;
        }
        site = site::existing(tx, id)?;
        (site.generation, site.state.epoch) = (*generation, site.state.epoch.max(*epoch));
        (site.state.head, site.state.pending, site.state.maintenance) = (head.clone(), None, None);
    }
    if let MaintenanceStep::Adopt { generation, credentials, epoch, head, place } = step
        && site.awaits_adoption()
    {
        (site.generation, site.credentials) = (*generation, *credentials);
        (site.state.epoch, site.state.head) = (site.state.epoch.max(*epoch), head.clone());
        site.state.kit_exported = true;
        if let Some(place) = place {
            (site.url, site.settings) = (place.url.clone(), place.settings.clone());
            (site.state.modified, site.state.rerouted) = (tx.revision(), tx.revision());
            site.state.kit_outdated = place.state.kit_outdated;
        }
    }
    if let MaintenanceStep::Move { fence, to, older_head } = step
        && site.state.maintenance.as_ref().is_some_and(|lock| lock.fence == *fence)
        && site.generation < to.generation
        && !site.state.has_pending_commit()
    {
        if older_head.is_some() {
            job::abandon_all(tx, id, "the site has moved to an older copy of its repository")?;
            policy::drop_bases(tx, id)?;
            // In the same epoch, a prune would give its objects the numbers of lost ones.
            (site.state.head, site.state.epoch) = (older_head.clone(), site.state.epoch.next());
        }
        site = types::Site { state: site.state, ..(**to).clone() };
        (site.state.modified, site.state.rerouted) = (tx.revision(), tx.revision());
        (site.state.arrival, site.state.kit_outdated) = (to.generation, true);
    }
    apply(&mut site.state, step, tx.now());
    tx.put::<Sites>(&id, &site);
    Ok(Outcome::Site(site))
}

fn apply(state: &mut SiteState, step: &MaintenanceStep, now: Timestamp) {
    match (state.maintenance.as_deref_mut(), step) {
        (lock, &MaintenanceStep::Lock { node })
            if lock.as_ref().is_none_or(|lock| lock.node == node && lock.ticket.is_none()) =>
        {
            state.fence = state.fence.next();
            state.maintenance =
                Some(Box::new(Maintenance { node, fence: state.fence, epoch: state.epoch, ticket: None }));
        }
        (Some(lock), &MaintenanceStep::TakeOver { fence, node }) if lock.fence == fence => {
            state.fence = state.fence.next();
            (lock.node, lock.fence) = (node, state.fence);
        }
        (Some(lock), MaintenanceStep::PrepareCommit { fence, ticket }) if lock.fence == *fence => {
            let next = state.head.as_ref().map_or(1, |head| head.number.saturating_add(1));
            if state.pending.is_none() && ticket.commit.number == next {
                lock.ticket.get_or_insert_with(|| ticket.clone());
            }
        }
        (Some(lock), &MaintenanceStep::Confirm { fence }) if lock.fence == fence => {
            if let Some(ticket) = lock.ticket.take() {
                state.head = Some(ticket.commit);
            }
        }
        (Some(lock), &MaintenanceStep::Unlock { fence, pruned }) if lock.fence == fence && lock.ticket.is_none() => {
            state.maintenance = None;
            if pruned {
                state.pruned = Some(now);
            }
        }
        (Some(lock), &MaintenanceStep::NextEpoch { fence }) if lock.fence == fence => state.epoch = state.epoch.next(),
        (_, MaintenanceStep::Reset) => (state.head, state.pending, state.maintenance) = (None, None, None),
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use types::{CommitReference, CommitTicket, Epoch, Fence, JobId, NodeId};

    use super::*;

    #[test]
    fn prepared_commit_outlives_its_holder() {
        let ticket = |number| CommitTicket {
            commit: CommitReference { number, name: "c".into() },
            bytes: "b".into(),
            expired: Vec::new(),
        };
        let prepare = |fence, number| MaintenanceStep::PrepareCommit { fence: Fence(fence), ticket: ticket(number) };
        let unlock = |fence| MaintenanceStep::Unlock { fence: Fence(fence), pruned: false };
        let lock = |node| MaintenanceStep::Lock { node: NodeId(node) };
        let changes = |state: &mut SiteState, step: MaintenanceStep| {
            let before = state.clone();
            apply(state, &step, Timestamp::default());
            *state != before
        };
        let state = &mut SiteState { epoch: Epoch(4), pending: Some(JobId(1)), ..SiteState::default() };
        assert!(changes(state, lock(1)) && !changes(state, lock(2)));
        assert!(state.is_queued(Epoch(5)) && !state.is_queued(Epoch(4)));
        assert!(!changes(state, prepare(1, 1)), "a job's commit is pending");
        state.pending = None;
        assert!(!changes(state, prepare(1, 2)) && changes(state, prepare(1, 1)));
        assert!(!changes(state, unlock(1)) && !changes(state, lock(1)), "the commit must not be abandoned");

        assert!(changes(state, MaintenanceStep::TakeOver { fence: Fence(1), node: NodeId(2) }));
        assert!(!changes(state, MaintenanceStep::Confirm { fence: Fence(1) }));
        assert!(changes(state, MaintenanceStep::Confirm { fence: Fence(2) }) && changes(state, unlock(2)));
        assert_eq!((&state.head, &state.maintenance), (&Some(ticket(1).commit), &None));
    }
}
