//! Policies and schedules. An absent group of settings means its defaults; the services validate the result.

use std::time::Duration;

use types::{
    Copies, Distinct, Policy, PolicySpec, Retention, Revision, ScheduleSpec, SetDefinition, SnapshotSchedule, Target,
};

use crate::{duration, duration_message, etag_revision, v1};

same_fields!(SetDefinition: paths, excludes, exclude_larger_than, exclude_caches);
same_fields!(ScheduleSpec: expression, timezone, paused);
same_fields!(Retention: last, hourly, daily, weekly, monthly, yearly);
message!(
    PolicySpec: name, sites, copies, definition, bandwidth_limit, schedule, retention, continuous, keep_journal,
    keep_within, tier_after, tier_watermark, compression_level
);
message!(
    Target as PolicyTarget: site, set, base, base_snapshot, open_job as running_job;
    unsent: base_definition, base_lins, base_unreadable, needs_full, released
);
message!(Policy: id, spec, modified as etag, targets);
message!(SnapshotSchedule: name, schedule, retention, modified as etag, lock_for, path);

field!(u8 as u32, u32::from, |_, number| Ok(saturate(number)));
field!(Revision as String, |revision| revision.to_string(), |_, etag| etag_revision(&etag, Revision::default()));
field!(Duration as prost_types::Duration, duration_message, |field, value| {
    duration(field, Some(value)).map(Option::unwrap_or_default)
});

/// Lets these types be fields whose message may be absent.
macro_rules! defaulted {
    ($($name:ident),+) => {$(
        field!($name as Option<v1::$name>, |value| Some(value.into()), |_, message| {
            Ok(message.unwrap_or_default().into())
        });
    )+};
}

defaulted!(Copies, Retention, ScheduleSpec, SetDefinition);

impl From<Copies> for v1::Copies {
    fn from(Copies { count, distinct }: Copies) -> Self {
        let count = count.map(u32::from);
        Self { count, distinct_organization: distinct.organization, distinct_location: distinct.location }
    }
}

impl From<v1::Copies> for Copies {
    fn from(copies: v1::Copies) -> Self {
        let distinct = Distinct { organization: copies.distinct_organization, location: copies.distinct_location };
        Self { count: copies.count.map(saturate), distinct }
    }
}

/// Narrows a number. One that is too large stays so, and fails validation.
fn saturate(number: u32) -> u8 {
    u8::try_from(number).unwrap_or(u8::MAX)
}
