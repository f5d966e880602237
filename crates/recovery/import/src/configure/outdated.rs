//! Makes the schedules, policies and sites that a former primary has kept give way to those of its successor
//! (docs/protocols/protection-standby.md#the-former-primary).

use backup::Configuration;
use types::{ClusterRole, Operation, Policy, Registration, Revision, ScheduleOperation, SnapshotSchedule};

use super::Configurer;
use crate::Result;

impl Configurer<'_> {
    /// Replaces or removes what has not changed since this cluster was the primary, and warns about other differences from
    /// `saved`. Later steps add what is missing.
    pub(super) async fn retire_outdated(&mut self, saved: &Configuration) -> Result<()> {
        let state = &self.context.state;
        let own = state.read(|view| Configuration::current(&view)).await?;
        let role = state.read(|view| view.record::<ClusterRole>(ClusterRole::NAME)).await?;
        let was_primary = self.job.standby().is_some_and(|standby| standby.was_primary());
        // An intruder's retention must not expire this cluster's snapshots.
        let yields = was_primary && !self.job.scope.has_new_authority();
        let demoted = role.filter(|_| yields).map_or(Revision(0), |role| role.created);
        for schedule in own.snapshot_schedules {
            let what = format!("snapshot schedule {:?}", schedule.name);
            let newer = saved.snapshot_schedules.iter().find(|newer| newer.name == schedule.name);
            let newer = newer.map(|newer| SnapshotSchedule { modified: schedule.modified, ..newer.clone() });
            if schedule.modified < demoted {
                let change = newer.map_or(ScheduleOperation::Delete { name: schedule.name }, ScheduleOperation::Update);
                self.add(what, Operation::Schedule(change)).await?;
            } else if newer.map_or(was_primary, |newer| newer != schedule) {
                self.warn_of_difference(&what);
            }
        }
        for Policy { id, mut spec, modified, .. } in own.policies {
            let what = format!("policy {:?}", spec.name);
            if modified < demoted {
                self.add(what, Operation::Register(Registration::DeletePolicy { policy: id })).await?;
            } else if let Some(newer) = saved.policies.iter().find(|newer| newer.spec.name == spec.name) {
                // Each cluster numbers its sites, and a promotion pauses policies.
                spec.sites.clone_from(&newer.spec.sites);
                spec.schedule.paused = newer.spec.schedule.paused;
                if spec != newer.spec {
                    self.warn_of_difference(&what);
                }
            }
        }
        for site in own.sites {
            // A site that only this cluster knows could not be added again.
            if site.id.0 < demoted.0 && saved.sites.iter().any(|newer| newer.repository == site.repository) {
                let removal = Operation::Register(Registration::RemoveSite { site: site.id });
                self.add(format!("site {:?}", site.name), removal).await?;
            }
        }
        Ok(())
    }

    fn warn_of_difference(&mut self, what: &str) {
        self.job.warn(format!("{what} keeps this cluster's settings, which differ from the primary's"));
    }
}
