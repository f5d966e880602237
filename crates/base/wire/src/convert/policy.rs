//! Policies and schedules. An absent message means its defaults; the services validate the result.

use types::{
    Copies, Distinct, Epoch, JobId, Policy, PolicyId, PolicySpec, Retention, Revision, ScheduleSpec, SetDefinition,
    SetId, SiteId, SnapshotId, SnapshotSchedule, Target,
};

use crate::{InvalidMessage, duration, duration_message, etag_revision, v1};

same_fields!(SetDefinition: paths, excludes, exclude_larger_than, exclude_caches);
same_fields!(ScheduleSpec: expression, timezone, paused);
same_fields!(Retention: last, hourly, daily, weekly, monthly, yearly);

impl From<PolicySpec> for v1::PolicySpec {
    fn from(spec: PolicySpec) -> Self {
        Self {
            name: spec.name,
            sites: spec.sites.into_iter().map(SiteId::get).collect(),
            copies: Some(spec.copies.into()),
            definition: Some(spec.definition.into()),
            bandwidth_limit: spec.bandwidth_limit,
            schedule: Some(spec.schedule.into()),
            retention: Some(spec.retention.into()),
            continuous: spec.continuous.map(duration_message),
            keep_journal: spec.keep_journal.map(duration_message),
            keep_within: spec.keep_within.map(duration_message),
            tier_after: spec.tier_after.map(duration_message),
            tier_watermark: spec.tier_watermark.map(u32::from),
            compression_level: spec.compression_level.map(u32::from),
        }
    }
}

impl TryFrom<v1::PolicySpec> for PolicySpec {
    type Error = InvalidMessage;

    fn try_from(spec: v1::PolicySpec) -> Result<Self, InvalidMessage> {
        Ok(Self {
            name: spec.name,
            sites: spec.sites.into_iter().map(SiteId).collect(),
            copies: spec.copies.unwrap_or_default().into(),
            definition: spec.definition.unwrap_or_default().into(),
            bandwidth_limit: spec.bandwidth_limit,
            schedule: spec.schedule.unwrap_or_default().into(),
            retention: spec.retention.unwrap_or_default().into(),
            continuous: duration("continuous", spec.continuous)?,
            keep_journal: duration("keep_journal", spec.keep_journal)?,
            keep_within: duration("keep_within", spec.keep_within)?,
            tier_after: duration("tier_after", spec.tier_after)?,
            tier_watermark: spec.tier_watermark.map(saturate),
            compression_level: spec.compression_level.map(saturate),
        })
    }
}

impl From<Copies> for v1::Copies {
    fn from(Copies { count, distinct }: Copies) -> Self {
        Self {
            count: count.map(u32::from),
            distinct_organization: distinct.organization,
            distinct_location: distinct.location,
        }
    }
}

impl From<v1::Copies> for Copies {
    fn from(copies: v1::Copies) -> Self {
        Self {
            count: copies.count.map(saturate),
            distinct: Distinct { organization: copies.distinct_organization, location: copies.distinct_location },
        }
    }
}

/// Narrows a number. One that is too large stays so, and fails validation.
fn saturate(number: u32) -> u8 {
    u8::try_from(number).unwrap_or(u8::MAX)
}

impl From<Policy> for v1::Policy {
    fn from(Policy { id, spec, modified, targets }: Policy) -> Self {
        let targets = targets.into_iter().map(|target| v1::PolicyTarget {
            site: target.site.0,
            set: target.set.0,
            base: target.base.map(Epoch::get),
            base_snapshot: target.base_snapshot.map(SnapshotId::get),
            running_job: target.open_job.map(JobId::get),
        });
        Self { id: id.0, spec: Some(spec.into()), etag: modified.to_string(), targets: targets.collect() }
    }
}

impl TryFrom<v1::Policy> for Policy {
    type Error = InvalidMessage;

    fn try_from(v1::Policy { id, spec, etag, targets }: v1::Policy) -> Result<Self, InvalidMessage> {
        let targets = targets.into_iter().map(|target| Target {
            base: target.base.map(Epoch),
            base_snapshot: target.base_snapshot.map(SnapshotId),
            open_job: target.running_job.map(JobId),
            ..Target::new(SiteId(target.site), SetId(target.set))
        });
        Ok(Self {
            id: PolicyId(id),
            spec: spec.unwrap_or_default().try_into()?,
            modified: etag_revision(&etag, Revision::default())?,
            targets: targets.collect(),
        })
    }
}

impl From<SnapshotSchedule> for v1::SnapshotSchedule {
    fn from(SnapshotSchedule { name, schedule, retention, modified, lock_for }: SnapshotSchedule) -> Self {
        Self {
            name,
            schedule: Some(schedule.into()),
            retention: Some(retention.into()),
            etag: modified.to_string(),
            lock_for: lock_for.map(duration_message),
        }
    }
}

impl TryFrom<v1::SnapshotSchedule> for SnapshotSchedule {
    type Error = InvalidMessage;

    fn try_from(message: v1::SnapshotSchedule) -> Result<Self, InvalidMessage> {
        Ok(Self {
            name: message.name,
            schedule: message.schedule.unwrap_or_default().into(),
            retention: message.retention.unwrap_or_default().into(),
            modified: etag_revision(&message.etag, Revision::default())?,
            lock_for: duration("lock_for", message.lock_for)?,
        })
    }
}
