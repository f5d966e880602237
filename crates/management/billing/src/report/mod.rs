//! Turns the records into the messages of the API: what owners of files are charged, and lenders of nodes are paid.

mod prices;

use std::borrow::Cow;
use std::cmp::Reverse;
use std::collections::BTreeSet;

use cluster::ClusterError;
use namespace::View;
use rust_decimal::Decimal;
use types::ErrorKind;
use types::problem::Remedy;
use wire::{ErrorCode, Failure, Numbered as _, v1};

pub use self::prices::{price_list, quote};
use crate::books::Books;
use crate::decimal::{amount, gb, gb_months, round, sum};
use crate::excerpt;
use crate::ledger::{self, Account, Charge, Ledger, Lending, Terms};
use crate::month::Month;
use crate::ranks::ByRank;
use crate::sample::Space;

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
    let message = "billing is off";
    Failure::new(ErrorKind::Conflict, ErrorCode::BillingDisabled, message).remedy(Remedy::enable_billing())
}

fn not_found(message: String) -> Failure {
    Failure::new(ErrorKind::NotFound, ErrorCode::NoStatement, message)
}

const fn timestamp(seconds: i64) -> v1::Timestamp {
    v1::Timestamp { seconds, nanos: 0 }
}

impl Statement<'_> {
    /// Returns the invoices of the owners with the UID or name `owner`, or of all if it is empty.
    pub fn invoices(&self, owner: &str) -> Result<v1::InvoiceList, Failure> {
        let selected = self.ledger.owners.iter().filter(|(uid, account)| match owner.parse::<u32>() {
            Ok(wanted) => wanted == **uid,
            Err(_) => owner.is_empty() || account.name == owner,
        });
        let invoices: Vec<_> = selected.map(|(uid, account)| self.invoice(*uid, account)).collect();
        if invoices.is_empty() && !owner.is_empty() {
            let owner = excerpt(owner, 64);
            let month = self.month;
            return Err(not_found(format!("owner {owner:?} has no invoice for {month}: omit the owner to list all")));
        }
        Ok(v1::InvoiceList { period: Some(self.period()), invoices, history: self.history() })
    }

    fn invoice(&self, owner: u32, account: &Account) -> v1::Invoice {
        let mut charges: Vec<&Charge> = account.charges.iter().collect();
        charges.sort_by_key(|charge| Reverse(charge.rank));
        let credits = self.ledger.credits.iter().filter(|credit| credit.owner == owner);
        let credited = sum(credits.clone().map(|credit| credit.amount));
        let total = |ledger: &Ledger| {
            let charges = ledger.owners.get(&owner).into_iter().flat_map(|account| &account.charges);
            sum(charges.map(|charge| self.charged(charge)).chain([-credited]))
        };
        let monthly = sum(charges.iter().filter_map(|charge| Some(amount(self.capacity(charge)?, charge.price))));
        let credits = credits.map(|credit| v1::InvoiceCredit {
            description: credit.description.clone(),
            amount: credit.amount.normalize().to_string(),
        });
        v1::Invoice {
            owner,
            name: account.name.clone(),
            lines: charges.iter().map(|charge| self.invoice_line(charge)).collect(),
            credits: credits.collect(),
            totals: Some(self.totals(monthly, total)),
        }
    }

    fn invoice_line(&self, charge: &Charge) -> v1::InvoiceLine {
        v1::InvoiceLine {
            rank: charge.rank.number(),
            unit_price: charge.price.to_string(),
            gb: self.capacity(charge).map(|capacity| capacity.to_string()),
            monthly: self.capacity(charge).map(|capacity| amount(capacity, charge.price).to_string()),
            gb_months: gb_months(charge.byte_seconds, self.month.seconds()).to_string(),
            amount: self.charged(charge).to_string(),
        }
    }

    /// Returns the GB that a line accrues now.
    fn capacity(&self, charge: &Charge) -> Option<Decimal> {
        charge.current.filter(|_| self.is_accruing()).map(gb)
    }

    fn charged(&self, charge: &Charge) -> Decimal {
        amount(gb_months(charge.byte_seconds, self.month.seconds()), charge.price)
    }

    fn history(&self) -> Vec<v1::UsagePoint> {
        let mut history = self.ledger.history.clone();
        if self.is_accruing() {
            history.insert(self.until(), ledger::total(&self.books.meter.usage));
        }
        let point = |(time, bytes): (i64, ByRank<u64>)| v1::UsagePoint {
            time: Some(timestamp(time)),
            rank_a_bytes: bytes.a,
            rank_b_bytes: bytes.b,
            rank_c_bytes: bytes.c,
        };
        history.into_iter().map(point).collect()
    }
}

