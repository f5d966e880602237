//! Which items a set of retention rules keeps.

#![deny(clippy::wildcard_enum_match_arm, reason = "this module decides what is deleted")]

use std::collections::BTreeSet;

use jiff::tz::TimeZone;
use types::{Circumstances, Retention, Timestamp};

use crate::schedule::utc;

/// The names of the rules that keep an item.
type Names = Vec<&'static str>;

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

/// Like [`retained`], but neither an operator's run nor a wrong date displaces another item, nor any manual run under a
/// calendar rule (docs/protocols/protection-backups.md#retention). Returns the names of the rules that keep each item.
pub fn keeping_rules(retention: Retention, zone: &TimeZone, newest_first: &[(Timestamp, Circumstances)]) -> Vec<Names> {
    let mut names = selecting_rules(retention, zone, newest_first);
    let trusted: Vec<_> = newest_first.iter().copied().filter(|(_, item)| !item.is_by_operator).collect();
    let Some(&(shortest, rule)) = rules(retention).first().filter(|_| trusted.len() < newest_first.len()) else {
        return names;
    };
    // An operator's item stays until newer items of others have used up the shortest rule.
    let mut unused = rule.last + rule.hourly + rule.daily + rule.weekly + rule.monthly + rule.yearly;
    let mut among_trusted = selecting_rules(retention, zone, &trusted).into_iter();
    for ((_, item), names) in newest_first.iter().zip(&mut names) {
        let further = if item.is_by_operator {
            Vec::from_iter((unused > 0).then_some(shortest))
        } else {
            let further = among_trusted.next().unwrap_or_default();
            let counts = further.contains(&shortest) && !item.is_time_uncertain && (rule.last > 0 || !item.is_manual);
            unused = unused.saturating_sub(counts.into());
            further
        };
        for name in further {
            if !names.contains(&name) {
                names.push(name);
            }
        }
    }
    names
}

/// Like [`keeping_rules`], but regardless of who started a run.
fn selecting_rules(retention: Retention, zone: &TimeZone, newest_first: &[(Timestamp, Circumstances)]) -> Vec<Names> {
    let mut earliest = None;
    let mut all = Vec::new();
    for (index, &(time, Circumstances { is_manual, is_time_uncertain, .. })) in newest_first.iter().enumerate() {
        // An item that is dated after a newer one was made while time was ahead.
        let is_dated = !is_time_uncertain && earliest.is_none_or(|earliest| time <= earliest);
        if is_dated {
            earliest = Some(time);
        }
        all.push(Item { index, time, is_dated, is_regular: is_dated && !is_manual });
    }
    let select = |rule: Retention, is_included: fn(&Item) -> bool| -> Vec<usize> {
        let items: Vec<_> = all.iter().filter(|item| is_included(item)).collect();
        let times: Vec<_> = items.iter().map(|item| item.time).collect();
        items.iter().zip(retained(rule, zone, &times)).filter(|(_, keep)| *keep).map(|(item, _)| item.index).collect()
    };
    let mut names = vec![Vec::new(); all.len()];
    let mut is_shortest = true;
    for (name, rule) in rules(retention) {
        let mut kept = BTreeSet::from_iter(select(rule, |_| true));
        kept.extend(select(rule, |item| item.is_dated));
        if rule.last == 0 {
            kept.extend(select(rule, |item| item.is_regular));
            if std::mem::take(&mut is_shortest) {
                let end = end_of_periods(rule, |longer| select(longer, |_| true)).unwrap_or(all.len());
                kept.extend(all.iter().take(end).filter(|item| !item.is_regular).map(|item| item.index));
            }
        }
        names.iter_mut().enumerate().filter(|(index, _)| kept.contains(index)).for_each(|(_, names)| names.push(name));
    }
    names
}

struct Item {
    index: usize,
    time: Timestamp,
    /// Whether its date can be trusted.
    is_dated: bool,
    /// Whether it is also scheduled.
    is_regular: bool,
}

/// Returns the first item beyond the periods of a calendar rule: the one that a further period would add.
fn end_of_periods(rule: Retention, select: impl Fn(Retention) -> Vec<usize>) -> Option<usize> {
    let mut longer = rule;
    let Retention { hourly, daily, weekly, monthly, yearly, .. } = &mut longer;
    let count = [hourly, daily, weekly, monthly, yearly].into_iter().find(|count| **count > 0)?;
    let periods = *count as usize;
    *count = count.saturating_add(1);
    select(longer).get(periods).copied()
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

    /// Takes items oldest first, each a day and a letter: scheduled, manual, by an operator or of uncertain date.
    fn kept(rules: Retention, history: &str) -> String {
        let item = |word: &str| {
            let day: i64 = word.trim_end_matches(char::is_alphabetic).parse().unwrap();
            let circumstances = Circumstances {
                is_manual: word.ends_with(['m', 'o']),
                is_by_operator: word.ends_with('o'),
                is_time_uncertain: word.ends_with('u'),
            };
            (Timestamp { seconds: day * 86_400, nanoseconds: 0 }, circumstances)
        };
        let items: Vec<_> = history.split(' ').rev().map(item).collect();
        let words = history.split(' ').zip(keeping_rules(rules, &TimeZone::UTC, &items).into_iter().rev());
        words.filter(|(_, names)| !names.is_empty()).map(|(word, _)| word).collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn manual_runs_displace_nothing_recent_under_calendar_rules() {
        let daily = Retention { daily: 2, ..Retention::default() };
        assert_eq!(kept(daily, "1s 2s 2s 3s"), "2s 3s");
        assert_eq!(kept(daily, "1s 2s 2m 2m 3m"), "1s 2s 2m 2m 3m");
        assert_eq!(kept(daily, "1s 2s 2m 2m 3m 3s 4s"), "3m 3s 4s");
        assert_eq!(kept(Retention { yearly: 1, ..daily }, "1m 1m 2m 2m 3m"), "2m 2m 3m");
        assert_eq!(kept(Retention { last: 2, ..Retention::default() }, "1s 1m 1m"), "1m 1m");
    }

    #[test]
    fn runs_of_an_operator_displace_nothing_and_expire_in_turn() {
        let last = Retention { last: 2, ..Retention::default() };
        assert_eq!(kept(last, "1s 2s 3m 3o 3o 3o"), "2s 3m 3o 3o 3o");
        assert_eq!(kept(last, "1o 1o 1o 1o"), "1o 1o 1o 1o");
        assert_eq!(kept(last, "1s 1o 1o 2s 2o 3s"), "2s 2o 3s");
        let daily = Retention { daily: 2, ..Retention::default() };
        assert_eq!(kept(daily, "1m 2m 3o 4o 5o"), "1m 2m 3o 4o 5o");
        assert_eq!(kept(daily, "1o 2s 3s"), "2s 3s");
    }

    #[test]
    fn wrong_dates_displace_nothing_and_expire_in_turn() {
        let daily = Retention { daily: 3, ..Retention::default() };
        assert_eq!(kept(daily, "1s 2s 3s 400u 400u 400u"), "1s 2s 3s 400u 400u 400u");
        assert_eq!(kept(daily, "1s 2s 400s 3s"), "1s 2s 400s 3s");
        assert_eq!(kept(daily, "2s 400s 400u 3s 4s 5s"), "3s 4s 5s");
        assert_eq!(kept(Retention { last: 2, ..Retention::default() }, "1s 2s 3s 3u 3u"), "2s 3s 3u 3u");
    }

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
