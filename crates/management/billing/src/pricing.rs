//! Unit prices, and the notices that announce them.
//!
//! The *supply* of a rank is the capacity of the nodes of that rank or better, so the supply of C is that of the cluster.
//! A price is its base price times the rank's *scarcity*, rounded up to a preferred number. The scarcity is the mean of
//! two ratios of reference to present supply: the cluster's and the rank's.

use std::collections::BTreeMap;

use rust_decimal::Decimal;
use serde::{Deserialize, Serialize};
use types::{Rank, Record};

use crate::decimal::{AMOUNT_PLACES, gb, round};
use crate::ranks::{ByRank, RANKS};
use crate::sample::LentNode;
use crate::settings::Settings;

/// One decade of the series R″10 (ISO 497), times ten.
const PREFERRED_NUMBERS: [i64; 10] = [10, 12, 15, 20, 25, 30, 40, 50, 60, 80];
/// A smaller change of a supply is ignored.
const THRESHOLD_PERCENT: u128 = 1;
const NOTICES_MAX: usize = 200;
/// The nodes that a notice names.
const DETAILS_MAX: usize = 5;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Pricing {
    /// The supplies at which each rank has its base price.
    pub references: ByRank<Reference>,
    /// The nodes at the last notice, by name.
    pub nodes: BTreeMap<String, NodeCapacity>,
    /// Oldest first. The last one has the prices in force.
    pub notices: Vec<Notice>,
}

impl Record for Pricing {
    const KIND: &'static str = "billing prices";
}

/// Supplies in bytes. One that is 0 takes the next supply that is seen.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Reference {
    cluster: u64,
    rank: u64,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct NodeCapacity {
    rank: Rank,
    bytes: u64,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Notice {
    /// Cluster time, in seconds since the Unix epoch.
    pub effective: i64,
    pub reason: String,
    /// `None` in the first notice.
    pub before: Option<ByRank<Decimal>>,
    pub prices: ByRank<Decimal>,
}

impl Pricing {
    /// Returns the prices in force.
    pub fn prices(&self, settings: &Settings) -> ByRank<Decimal> {
        self.notices.last().map_or(settings.base_prices, |notice| notice.prices)
    }

    /// Returns the supplies at the last notice, in bytes.
    pub fn supplies(&self) -> ByRank<u64> {
        supplies(&self.nodes)
    }

    /// Issues a notice if there are `reasons` for one, or if a supply has changed since the last.
    pub fn review(&mut self, settings: &Settings, nodes: &[LentNode], now: i64, mut reasons: Vec<String>) {
        let capacity = |node: &LentNode| NodeCapacity { rank: node.rank, bytes: node.space().lent };
        let nodes: BTreeMap<_, _> = nodes.iter().map(|node| (node.name.clone(), capacity(node))).collect();
        let before = self.supplies();
        let supply = supplies(&nodes);
        if self.notices.is_empty() {
            reasons = vec!["billing was enabled".to_owned()];
        } else if settings.automatic && RANKS.into_iter().any(|rank| differs(before.of(rank), supply.of(rank))) {
            reasons.push(explain(&self.nodes, &nodes));
        }
        if reasons.is_empty() {
            return;
        }
        let prices = ByRank::from_fn(|rank| {
            let reference = self.references.of_mut(rank);
            let base = settings.base_prices.of(rank);
            let cluster = ratio(&mut reference.cluster, supply.c);
            let own = ratio(&mut reference.rank, supply.of(rank));
            if settings.automatic { price(base, (cluster + own) / Decimal::TWO) } else { base }
        });
        let before = self.notices.last().map(|notice| notice.prices);
        self.notices.push(Notice { effective: now, reason: reasons.join("; "), before, prices });
        self.notices.drain(..self.notices.len().saturating_sub(NOTICES_MAX));
        self.nodes = nodes;
    }
}

fn supplies(nodes: &BTreeMap<String, NodeCapacity>) -> ByRank<u64> {
    ByRank::from_fn(|rank| {
        nodes.values().filter(|node| node.rank >= rank).fold(0_u64, |sum, node| sum.saturating_add(node.bytes))
    })
}

fn differs(before: u64, now: u64) -> bool {
    before != now && u128::from(before.abs_diff(now)) * 100 >= u128::from(before) * THRESHOLD_PERCENT
}

/// Returns `reference / supply`, limited to the range from ½ to 2.
fn ratio(reference: &mut u64, supply: u64) -> Decimal {
    if *reference == 0 {
        *reference = supply;
    }
    if !differs(*reference, supply) {
        return Decimal::ONE;
    }
    let ratio = Decimal::from(*reference).checked_div(Decimal::from(supply));
    ratio.unwrap_or(Decimal::TWO).clamp(Decimal::new(5, 1), Decimal::TWO)
}

fn price(base: Decimal, scarcity: Decimal) -> Decimal {
    if scarcity == Decimal::ONE || base.is_zero() {
        return base;
    }
    let exact = round(base.saturating_mul(scarcity), AMOUNT_PLACES);
    // From 0.00001, where they first fit into six decimal places, to beyond twice the highest base price.
    let decades = (0..18).map(|exponent| Decimal::new(10_i64.pow(exponent), AMOUNT_PLACES));
    let mut preferred = decades.flat_map(|decade| PREFERRED_NUMBERS.map(|number| decade * Decimal::from(number)));
    let rounded = preferred.find(|number| *number >= exact).unwrap_or(exact).normalize();
    // A base price need not be a preferred number, and more supply must not raise it.
    if scarcity < Decimal::ONE { rounded.min(base) } else { rounded }
}

/// Describes a change of the supplies, and the nodes that caused it.
fn explain(before: &BTreeMap<String, NodeCapacity>, now: &BTreeMap<String, NodeCapacity>) -> String {
    let size = |bytes| round(gb(bytes), 2);
    let mut details = Vec::new();
    for (name, old) in before {
        match now.get(name) {
            None => details.push(format!("node {name} of rank {} is out or leaving", old.rank)),
            Some(new) if new.rank != old.rank => {
                details.push(format!("node {name} changed from rank {} to {}", old.rank, new.rank));
            }
            Some(new) if differs(old.bytes, new.bytes) => {
                details.push(format!("node {name} changed from {} to {} GB", size(old.bytes), size(new.bytes)));
            }
            Some(_) => {}
        }
    }
    let added = now.iter().filter(|(name, _)| !before.contains_key(*name));
    details.extend(added.map(|(name, node)| format!("node {name} of rank {} joined or returned", node.rank)));
    if details.len() > DETAILS_MAX {
        let more = details.split_off(DETAILS_MAX).len();
        details.push(format!("and {more} more"));
    }

    let old = supplies(before).c;
    let new = supplies(now).c;
    let summary = match (Decimal::from(old.abs_diff(new)) * Decimal::ONE_HUNDRED).checked_div(Decimal::from(old)) {
        Some(percent) if differs(old, new) => {
            let verb = if new < old { "fell" } else { "rose" };
            format!("capacity {verb} by {} % from {} to {} GB", round(percent, 1), size(old), size(new))
        }
        _ => "the capacity of a rank changed".to_owned(),
    };
    if details.is_empty() { summary } else { format!("{summary}: {}", details.join(", ")) }
}
