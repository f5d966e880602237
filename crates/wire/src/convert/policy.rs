//! Policies and schedules. An absent message means its defaults; the services validate the result.

use std::time::Duration;

use types::{
    Copies, Distinct, Epoch, Policy, PolicyId, PolicySpec, Retention, ScheduleSpec, SetDefinition, SetId, SiteId,
    SnapshotId, SnapshotSchedule,
};

use crate::v1;

/// Converts both ways between a type and a message with identical fields.
macro_rules! same_fields {
    ($name:ident: $($field:ident),+) => {
        impl From<$name> for v1::$name {
            fn from($name { $($field),+ }: $name) -> Self {
                Self { $($field),+ }
            }
        }

        impl From<v1::$name> for $name {
            fn from(v1::$name { $($field),+ }: v1::$name) -> Self {
                Self { $($field),+ }
            }
        }
    };
}

same_fields!(SetDefinition: paths, excludes, exclude_larger_than, exclude_caches);
same_fields!(ScheduleSpec: expression, timezone, paused, webhook);
same_fields!(Retention: last, hourly, daily, weekly, monthly, yearly);

impl From<PolicySpec> for v1::PolicySpec {
    fn from(spec: PolicySpec) -> Self {
        let milliseconds = |duration: Duration| u64::try_from(duration.as_millis()).unwrap_or(u64::MAX);
        Self {
            name: spec.name,
            site: spec.site.0,
            copies: Some(spec.copies.into()),
            definition: Some(spec.definition.into()),
            bandwidth_limit: spec.bandwidth_limit,
            schedule: Some(spec.schedule.into()),
            retention: Some(spec.retention.into()),
            continuous_ms: spec.continuous.map(milliseconds),
            keep_journal_ms: spec.keep_journal.map(milliseconds),
            tier_after_ms: spec.tier_after.map(milliseconds),
            tier_watermark: spec.tier_watermark.map(u32::from),
        }
    }
}

impl From<v1::PolicySpec> for PolicySpec {
    fn from(spec: v1::PolicySpec) -> Self {
        Self {
            name: spec.name,
            site: SiteId(spec.site),
            copies: spec.copies.unwrap_or_default().into(),
            definition: spec.definition.unwrap_or_default().into(),
            bandwidth_limit: spec.bandwidth_limit,
            schedule: spec.schedule.unwrap_or_default().into(),
            retention: spec.retention.unwrap_or_default().into(),
            continuous: spec.continuous_ms.map(Duration::from_millis),
            keep_journal: spec.keep_journal_ms.map(Duration::from_millis),
            tier_after: spec.tier_after_ms.map(Duration::from_millis),
            tier_watermark: spec.tier_watermark.map(saturate),
        }
    }
}

impl From<Copies> for v1::Copies {
    fn from(Copies { sites, count, distinct }: Copies) -> Self {
        Self {
            sites: sites.into_iter().map(|site| site.0).collect(),
            count: count.map(u32::from),
            distinct_organization: distinct.organization,
            distinct_location: distinct.location,
        }
    }
}

impl From<v1::Copies> for Copies {
    fn from(copies: v1::Copies) -> Self {
        Self {
            sites: copies.sites.into_iter().map(SiteId).collect(),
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
    fn from(policy: Policy) -> Self {
        Self {
            id: policy.id.0,
            spec: Some(policy.spec.into()),
            set: policy.set.0,
            base: policy.base.map(Epoch::get),
            base_snapshot: policy.base_snapshot.map(SnapshotId::get),
            base_definition: policy.base_definition.map(Into::into),
            base_lins: policy.base_lins,
        }
    }
}

impl From<v1::Policy> for Policy {
    fn from(policy: v1::Policy) -> Self {
        Self {
            id: PolicyId(policy.id),
            spec: policy.spec.unwrap_or_default().into(),
            set: SetId(policy.set),
            base: policy.base.map(Epoch),
            base_snapshot: policy.base_snapshot.map(SnapshotId),
            base_definition: policy.base_definition.map(Into::into),
            base_lins: policy.base_lins,
            base_unreadable: Vec::new(),
            needs_full: false,
        }
    }
}

impl From<SnapshotSchedule> for v1::SnapshotSchedule {
    fn from(SnapshotSchedule { name, schedule, retention }: SnapshotSchedule) -> Self {
        Self { name, schedule: Some(schedule.into()), retention: Some(retention.into()) }
    }
}

impl From<v1::SnapshotSchedule> for SnapshotSchedule {
    fn from(v1::SnapshotSchedule { name, schedule, retention }: v1::SnapshotSchedule) -> Self {
        Self { name, schedule: schedule.unwrap_or_default().into(), retention: retention.unwrap_or_default().into() }
    }
}
