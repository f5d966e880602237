//! Turns the records into the messages of the API.

mod invoices;
mod payouts;
mod prices;

use std::borrow::Cow;

use cluster::ClusterError;
use namespace::View;
use rust_decimal::Decimal;
use types::ErrorKind;
use wire::{ErrorCode, Failure, v1};

pub use self::prices::{price_list, quote};
use crate::books::Books;
use crate::decimal::round;
use crate::ledger::Ledger;
use crate::month::Month;

/// The figures of one month.
pub struct Statement<'a> {
    books: &'a Books,
    month: Month,
    ledger: Cow<'a, Ledger>,
    /// The ledger at the end of the month if nothing changes; `None` if the month no longer accrues.
    projected: Option<Ledger>,
}

impl<'a> Statement<'a> {
    /// Returns the statement of the month that `month` names, or of the latest if it is empty.
    pub fn read(books: &'a Books, view: &View, month: &str) -> Result<Self, ClusterError> {
        let months = &books.meter.months;
        let (first, last) = months.first().zip(months.last()).ok_or_else(disabled)?;
        let month = if month.is_empty() { *last } else { month.parse::<Month>()? };
        let ledger = match books.ledgers.get(&month) {
            Some(ledger) => Some(Cow::Borrowed(ledger)),
            None => view.record::<Ledger>(&month.to_string())?.map(|stored| Cow::Owned(stored.value)),
        };
        let ledger = ledger
            .ok_or_else(|| not_found(format!("nothing was metered in {month}; the records cover {first} to {last}")))?;
        Ok(Self::new(books, month, ledger))
    }

    pub fn new(books: &'a Books, month: Month, ledger: Cow<'a, Ledger>) -> Self {
        let projected = (books.settings.enabled && month == books.month()).then(|| {
            let mut projected = ledger.clone().into_owned();
            projected.accrue(&books.settings, &books.pricing, &books.meter, month.end().abs_diff(books.meter.until));
            projected
        });
        Self { books, month, ledger, projected }
    }

    const fn is_accruing(&self) -> bool {
        self.projected.is_some()
    }

    fn period(&self) -> v1::BillingPeriod {
        v1::BillingPeriod {
            month: self.month.to_string(),
            closed: self.books.is_closed(self.month),
            until: Some(timestamp(self.until())),
            currency: self.ledger.currency.clone(),
            enabled: self.books.settings.enabled,
            months: self.books.meter.months.iter().map(Month::to_string).collect(),
        }
    }

    fn until(&self) -> i64 {
        self.books.meter.until.min(self.month.end())
    }

    /// Returns the totals of an owner or lender, whose sum in a ledger `total` computes.
    fn totals(&self, monthly: Decimal, total: impl Fn(&Ledger) -> Decimal) -> v1::BillingTotals {
        let so_far = total(&self.ledger);
        let mut due = round(so_far, self.ledger.decimals);
        due.rescale(self.ledger.decimals);
        v1::BillingTotals {
            monthly: self.is_accruing().then(|| monthly.to_string()),
            total: so_far.to_string(),
            projected: self.projected.as_ref().map(|projected| total(projected).to_string()),
            due: due.to_string(),
        }
    }
}

/// Returns the error for a query before billing was ever enabled.
pub fn disabled() -> Failure {
    Failure::new(
        ErrorKind::Conflict,
        ErrorCode::BillingDisabled,
        "billing is off: run `holdfast billing update --enable` to start it",
    )
}

fn not_found(message: String) -> Failure {
    Failure::new(ErrorKind::NotFound, ErrorCode::NoStatement, message)
}

const fn timestamp(seconds: i64) -> v1::Timestamp {
    v1::Timestamp { seconds, nanos: 0 }
}
