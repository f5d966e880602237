//! What retention would keep of a schedule that had always run.
//!
//! A rule keeps only the last slot of a period, so the simulation steps back from period to period. Its cost depends on
//! the number of items kept, not on the number of slots.

use std::collections::{BTreeMap, BTreeSet};
use std::iter::successors;

use jiff::Span;
use jiff::tz::TimeZone;
use types::{Retention, Timestamp};

use crate::schedule::{Calendar, retained, rules, utc};

/// The items that exist once retention has reached its steady state.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Simulation {
    /// The slot of each kept item, and the names of the rules that keep it.
    pub kept: BTreeMap<Timestamp, Vec<&'static str>>,
    /// Whether some rule keeps more than was simulated: over [`Self::RULE_ITEMS_MAX`] items, or items before 1970.
    pub is_truncated: bool,
}

impl Simulation {
    /// The most items simulated for each rule.
    pub const RULE_ITEMS_MAX: usize = 400;

    /// Simulates all slots before `now`. The result is empty without rules, although everything is then kept.
    pub fn of(calendar: &Calendar, retention: Retention, zone: &TimeZone, now: Timestamp) -> Self {
        let mut simulation = Self::default();
        let mut slots = BTreeSet::new();
        for (_, rule) in rules(retention) {
            let Retention { last, hourly, daily, weekly, monthly, yearly } = rule;
            let count = (last + hourly + daily + weekly + monthly + yearly) as usize;
            let earlier = |slot: &Timestamp| calendar.last_before(period_start(rule, zone, *slot)?.min(*slot));
            let found = successors(calendar.last_before(now), earlier).take(count.min(Self::RULE_ITEMS_MAX));
            let found: Vec<_> = found.collect();
            simulation.is_truncated |= found.len() < count;
            slots.extend(found);
        }
        let newest_first: Vec<_> = slots.into_iter().rev().collect();
        for (name, rule) in rules(retention) {
            for (slot, _) in newest_first.iter().zip(retained(rule, zone, &newest_first)).filter(|(_, kept)| *kept) {
                simulation.kept.entry(*slot).or_default().push(name);
            }
        }
        simulation
    }
}

/// Returns the start of the period of a single rule that contains `slot`.
fn period_start(rule: Retention, zone: &TimeZone, slot: Timestamp) -> Option<Timestamp> {
    let local = utc(slot).to_zoned_datetime(zone.clone());
    let date = local.date();
    let first_day = match rule {
        Retention { last: 1.., .. } => return Some(slot),
        Retention { hourly: 1.., .. } => {
            let elapsed = i64::from(local.minute()) * 60 + i64::from(local.second());
            return Some(Timestamp { seconds: slot.seconds - elapsed, nanoseconds: 0 });
        }
        Retention { daily: 1.., .. } => date,
        Retention { weekly: 1.., .. } => {
            date.checked_sub(Span::new().days(i64::from(date.weekday().to_monday_zero_offset()))).ok()?
        }
        Retention { monthly: 1.., .. } => date.first_of_month(),
        _ => date.first_of_year(),
    };
    let midnight = first_day.to_zoned_datetime(zone.clone()).ok()?;
    Some(Timestamp { seconds: midnight.timestamp().as_second(), nanoseconds: 0 })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::schedule::calendar::tests::time;

    #[test]
    fn the_simulation_equals_retention_over_every_slot() {
        let retention = Retention { last: 3, hourly: 9, daily: 8, weekly: 5, monthly: 3, yearly: 2 };
        let zone = TimeZone::get("Europe/Berlin").unwrap();
        // Both times are just after a DST change.
        for now in ["2027-03-29T04:10+02", "2027-10-31T04:10+01"].map(time) {
            for expression in ["30 2 * * *", "@every 7h", "10,40 1-3 * * 0", "0 0 1,15 * *"] {
                let calendar = Calendar::parse(expression, Some("Europe/Berlin")).unwrap();
                let slots = successors(Some(time("2026-09-01T00:00Z")), |slot| calendar.next_after(*slot));
                let mut slots: Vec<_> = slots.skip(1).take_while(|slot| *slot < now).collect();
                slots.reverse();
                let kept = slots.iter().zip(retained(retention, &zone, &slots)).filter(|(_, kept)| *kept);
                let simulation = Simulation::of(&calendar, retention, &zone, now);
                assert_eq!(
                    simulation.kept.keys().rev().map(|slot| utc(*slot)).collect::<Vec<_>>(),
                    kept.map(|(slot, _)| utc(*slot)).collect::<Vec<_>>(),
                    "{expression}"
                );
                assert!(!simulation.is_truncated);
            }
        }
    }

    #[test]
    fn huge_counts_are_truncated() {
        let all = u32::MAX;
        let retention = Retention { last: all, hourly: all, daily: all, weekly: all, monthly: all, yearly: all };
        for expression in ["* * * * * *", "@every 1s", "0 0 29 feb *"] {
            let calendar = Calendar::parse(expression, None).unwrap();
            let simulation = Simulation::of(&calendar, retention, &TimeZone::UTC, time("2027-01-01T00:00Z"));
            assert!(simulation.is_truncated);
            assert!((14..=6 * Simulation::RULE_ITEMS_MAX).contains(&simulation.kept.len()), "{expression}");
        }
    }
}
