//! What an administrator has decided. Backups include this record.

use std::collections::BTreeMap;
use std::fmt::Display;

use namespace::{StoreError, View};
use rust_decimal::Decimal;
use serde::{Deserialize, Serialize};
use types::{Rank, Record};
use wire::{Failure, Numbered as _, invalid_setting, v1};

use crate::decimal::{self, AMOUNT_PLACES, parse_amount};
use crate::excerpt;
use crate::ledger::OWNERS_MAX;
use crate::ranks::ByRank;

/// The name of the records of which there is only one.
pub const SINGLETON: &str = "cluster";
const FACTOR_MAX: u64 = 100;
const INTERVAL_SECONDS_MAX: u64 = 86_400;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Settings {
    pub enabled: bool,
    pub currency: String,
    /// The decimal places of an amount due.
    pub decimals: u32,
    /// Per GB and month, like the rates.
    pub base_prices: ByRank<Decimal>,
    /// Whether prices follow the capacity.
    pub automatic: bool,
    pub lent_rate: Decimal,
    pub used_rate: Decimal,
    pub factors: ByRank<Decimal>,
    pub interval_seconds: u64,
    /// Display names by UID.
    pub names: BTreeMap<u32, String>,
}

impl Record for Settings {
    const KIND: &'static str = "billing settings";
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            enabled: false,
            currency: "points".to_owned(),
            decimals: 2,
            base_prices: ByRank { a: Decimal::from(500), b: Decimal::from(300), c: Decimal::from(200) },
            automatic: true,
            lent_rate: Decimal::from(200),
            used_rate: Decimal::from(300),
            factors: ByRank { a: Decimal::ONE, b: Decimal::new(85, 2), c: Decimal::new(7, 1) },
            interval_seconds: 60,
            names: BTreeMap::new(),
        }
    }
}

/// Returns the currency of invoices, or `None` while billing is disabled.
pub fn currency(view: &View) -> Result<Option<String>, StoreError> {
    Ok(Settings::if_enabled(view)?.map(|settings| settings.currency))
}

impl Settings {
    pub fn if_enabled(view: &View) -> Result<Option<Self>, StoreError> {
        Ok(view.record::<Self>(SINGLETON)?.map(|stored| stored.value).filter(|settings| settings.enabled))
    }

    /// Applies a request, and describes each change to what is charged or paid.
    pub fn apply(&mut self, request: &v1::ConfigureBillingRequest) -> Result<Vec<String>, Failure> {
        let mut changes = Changes::default();
        let currency = request.currency.as_deref().map(|currency| checked_name("currency", currency, 16));
        changes.set("currency", &mut self.currency, currency.transpose()?);
        for price in &request.base_prices {
            let rank = Rank::from_number("rank", price.rank)?;
            let value = parse_amount(&price.value)?;
            changes.set(&format!("base price of rank {rank}"), self.base_prices.of_mut(rank), Some(value));
        }
        for factor in &request.factors {
            let rank = Rank::from_number("rank", factor.rank)?;
            let value = decimal::parse("factor", &factor.value, FACTOR_MAX)?;
            changes.set(&format!("factor of rank {rank}"), self.factors.of_mut(rank), Some(value));
        }
        changes.set("lent rate", &mut self.lent_rate, request.lent_rate.as_deref().map(parse_amount).transpose()?);
        changes.set("used rate", &mut self.used_rate, request.used_rate.as_deref().map(parse_amount).transpose()?);
        changes.set("automatic pricing", &mut self.automatic, request.automatic);

        self.enabled = request.enabled.unwrap_or(self.enabled);
        self.decimals = request.decimals.unwrap_or(self.decimals);
        if self.decimals > AMOUNT_PLACES {
            return Err(invalid_setting(format!("an amount due has at most {AMOUNT_PLACES} decimal places")));
        }
        self.interval_seconds = request.interval.map_or(self.interval_seconds, wire::whole_seconds);
        if !(1..=INTERVAL_SECONDS_MAX).contains(&self.interval_seconds) {
            return Err(invalid_setting("the interval must be from 1 second to 1 day"));
        }
        self.rename(&request.names)?;
        Ok(changes.0)
    }

    fn rename(&mut self, names: &BTreeMap<u32, String>) -> Result<(), Failure> {
        for (&uid, name) in names {
            if name.is_empty() {
                self.names.remove(&uid);
            } else {
                self.names.insert(uid, checked_name("owner name", name, 64)?);
            }
        }
        if self.names.len() > OWNERS_MAX {
            return Err(invalid_setting(format!("at most {OWNERS_MAX} owners can have a name")));
        }
        Ok(())
    }
}

#[derive(Default)]
struct Changes(Vec<String>);

impl Changes {
    fn set<T: Display + PartialEq>(&mut self, what: &str, setting: &mut T, value: Option<T>) {
        if let Some(value) = value.filter(|value| *value != *setting) {
            self.0.push(format!("{what} from {setting} to {value}"));
            *setting = value;
        }
    }
}

fn checked_name(what: &str, name: &str, length_max: usize) -> Result<String, Failure> {
    if (1..=length_max).contains(&name.len()) && name.trim() == name && !name.contains(char::is_control) {
        return Ok(name.to_owned());
    }
    let name = excerpt(name, length_max);
    let rule = "without control characters or surrounding spaces";
    Err(invalid_setting(format!("invalid {what} {name:?}: use 1 to {length_max} bytes, {rule}")))
}
