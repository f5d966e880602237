//! A sponsor slot and its bookings.

use std::time::Duration;

use billing::Credit;
use rust_decimal::Decimal;
use serde::{Deserialize, Serialize};
use types::{Condition, RecordUpdate, Timestamp};
use wire::v1;

pub const SECONDS_PER_DAY: u64 = 86_400;

/// The space for a sponsor on a link's pages. It is part of the link's record, so one condition prevents a double booking.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Slot {
    pub title: String,
    /// For one day.
    pub price: Decimal,
    /// Whether it accepts bookings.
    pub offered: bool,
    /// Sorted by start. Those that are over are dropped by the next booking.
    pub bookings: Vec<Booking>,
}

impl Slot {
    /// Returns the current and future bookings.
    pub fn upcoming(&self, now: Timestamp) -> impl Iterator<Item = &Booking> {
        self.bookings.iter().filter(move |booking| !booking.cancelled && now < booking.end())
    }

    /// Returns the booking that pages show.
    pub fn current(&self, now: Timestamp) -> Option<&Booking> {
        self.upcoming(now).find(|booking| booking.start <= now)
    }
}

/// A sponsor's use of a slot for whole days.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Booking {
    pub id: String,
    pub text: String,
    pub url: String,
    pub start: Timestamp,
    /// The days that are paid for. Cancelling reduces them.
    pub days: u32,
    /// The price of a day when it was booked.
    pub price: Decimal,
    pub cancelled: bool,
}

impl Booking {
    pub fn end(&self) -> Timestamp {
        self.start.plus(Duration::from_secs(u64::from(self.days) * SECONDS_PER_DAY))
    }

    pub fn amount(&self) -> Decimal {
        self.price.saturating_mul(self.days.into()).normalize()
    }

    /// Adds the owner's credit for the booking to an update.
    pub fn credit(&self, update: RecordUpdate, link: &str, owner: u32) -> RecordUpdate {
        self.account(update, link, owner, "booked", self.days.into())
    }

    /// Ends the booking now, and adds the reversal of the credit for the days that have not begun to an update.
    pub fn cancel(&mut self, update: RecordUpdate, link: &str, owner: u32, now: Timestamp) -> RecordUpdate {
        if self.cancelled {
            return update;
        }
        let begun = if now < self.start { 0 } else { now.seconds_after(self.start) / SECONDS_PER_DAY + 1 };
        let unused = self.days.saturating_sub(u32::try_from(begun).unwrap_or(u32::MAX));
        (self.days, self.cancelled) = (self.days - unused, true);
        self.account(update, link, owner, "cancelled", -i64::from(unused))
    }

    fn account(&self, update: RecordUpdate, link: &str, owner: u32, event: &str, days: i64) -> RecordUpdate {
        let amount = self.price.saturating_mul(days.into()).normalize();
        if amount.is_zero() {
            return update;
        }
        let period = web::format::plural(days.unsigned_abs(), "day", "days");
        let description = format!("Sponsor slot {link}, booking {}: {period} {event} at {}", self.id, self.price);
        let name = format!("sponsor/{link}/{}/{event}", self.id);
        update.put(&name, &Credit { owner, amount, description }, Condition::Absent)
    }
}

impl From<&Booking> for v1::Booking {
    fn from(booking: &Booking) -> Self {
        Self {
            id: booking.id.clone(),
            text: booking.text.clone(),
            url: booking.url.clone(),
            start: Some(booking.start.into()),
            end: Some(booking.end().into()),
            amount: booking.amount().to_string(),
            cancelled: booking.cancelled,
        }
    }
}
