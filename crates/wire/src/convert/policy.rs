//! Policies and schedules. An absent message means its defaults; the services validate the result.

use types::{
    Epoch, Policy, PolicyId, PolicySpec, Retention, ScheduleSpec, SetDefinition, SetId, SiteId, SnapshotId,
    SnapshotSchedule,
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
    fn from(PolicySpec { name, site, definition, bandwidth_limit, schedule, retention }: PolicySpec) -> Self {
        Self {
            name,
            site: site.0,
            definition: Some(definition.into()),
            bandwidth_limit,
            schedule: Some(schedule.into()),
            retention: Some(retention.into()),
        }
    }
}

impl From<v1::PolicySpec> for PolicySpec {
    fn from(v1::PolicySpec { name, site, definition, bandwidth_limit, schedule, retention }: v1::PolicySpec) -> Self {
        Self {
            name,
            site: SiteId(site),
            definition: definition.unwrap_or_default().into(),
            bandwidth_limit,
            schedule: schedule.unwrap_or_default().into(),
            retention: retention.unwrap_or_default().into(),
        }
    }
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
