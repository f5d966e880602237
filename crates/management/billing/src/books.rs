//! All billing records together, and how they advance to a later time (docs/protocols/management.md#billing-intervals).
//!
//! The meter holds a time and the last sample. Advancing bills the interval since then at that sample and at the prices in
//! force, and only then are the sample, the settings or the prices replaced. One conditional update writes the result, so
//! an interval is billed exactly once, whichever nodes try.

use std::collections::{BTreeMap, BTreeSet};

use namespace::{StoreError, View};
use serde::{Deserialize, Serialize};
use types::{Condition, Record, RecordUpdate, Stored};
use wire::{Failure, v1};

use crate::ledger::{Credit, Ledger};
use crate::month::{Month, TIME_MAX};
use crate::pricing::{Pricing, Reference};
use crate::ranks::RANKS;
use crate::sample::{LentNode, Usage};
use crate::settings::{SINGLETON, Settings};

/// The most that is billed for one interval. It bounds the cost of a wrong clock that an administrator accepted.
const GAP_SECONDS_MAX: i64 = 31 * 86_400;
const MONTHS_MAX: usize = 120;
const CREDITS_PER_UPDATE: usize = 1000;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Meter {
    /// The cluster time up to which the ledgers count, in seconds since the Unix epoch.
    pub until: i64,
    /// The last sample; empty while billing is disabled.
    pub usage: Usage,
    pub nodes: Vec<LentNode>,
    /// The months that have a ledger.
    pub months: BTreeSet<Month>,
}

impl Record for Meter {
    const KIND: &'static str = "billing meter";
}

/// The records as read, with the changes made since.
#[derive(Clone, Debug, Default)]
pub struct Books {
    pub settings: Settings,
    pub pricing: Pricing,
    pub meter: Meter,
    /// The ledger of the meter's month, and those that advancing has added.
    pub ledgers: BTreeMap<Month, Ledger>,
    /// The credits that are not in a ledger yet, by the names of their records.
    pub credits: Vec<(String, Credit)>,
    read: AsRead,
    deletions: RecordUpdate,
}

#[derive(Clone, Debug, Default)]
struct AsRead {
    settings: Option<Stored<Settings>>,
    pricing: Option<Stored<Pricing>>,
    meter: Option<Stored<Meter>>,
}

impl Books {
    /// Reads the records, and advances them to the time of the view.
    pub fn read(view: &View) -> Result<Self, StoreError> {
        let settings = view.record(SINGLETON)?;
        let read = AsRead { settings, pricing: view.record(SINGLETON)?, meter: view.record(SINGLETON)? };
        let credits = view.records_after::<Credit>("", CREDITS_PER_UPDATE)?;
        let mut books = Self {
            settings: value(read.settings.as_ref()),
            pricing: value(read.pricing.as_ref()),
            meter: value(read.meter.as_ref()),
            credits: credits.into_iter().map(|credit| (credit.name, credit.value)).collect(),
            read,
            ..Self::default()
        };
        let month = Month::of(books.meter.until);
        books.ledgers.extend(view.record::<Ledger>(&month.to_string())?.map(|ledger| (month, ledger.value)));
        books.advance(view.state_time().seconds);
        Ok(books)
    }

    /// Returns the current month.
    pub fn month(&self) -> Month {
        Month::of(self.meter.until)
    }

    /// Returns whether a month is final. While the meter runs, that takes a stored sample from a later month.
    pub fn is_closed(&self, month: Month) -> bool {
        let stored = self.read.meter.as_ref().filter(|_| self.settings.enabled);
        month < stored.map_or_else(|| self.month(), |meter| Month::of(meter.value.until))
    }

    /// Bills the time up to `now`. An earlier time changes nothing.
    pub fn advance(&mut self, now: i64) {
        let now = now.min(TIME_MAX).max(self.meter.until);
        let has_run = self.settings.enabled && !self.meter.months.is_empty();
        let billed_until = now.min(self.meter.until + GAP_SECONDS_MAX);
        while has_run && self.meter.until < billed_until {
            let end = self.month().end().min(billed_until);
            self.accrue(end.abs_diff(self.meter.until));
            self.meter.until = end;
        }
        self.meter.until = now;
        self.refresh();
    }

