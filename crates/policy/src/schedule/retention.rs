//! Which items a set of retention rules keeps.

use jiff::tz::TimeZone;
use types::{Retention, Timestamp};

use crate::schedule::utc;

/// Returns whether each item is kept, given the items' creation times, newest first.
///
/// Rules count periods that contain an item rather than age, so nothing expires while nothing new is created, and the
/// newest item is always kept.
pub fn retained(rules: Retention, zone: &TimeZone, newest_first: &[Timestamp]) -> Vec<bool> {
    let last = if rules == Retention::default() { usize::MAX } else { rules.last as usize };
    let mut keep: Vec<bool> = (0..newest_first.len()).map(|index| index < last).collect();
    let Retention { hourly, daily, weekly, monthly, yearly, .. } = rules;
    // The offset distinguishes the hour that is repeated when DST ends.
    for (count, format) in [(hourly, "%F %H %z"), (daily, "%F"), (weekly, "%G %V"), (monthly, "%Y %m"), (yearly, "%Y")]
    {
        let mut previous = None;
        let newest_of_each_period = newest_first.iter().zip(&mut keep).filter(|(time, _)| {
            let period = utc(**time).to_zoned_datetime(zone.clone()).strftime(format).to_string();
            previous.replace(period) != previous
        });
        newest_of_each_period.take(count as usize).for_each(|(_, keep)| *keep = true);
    }
    keep
}

/// Splits retention into the rules that are set, each with the name of its flag.
pub fn rules(Retention { last, hourly, daily, weekly, monthly, yearly }: Retention) -> Vec<(&'static str, Retention)> {
    let none = Retention::default();
    let rules = [
        ("keep-last", Retention { last, ..none }),
        ("keep-hourly", Retention { hourly, ..none }),
        ("keep-daily", Retention { daily, ..none }),
        ("keep-weekly", Retention { weekly, ..none }),
        ("keep-monthly", Retention { monthly, ..none }),
        ("keep-yearly", Retention { yearly, ..none }),
    ];
    rules.into_iter().filter(|(_, rule)| *rule != none).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::schedule::calendar::tests::time;

    #[test]
    fn each_rule_keeps_the_newest_of_its_periods_in_the_time_zone() {
        let times = [
            "2027-01-04T00:40+01", // Monday in Berlin, Sunday in UTC
            "2027-01-04T00:10+01",
            "2027-01-03T23:50+01",
            "2027-01-03T08:00+01",
            "2026-12-31T12:00+01", // the same ISO week as 3 January
            "2026-11-02T12:00+01",
            "2024-06-01T12:00+02",
        ]
        .map(time);
        let none = Retention::default();
        for (rules, expected) in [
            (none, "xxxxxxx"),
            (Retention { last: 2, ..none }, "xx....."),
            (Retention { hourly: 3, ..none }, "x.xx..."),
            (Retention { daily: 3, ..none }, "x.x.x.."),
            (Retention { weekly: 3, ..none }, "x.x..x."),
            (Retention { monthly: 3, ..none }, "x...xx."),
            (Retention { yearly: 9, ..none }, "x...x.x"),
            (Retention { last: 2, yearly: 2, ..none }, "xx..x.."),
        ] {
            let keep = retained(rules, &TimeZone::get("Europe/Berlin").unwrap(), &times);
            assert_eq!(
                keep.iter().map(|&keep| if keep { 'x' } else { '.' }).collect::<String>(),
                expected,
                "{rules:?}"
            );
        }
    }
}
