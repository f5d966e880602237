//! Bandwidth timetables.
#![cfg(test)]

use policy::Timetable;
use types::Timestamp;

const HOUR: u64 = 3600;

fn at(time: &str) -> Timestamp {
    Timestamp { seconds: time.parse::<jiff::Timestamp>().unwrap().as_second(), nanoseconds: 0 }
}

fn parse(text: &str) -> Timetable {
    Timetable::parse(Some(text), None).unwrap()
}

#[test]
fn limit_follows_the_weekday_and_the_local_time() {
    let timetable = Timetable::parse(Some("Sat-08:00,pause 08:00,1MiB/s 19:00,off"), Some("Europe/Berlin")).unwrap();
    for (time, limit) in [
        ("2027-01-04T06:59:59Z", Timetable::OFF),
        ("2027-01-04T07:00:00Z", 1 << 20),
        ("2027-01-04T18:00:00Z", Timetable::OFF),
        ("2027-01-09T07:00:00Z", Timetable::PAUSE),
        ("2027-01-10T07:00:00Z", 1 << 20),
        ("2027-07-05T06:00:00Z", 1 << 20),
    ] {
        assert_eq!(timetable.limit_at(at(time)), limit, "{time}");
    }
    assert_eq!(parse("Tuesday-00:00,1K fri-23:59,2K").limit_at(at("2027-01-04T12:00:00Z")), 2048);
}

#[test]
fn transfer_time_allows_for_pauses_and_whole_weeks() {
    let noon = at("2027-01-04T12:00:00Z");
    let nights = parse("08:00,pause 20:00,1B");
    for (hours_of_data, hours) in [(0, 0), (1, 9), (12, 20), (13, 33), (12 * 7, 6 * 24 + 20), (12 * 46, 45 * 24 + 20)] {
        assert_eq!(nights.seconds_for(hours_of_data * HOUR, noon), Some(hours * HOUR), "{hours_of_data}");
    }
    assert_eq!(parse("08:00,1B 19:00,off").seconds_for(u64::MAX, noon), Some(7 * HOUR + 1));
    assert_eq!(parse("1KiB/s").seconds_for(10_240, noon), Some(10));
    assert_eq!(parse("pause").seconds_for(1, noon), None);
}

#[test]
fn malformed_timetables_are_rejected() {
    for text in ["", "512", "0B", "20Mbit/s", "24:00,off", "08:60,off", "8,off", "S-08:00,off", "08:00,1M 2M", "1M:2M"]
    {
        assert!(Timetable::parse(Some(text), None).is_err(), "{text}");
    }
    assert!(Timetable::parse(None, Some("Mars/Olympus")).is_err());
}
