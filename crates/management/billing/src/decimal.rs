//! Exact amounts and quantities.
//!
//! A size is below 2 × 10¹⁰ GB, a rate at most 10¹² and a factor at most 100, so no product comes near the limit of a
//! [`Decimal`], 7.9 × 10²⁸. The arithmetic saturates anyway, since a record could hold any value.

use rust_decimal::{Decimal, RoundingStrategy};
use wire::{Failure, invalid_setting};

use crate::excerpt;

/// The decimal places of prices and amounts.
pub const AMOUNT_PLACES: u32 = 6;
/// A GB is 10⁹ bytes.
const GB_PLACES: u32 = 9;
const AMOUNT_MAX: u64 = 1_000_000_000_000;

/// Parses a price or another amount of money.
///
/// # Errors
/// The text is not a decimal number from 0 to 10¹² with at most six decimal places.
pub fn parse_amount(text: &str) -> Result<Decimal, Failure> {
    parse("amount", text, AMOUNT_MAX)
}

/// Parses a decimal number from 0 to `max`.
pub fn parse(what: &str, text: &str, max: u64) -> Result<Decimal, Failure> {
    let is_plain = text.len() <= 28 && text.bytes().all(|byte| byte.is_ascii_digit() || byte == b'.');
    let value = is_plain.then(|| Decimal::from_str_exact(text).ok()).flatten().map(|value| value.normalize());
    value.filter(|value| value.scale() <= AMOUNT_PLACES && *value <= Decimal::from(max)).ok_or_else(|| {
        let text = excerpt(text, 40);
        invalid_setting(format!("invalid {what} {text:?}: use a number from 0 to {max} with at most 6 decimal places"))
    })
}

/// Rounds half away from zero, and removes trailing zeros.
pub fn round(value: Decimal, places: u32) -> Decimal {
    value.round_dp_with_strategy(places, RoundingStrategy::MidpointAwayFromZero).normalize()
}

/// Returns the amount for a quantity at a rate.
pub fn amount(quantity: Decimal, rate: Decimal) -> Decimal {
    round(quantity.saturating_mul(rate), AMOUNT_PLACES)
}

pub fn sum(values: impl IntoIterator<Item = Decimal>) -> Decimal {
    values.into_iter().fold(Decimal::ZERO, Decimal::saturating_add).normalize()
}

/// Converts bytes to GB, exactly.
pub fn gb(bytes: u64) -> Decimal {
    Decimal::from_i128_with_scale(i128::from(bytes), GB_PLACES).normalize()
}

/// Converts byte-seconds to GB-months, rounded to the nearest byte-month.
pub fn gb_months(byte_seconds: u128, month_seconds: u64) -> Decimal {
    let month = u128::from(month_seconds.max(1));
    gb(u64::try_from(byte_seconds.saturating_add(month / 2) / month).unwrap_or(u64::MAX))
}