impl Terms {
    /// Returns the payout for quantities in GB-months.
    fn payout(&self, lent: Decimal, used: Decimal) -> Decimal {
        amount(sum([lent.saturating_mul(self.lent_rate), used.saturating_mul(self.used_rate)]), self.factor)
    }
}

impl Statement<'_> {
    /// Returns the payout of `lender`, or those of all lenders if it is empty.
    pub fn payouts(&self, lender: &str) -> Result<v1::PayoutList, Failure> {
        let lenders = self.ledger.lendings.iter().map(|lending| lending.terms.lender.as_str());
        let lenders: BTreeSet<&str> = lenders.filter(|name| lender.is_empty() || *name == lender).collect();
        if lenders.is_empty() && !lender.is_empty() {
            let lender = excerpt(lender, 64);
            let month = self.month;
            return Err(not_found(format!("lender {lender:?} has no payout for {month}: omit the lender to list all")));
        }
        let payouts = lenders.into_iter().map(|lender| self.payout(lender)).collect();
        Ok(v1::PayoutList { period: Some(self.period()), payouts })
    }

    fn payout(&self, lender: &str) -> v1::Payout {
        let mut lendings = of_lender(&self.ledger, lender);
        lendings.sort_by(|left, right| left.terms.node.cmp(&right.terms.node));
        let monthly = sum(lendings.iter().filter_map(|lending| self.monthly(lending)));
        let total = |ledger: &Ledger| sum(of_lender(ledger, lender).into_iter().map(|lending| self.earned(lending)));
        v1::Payout {
            lender: lender.to_owned(),
            lines: lendings.iter().map(|lending| self.payout_line(lending)).collect(),
            totals: Some(self.totals(monthly, total)),
        }
    }

    fn payout_line(&self, lending: &Lending) -> v1::PayoutLine {
        let terms = &lending.terms;
        let seconds = self.month.seconds();
        v1::PayoutLine {
            node: terms.node.clone(),
            rank: terms.rank.number(),
            lent_rate: terms.lent_rate.to_string(),
            used_rate: terms.used_rate.to_string(),
            factor: terms.factor.to_string(),
            lent_gb: self.space(lending).map(|space| gb(space.lent).to_string()),
            used_gb: self.space(lending).map(|space| gb(space.used).to_string()),
            monthly: self.monthly(lending).map(|monthly| monthly.to_string()),
            lent_gb_months: gb_months(lending.lent_byte_seconds, seconds).to_string(),
            used_gb_months: gb_months(lending.used_byte_seconds, seconds).to_string(),
            amount: self.earned(lending).to_string(),
        }
    }

    /// Returns the space that a line accrues now.
    fn space(&self, lending: &Lending) -> Option<Space> {
        lending.current.filter(|_| self.is_accruing())
    }

    fn monthly(&self, lending: &Lending) -> Option<Decimal> {
        self.space(lending).map(|space| lending.terms.payout(gb(space.lent), gb(space.used)))
    }

    fn earned(&self, lending: &Lending) -> Decimal {
        let quantity = |byte_seconds| gb_months(byte_seconds, self.month.seconds());
        lending.terms.payout(quantity(lending.lent_byte_seconds), quantity(lending.used_byte_seconds))
    }
}

fn of_lender<'a>(ledger: &'a Ledger, lender: &str) -> Vec<&'a Lending> {
    ledger.lendings.iter().filter(|lending| lending.terms.lender == lender).collect()
}
