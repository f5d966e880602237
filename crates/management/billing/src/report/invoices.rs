//! What the owners of files are charged.

use std::cmp::Reverse;

use rust_decimal::Decimal;
use wire::{Failure, Numbered as _, v1};

use super::{Statement, not_found, timestamp};
use crate::decimal::{amount, gb, gb_months, sum};
use crate::excerpt;
use crate::ledger::{self, Account, Charge, Ledger};
use crate::ranks::ByRank;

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
