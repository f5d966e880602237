//! The stored form of a job, which release 0.3.0 reads and writes too (docs/upgrades.md).
//!
//! It is one flat JSON object with the fields of all scopes and stages. Only this module sees it: the fields that other
//! types mark with `serde(skip)` are stored here.

use std::mem::{swap, take};

use repo::Interval;
use roles::{Promotion, Role};
use serde::de::{DeserializeOwned, Error as _};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use types::{CommitTicket, Lin, Timestamp};

use super::{Job, Recovery, Scope, Stage, Undo};
use crate::in_place::Differences;
use crate::repeat::Attempts;
use crate::standby::{Head, Point, Standby};

/// One object with the fields of two structs.
#[derive(Serialize)]
struct Joined<A, B> {
    #[serde(flatten)]
    common: A,
    #[serde(flatten)]
    variants: B,
}

/// `serde(flatten)` cannot read maps with integer keys.
impl<'de, A: DeserializeOwned, B: DeserializeOwned> Deserialize<'de> for Joined<A, B> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let object = serde_json::Value::deserialize(deserializer)?;
        let common = A::deserialize(&object).map_err(D::Error::custom)?;
        Ok(Self { common, variants: B::deserialize(&object).map_err(D::Error::custom)? })
    }
}

/// A job in its derived encoding.
#[derive(Serialize, Deserialize)]
struct Derived(#[serde(with = "Job")] Job);

/// The data of the variants of [`Scope`] and [`Stage`].
#[derive(Default, Serialize, Deserialize)]
struct JobVariants {
    adoption: Option<CommitTicket>,
    is_over_quota: bool,
    is_serving: bool,
    recall_started: Option<Timestamp>,
    parent: Lin,
    differences: Option<Differences>,
    undo: Option<Undo>,
    #[serde(skip_serializing_if = "Option::is_none")]
    standby: Option<Joined<Box<Standby>, StandbyVariants>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    attempts: Option<Attempts>,
    #[serde(default, skip_serializing_if = "types::encoding::is_default")]
    restores_permissions: bool,
    /// It is only displayed, so release 0.3.0 may drop it.
    #[serde(skip_serializing_if = "Option::is_none")]
    estimate: Option<restore::Estimate>,
}

/// The data of the variants of [`Head`] and [`Role`].
#[derive(Serialize, Deserialize)]
struct StandbyVariants {
    head: Option<Point>,
    pending: Option<Interval>,
    promotion: Option<[u8; 32]>,
    #[serde(default)]
    is_forced: bool,
    /// A role that the other fields do not imply. Those of a test are such, and need format level 3.
    #[serde(skip_serializing_if = "Option::is_none")]
    role: Option<Role>,
}

impl JobVariants {
    /// Moves the data of the job's variants out of it, or back into it.
    fn exchange(&mut self, job: &mut Job) {
        match &mut job.stage {
            Stage::Adopt(adoption) => swap(adoption, &mut self.adoption),
            Stage::Failed(cause) => swap(&mut cause.is_over_quota, &mut self.is_over_quota),
            _ => {}
        }
        match &mut job.scope {
            Scope::Cluster(recovery) => {
                swap(&mut recovery.is_serving, &mut self.is_serving);
                swap(&mut recovery.recall_started, &mut self.recall_started);
                swap(&mut recovery.attempts, &mut self.attempts);
            }
            Scope::Path(restore) => {
                swap(&mut restore.parent, &mut self.parent);
                swap(&mut restore.restores_permissions, &mut self.restores_permissions);
                swap(&mut restore.differences, &mut self.differences);
                swap(&mut restore.undo, &mut self.undo);
                swap(&mut restore.estimate, &mut self.estimate);
            }
            Scope::Standby(_) => {}
        }
    }
}

impl StandbyVariants {
    fn implied_role(&self, job: &Job, standby: &Standby) -> Role {
        let new_authority = job.scope.has_new_authority();
        match (self.promotion, &job.stage) {
            (Some(grant), _) => Role::Promoting(Promotion { grant, is_forced: self.is_forced, new_authority }),
            (None, Stage::Revert | Stage::Configure | Stage::Finished) => Role::Detaching { new_authority },
            _ if standby.served_time().is_some() => Role::Following,
            _ if standby.unsent.is_some() => Role::Returning,
            _ => Role::Copying,
        }
    }
}

impl Serialize for Job {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut job = self.clone();
        let mut variants = JobVariants { parent: Lin::ROOT, ..JobVariants::default() };
        variants.exchange(&mut job);
        if let Scope::Standby(standby) = &mut job.scope {
            let promotion = standby.role.promotion();
            let mut stored = StandbyVariants {
                head: standby.head.point(),
                pending: standby.head.pending(),
                promotion: promotion.map(|promotion| promotion.grant),
                is_forced: promotion.is_some_and(|promotion| promotion.is_forced),
                role: None,
            };
            stored.role = (standby.role != stored.implied_role(self, standby)).then(|| standby.role.clone());
            let recovery = Recovery::of(&standby.role);
            variants.standby = Some(Joined { common: take(standby), variants: stored });
            job.scope = Scope::Cluster(recovery);
        }
        Joined { common: Derived(job), variants }.serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for Job {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let Joined { common: Derived(mut job), mut variants } =
            Joined::<Derived, JobVariants>::deserialize(deserializer)?;
        variants.exchange(&mut job);
        if let Some(Joined { common: mut standby, variants: stored }) = variants.standby {
            standby.role = stored.role.clone().unwrap_or_else(|| stored.implied_role(&job, &standby));
            standby.head = match (stored.head, stored.pending) {
                (None, _) => Head::Unknown,
                (Some(point), None) => Head::At(point),
                (Some(from), Some(to)) => Head::Stepping { from, to },
            };
            job.scope = Scope::Standby(standby);
        }
        Ok(job)
    }
}

#[cfg(test)]
mod tests {
    use roles::{COMMANDS, Event};
    use serde_json::{Value, json};
    use types::{Generation, RepositoryId, Site, SnapshotId};

    use super::*;
    use crate::job::{Cause, PathRestore};
    use crate::standby::Served;

    /// The fields of a job and of a standby in release 0.3.0.
    const JOB_FIELDS: &str = "adoption archived bytes_by_node commit configuration_time differences id is_over_quota \
        is_serving lin_offset lins_end parent problem queue recall_started report scope site sources stage standby undo warnings";
    const STANDBY_FIELDS: &str = "attempt base caught_up damage head is_forced is_settled obstacle pending policies policy \
        promotion salt served unsent";

    fn job(scope: Scope) -> Job {
        let site = Site::proposed(String::new(), String::new(), RepositoryId(Default::default()), Generation(1));
        Job { bytes_by_node: [(1, 2)].into(), ..Job::new(scope, site) }
    }

    fn following() -> Job {
        let served = Some(Served { snapshot: SnapshotId(5), time: Some(Timestamp::default()) });
        let standby = Standby { role: Role::Following, served, ..Standby::default() };
        Job { stage: Stage::Follow, ..job(Scope::Standby(Box::new(standby))) }
    }

    /// Returns the stored form, after checking that it decodes to the same job.
    fn stored(job: &Job) -> Value {
        let text = serde_json::to_string(job).unwrap();
        assert_eq!(serde_json::from_str::<Job>(&text).unwrap(), *job);
        text.parse().unwrap()
    }

    fn fields(object: &Value) -> String {
        let mut names: Vec<_> = object.as_object().unwrap().keys().cloned().collect();
        names.sort();
        names.join(" ")
    }

    #[test]
    fn each_stage_of_a_promotion_is_stored_as_by_the_previous_release_and_can_be_given_up() {
        let mut job = following();
        job.apply(&Event::Promote(Promotion { grant: [7; 32], is_forced: true, new_authority: true })).unwrap();
        for stage in ["Follow", "Promote", "Adopt", "Configure"] {
            let mut detached = job.clone();
            detached.apply(&Event::Detach { new_authority: false }).unwrap();
            for (object, stage, adopt) in [(stored(&job), stage, true), (stored(&detached), "Revert", false)] {
                assert_eq!([fields(&object), fields(&object["standby"])], [JOB_FIELDS, STANDBY_FIELDS]);
                let scope =
                    json!({ "adopt": adopt, "instant": false, "at": null, "new_authority": true, "deleted": false });
                assert_eq!([&object["stage"], &object["scope"]["Cluster"]], [&json!(stage), &scope]);
                assert_eq!(object["standby"]["promotion"].is_array(), adopt);
            }
            job.advance();
        }
        assert_eq!(job.stage, Stage::Finished);
    }

    #[test]
    fn every_reachable_state_of_a_standby_survives_storage() {
        let (mut open, mut seen) = (vec![following()], Vec::new());
        while let Some(mut job) = open.pop() {
            let object = stored(&job);
            if !seen.contains(&object) {
                seen.push(object);
                for command in &COMMANDS {
                    let mut next = job.clone();
                    open.extend(next.apply(&command.event).ok().map(|()| next));
                }
                job.advance();
                open.push(job);
            }
        }
    }

    #[test]
    fn data_of_variants_is_stored_at_the_top_level() {
        let mut job = job(Scope::Path(PathRestore { parent: Lin(9), ..PathRestore::default() }));
        job.fail(Cause { reason: "full".to_owned(), is_over_quota: true }, false);
        let object = stored(&job);
        assert_eq!(
            json!([object["stage"], object["is_over_quota"], object["parent"]]),
            json!([{ "Failed": "full" }, true, 9])
        );
        assert_eq!(fields(&object["scope"]["Path"]), "backup destination interval mode names path");
    }
}