    /// Replaces the sample of the usage.
    pub fn set_usage(&mut self, usage: Usage) {
        if self.settings.enabled {
            self.meter.usage = usage;
            self.refresh();
        }
    }

    /// Replaces the sample of the nodes.
    pub fn set_nodes(&mut self, nodes: Vec<LentNode>) {
        if self.settings.enabled {
            self.meter.nodes = nodes;
            self.refresh();
        }
    }

    /// Revises the prices if the sample of the nodes or `reasons` call for it.
    pub fn review_prices(&mut self, reasons: Vec<String>) {
        if self.settings.enabled {
            self.pricing.review(&self.settings, &self.meter.nodes, self.meter.until, reasons);
            self.refresh();
        }
    }

    /// Changes the settings, and returns the reasons for a notice.
    pub fn configure(&mut self, request: &v1::ConfigureBillingRequest) -> Result<Vec<String>, Failure> {
        let mut settings = self.settings.clone();
        let changes = settings.apply(request)?;
        let before = std::mem::replace(&mut self.settings, settings);
        let restarts = (self.settings.enabled && !before.enabled) || self.settings.automatic != before.automatic;
        for rank in RANKS {
            if restarts || request.base_prices.iter().any(|price| price.rank == wire::Numbered::number(rank)) {
                *self.pricing.references.of_mut(rank) = Reference::default();
            }
        }
        if !self.settings.enabled {
            (self.meter.usage, self.meter.nodes) = Default::default();
        }
        Ok(match (before.enabled, changes.is_empty()) {
            (false, _) => vec!["billing was enabled".to_owned()],
            (true, false) => vec![format!("an administrator changed the {}", changes.join(", "))],
            (true, true) if request.base_prices.is_empty() => Vec::new(),
            (true, true) => vec!["an administrator restored the base price".to_owned()],
        })
    }

    /// Brings the current month's ledger in line with the sample, the settings and the pending credits.
    fn refresh(&mut self) {
        if !self.settings.enabled {
            return;
        }
        let ledger = self.ledgers.entry(Month::of(self.meter.until)).or_default();
        for (name, credit) in self.credits.drain(..) {
            ledger.credit(&credit);
            self.deletions = std::mem::take(&mut self.deletions).delete::<Credit>(&name, Condition::Present);
        }
        self.accrue(0);
    }

    fn accrue(&mut self, seconds: u64) {
        let month = self.month();
        let ledger = self.ledgers.entry(month).or_default();
        ledger.accrue(&self.settings, &self.pricing, &self.meter, seconds);
        if seconds > 0 {
            ledger.record_history(self.meter.until, &self.meter.usage);
        }
        self.meter.months.insert(month);
    }

    /// Returns the update that stores the changes, unless another has been stored since the records were read.
    pub fn update(&self) -> RecordUpdate {
        let mut update = self.deletions.clone();
        let mut meter = self.meter.clone();
        let read = &self.read;
        // Every update writes the settings or the meter, and once there is a meter, always that.
        if read.meter.is_none() || self.settings != value(read.settings.as_ref()) {
            update = update.put(SINGLETON, &self.settings, Condition::as_read(read.settings.as_ref()));
        }
        if meter.months.is_empty() {
            return update;
        }
        if self.pricing != value(read.pricing.as_ref()) {
            update = update.put(SINGLETON, &self.pricing, Condition::Any);
        }
        for (month, ledger) in &self.ledgers {
            update = update.put(&month.to_string(), ledger, Condition::Any);
        }
        while meter.months.len() > MONTHS_MAX
            && let Some(oldest) = meter.months.pop_first()
        {
            update = update.delete::<Ledger>(&oldest.to_string(), Condition::Any);
        }
        update.put(SINGLETON, &meter, Condition::as_read(read.meter.as_ref()))
    }
}

fn value<R: Clone + Default>(stored: Option<&Stored<R>>) -> R {
    stored.map(|stored| stored.value.clone()).unwrap_or_default()
}
