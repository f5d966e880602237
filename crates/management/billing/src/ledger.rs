//! The usage of one month, in byte-seconds for each price that was in force. Amounts are derived from it when it is read.

use std::collections::BTreeMap;

use rust_decimal::Decimal;
use serde::{Deserialize, Serialize};
use types::{Rank, Record};

use crate::books::Meter;
use crate::excerpt;
use crate::pricing::Pricing;
use crate::ranks::{ByRank, RANKS};
use crate::sample::{LentNode, Space, Usage};
use crate::settings::Settings;

/// The owners with an invoice of their own. It keeps an update of the records within a log entry.
pub const OWNERS_MAX: usize = 5000;
/// The UID under which further owners are combined: -1, which `chown` cannot assign.
pub const OTHER_OWNERS: u32 = u32::MAX;
/// The credits that are listed one by one. Further ones are combined for each owner.
const CREDITS_MAX: usize = 2000;
const DESCRIPTION_LENGTH_MAX: usize = 200;
const HISTORY_INTERVAL_SECONDS: i64 = 6 * 3600;

/// A credit for an owner's invoice. Put it under any unique name; the meter moves it into the current month, and deletes
/// the record. While billing is disabled it waits.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Credit {
    /// The UID.
    pub owner: u32,
    /// In the currency of the invoice. A negative amount reverses a credit.
    pub amount: Decimal,
    /// The text of the invoice's line, of which 200 characters are kept.
    pub description: String,
}

impl Record for Credit {
    const KIND: &'static str = "billing credit";
}

/// The record's name is the month. It has a copy of the settings that it needs, so that it is final once the month is over.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Ledger {
    pub currency: String,
    pub decimals: u32,
    /// By UID.
    pub owners: BTreeMap<u32, Account>,
    pub credits: Vec<Credit>,
    pub lendings: Vec<Lending>,
    /// The usage of all owners together, by time.
    pub history: BTreeMap<i64, ByRank<u64>>,
}

impl Record for Ledger {
    const KIND: &'static str = "billing month";
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Account {
    pub name: String,
    pub charges: Vec<Charge>,
}

/// An owner's usage of one rank at one price.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Charge {
    pub rank: Rank,
    pub price: Decimal,
    pub byte_seconds: u128,
    /// The bytes that accrue at the end of the metered time.
    #[serde(skip)]
    pub current: Option<u64>,
}

/// The capacity that a node has lent on the same terms.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Lending {
    pub terms: Terms,
    pub lent_byte_seconds: u128,
    pub used_byte_seconds: u128,
    /// The space that accrues at the end of the metered time.
    #[serde(skip)]
    pub current: Option<Space>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Terms {
    pub lender: String,
    pub node: String,
    pub rank: Rank,
    pub lent_rate: Decimal,
    pub used_rate: Decimal,
    pub factor: Decimal,
}

impl Terms {
    pub fn new(settings: &Settings, node: &LentNode) -> Self {
        Self {
            lender: node.lender.clone(),
            node: node.name.clone(),
            rank: node.rank,
            lent_rate: settings.lent_rate,
            used_rate: settings.used_rate,
            factor: settings.factors.of(node.rank),
        }
    }
}

impl Ledger {
    /// Adds `seconds` at the meter's sample. With 0 seconds, it only adds the lines that accrue from now on.
    pub fn accrue(&mut self, settings: &Settings, pricing: &Pricing, meter: &Meter, seconds: u64) {
        let prices = pricing.prices(settings);
        let over_time = |bytes: u64| u128::from(bytes) * u128::from(seconds);
        self.owners.values_mut().flat_map(|account| &mut account.charges).for_each(|charge| charge.current = None);
        for (&uid, owned) in &meter.usage {
            let account = self.account(uid);
            for rank in RANKS.into_iter().filter(|&rank| owned.of(rank) > 0) {
                let price = prices.of(rank);
                let bytes = owned.of(rank);
                let new = Charge { rank, price, ..Charge::default() };
                let charge = line(&mut account.charges, new, |charge| charge.rank == rank && charge.price == price);
                charge.byte_seconds = charge.byte_seconds.saturating_add(over_time(bytes));
                charge.current = Some(bytes.saturating_add(charge.current.unwrap_or(0)));
            }
        }
        self.lendings.iter_mut().for_each(|lending| lending.current = None);
        for node in &meter.nodes {
            let terms = Terms::new(settings, node);
            let space = node.space();
            let new = Lending { terms: terms.clone(), ..Lending::default() };
            let lending = line(&mut self.lendings, new, |lending| lending.terms == terms);
            lending.lent_byte_seconds = lending.lent_byte_seconds.saturating_add(over_time(space.lent));
            lending.used_byte_seconds = lending.used_byte_seconds.saturating_add(over_time(space.used));
            lending.current = Some(space);
        }
        self.tidy(settings);
    }

    /// Removes the lines that never accrued, and copies the settings.
    fn tidy(&mut self, settings: &Settings) {
        self.lendings.retain(|lending| lending.lent_byte_seconds > 0 || lending.current.is_some());
        (self.currency, self.decimals) = (settings.currency.clone(), settings.decimals);
        for (uid, account) in &mut self.owners {
            account.charges.retain(|charge| charge.byte_seconds > 0 || charge.current.is_some());
            let unnamed = if *uid == OTHER_OWNERS { "other owners" } else { "" };
            account.name = settings.names.get(uid).map_or(unnamed, String::as_str).to_owned();
        }
    }

    fn account(&mut self, uid: u32) -> &mut Account {
        let fits = self.owners.len() < OWNERS_MAX || self.owners.contains_key(&uid);
        self.owners.entry(if fits { uid } else { OTHER_OWNERS }).or_default()
    }

    pub fn credit(&mut self, credit: &Credit) {
        self.account(credit.owner);
        let owner = if self.owners.contains_key(&credit.owner) { credit.owner } else { OTHER_OWNERS };
        let is_full = self.credits.len() >= CREDITS_MAX;
        let description =
            excerpt(if is_full { "further credits" } else { &credit.description }, DESCRIPTION_LENGTH_MAX);
        let new = Credit { owner, amount: Decimal::ZERO, description: description.clone() };
        let listed =
            line(&mut self.credits, new, |old| is_full && old.owner == owner && old.description == description);
        listed.amount = listed.amount.saturating_add(credit.amount);
    }

    /// Adds a point to the history, unless it has a recent one.
    pub fn record_history(&mut self, now: i64, usage: &Usage) {
        if self.history.last_key_value().is_none_or(|(time, _)| now - time >= HISTORY_INTERVAL_SECONDS) {
            self.history.insert(now, total(usage));
        }
    }
}

/// Returns the usage of all owners together.
pub fn total(usage: &Usage) -> ByRank<u64> {
    usage.values().fold(ByRank::default(), |sum: ByRank<u64>, owned| sum.plus(*owned))
}

/// Returns the line that matches, after appending `new` if there is none.
fn line<T>(lines: &mut Vec<T>, new: T, matches: impl Fn(&T) -> bool) -> &mut T {
    let index = lines.iter().position(matches).unwrap_or_else(|| {
        lines.push(new);
        lines.len() - 1
    });
    lines.get_mut(index).expect("the line was found or appended")
}
