//! Menus that offer the usual schedules and periods in words.
//!
//! The value stays in a text control, with the syntax of the CLI. `console.js` hides that behind the menu, unless the value is none
//! of the presets or the user asks for another.

use maud::{Markup, html};

/// The value and the words of each choice.
pub type Choices = &'static [(&'static str, &'static str)];

const SCHEDULES: Choices = &[
    ("@every 15m", "Every 15 minutes"),
    ("@every 1h", "Every hour"),
    ("@every 4h", "Every 4 hours"),
    ("@daily", "Every day at midnight"),
    ("0 2 * * *", "Every day at 02:00"),
    ("30 2 * * *", "Every day at 02:30"),
    ("0 6 * * *", "Every day at 06:00"),
    ("0 12 * * *", "Every day at 12:00"),
    ("0 18 * * *", "Every day at 18:00"),
    ("0 20 * * *", "Every day at 20:00"),
    ("0 22 * * *", "Every day at 22:00"),
    ("0 20 * * 1-5", "Monday to Friday at 20:00"),
    ("@weekly", "Every Sunday at midnight"),
    ("@monthly", "On the first of every month"),
];
const PERIODS: Choices = &[
    ("1h", "An hour"),
    ("1d", "A day"),
    ("3d", "3 days"),
    ("7d", "A week"),
    ("14d", "2 weeks"),
    ("30d", "30 days"),
    ("90d", "90 days"),
    ("365d", "A year"),
];
const INTERVALS: Choices = &[("5s", "5 seconds"), ("1m", "A minute"), ("5m", "5 minutes"), ("15m", "15 minutes")];

/// The choices of one menu.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Presets {
    /// The words for the empty value.
    none: &'static str,
    choices: Choices,
    /// Shows the syntax of other values.
    pub example: &'static str,
}

impl Presets {
    pub const fn schedules(none: &'static str) -> Self {
        Self { none, choices: SCHEDULES, example: "Cron, such as 30 21 * * *" }
    }

    pub const fn periods(none: &'static str) -> Self {
        Self { none, choices: PERIODS, example: "Such as 12h or 45d" }
    }

    /// Returns periods of seconds and minutes.
    pub const fn intervals(none: &'static str) -> Self {
        Self { none, choices: INTERVALS, example: "Such as 30s or 10m" }
    }

    /// Puts the menu before a text control.
    pub fn around(&self, input: Markup) -> Markup {
        html! {
            span.presets {
                select hidden {
                    option value="" { (self.none) }
                    @for (value, words) in self.choices { option value=(value) { (words) } }
                    option value="other" { "Other…" }
                }
                (input)
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A period that is shown in another spelling would not select its preset.
    #[test]
    fn every_preset_is_valid_and_spelled_as_it_is_shown() {
        for (expression, _) in SCHEDULES {
            policy::schedule::Calendar::parse(expression, None).unwrap();
        }
        for (period, _) in PERIODS.iter().chain(INTERVALS) {
            assert_eq!(policy::exact_duration(policy::parse_duration(period).unwrap()), *period);
        }
    }
}
