//! The price list, and quotes for the lenders of nodes.

use namespace::{StoreError, View};
use rust_decimal::Decimal;
use types::Rank;
use wire::{Numbered as _, v1};

use super::timestamp;
use crate::decimal::{amount, gb};
use crate::ledger::Terms;
use crate::pricing::{Notice, Pricing};
use crate::ranks::RANKS;
use crate::sample::LentNode;
use crate::settings::{SINGLETON, Settings};

pub fn price_list(settings: &Settings, pricing: &Pricing) -> v1::PriceList {
    // Enabling starts again from the base prices.
    let prices = if settings.enabled { pricing.prices(settings) } else { settings.base_prices };
    let price = |rank: Rank| v1::RankPrice {
        rank: rank.number(),
        unit_price: prices.of(rank).to_string(),
        base_price: settings.base_prices.of(rank).to_string(),
        factor: settings.factors.of(rank).to_string(),
        capacity_gb: gb(pricing.supplies().of(rank)).to_string(),
    };
    v1::PriceList {
        enabled: settings.enabled,
        currency: settings.currency.clone(),
        decimals: settings.decimals,
        automatic: settings.automatic,
        interval: Some(wire::seconds_message(settings.interval_seconds)),
        lent_rate: settings.lent_rate.to_string(),
        used_rate: settings.used_rate.to_string(),
        ranks: RANKS.map(price).to_vec(),
        notices: pricing.notices.iter().rev().map(notice).collect(),
    }
}

fn notice(notice: &Notice) -> v1::PriceNotice {
    let change = |rank: Rank| v1::PriceChange {
        rank: rank.number(),
        before: notice.before.map(|before| before.of(rank).to_string()),
        after: notice.prices.of(rank).to_string(),
    };
    let prices = RANKS.map(change).to_vec();
    v1::PriceNotice { effective: Some(timestamp(notice.effective)), reason: notice.reason.clone(), prices }
}

/// Returns what the lender of a node with this rank and capacity would be paid, or `None` while billing is disabled.
pub fn quote(view: &View, rank: Rank, capacity_bytes: u64) -> Result<Option<v1::LendingQuote>, StoreError> {
    let Some(settings) = Settings::if_enabled(view)? else { return Ok(None) };
    let pricing = view.record::<Pricing>(SINGLETON)?.map(|stored| stored.value).unwrap_or_default();
    let terms = Terms::new(&settings, &LentNode { rank, ..LentNode::default() });
    let lent = gb(capacity_bytes);
    Ok(Some(v1::LendingQuote {
        factor: terms.factor.to_string(),
        lent_rate: amount(terms.lent_rate, terms.factor).to_string(),
        used_rate: amount(terms.used_rate, terms.factor).to_string(),
        lent_gb: lent.to_string(),
        monthly_empty: terms.payout(lent, Decimal::ZERO).to_string(),
        monthly_full: terms.payout(lent, lent).to_string(),
        unit_price: pricing.prices(&settings).of(rank).to_string(),
        currency: settings.currency,
    }))
}
