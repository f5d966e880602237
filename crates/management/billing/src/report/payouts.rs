//! What the lenders of nodes are paid.

use std::collections::BTreeSet;

use rust_decimal::Decimal;
use wire::{Failure, Numbered as _, v1};

use super::{Statement, not_found};
use crate::decimal::{amount, gb, gb_months, sum};
use crate::excerpt;
use crate::ledger::{Ledger, Lending, Terms};
use crate::sample::Space;

impl Terms {
    /// Returns the payout for quantities in GB-months.
    pub(super) fn payout(&self, lent: Decimal, used: Decimal) -> Decimal {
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
