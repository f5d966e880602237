//! Prints invoices, payouts and prices as tables, JSON or CSV.

use client::printable;
use invoice::Sheet;
use serde_json::{Value, json};
use types::{Rank, Timestamp};
use wire::{Numbered as _, v1};

use super::Layout;
use crate::Result;
use crate::accounts::user_name;
use crate::ui::{Output, text};

/// The notices shown below the prices.
const RECENT_NOTICES: usize = 5;
const LEGEND: &str =
    "MONTHLY: a full month at the current capacity. AMOUNT: month to date. PROJECTED: at the month's end.";

pub fn invoices(output: &mut Output, layout: Layout, list: &v1::InvoiceList) -> Result<()> {
    let invoices = list.invoices.iter().map(|invoice| json!(invoice)).collect();
    let mut list = list.clone();
    // JSON and CSV are the same on every host.
    for invoice in list.invoices.iter_mut().filter(|invoice| layout == Layout::Table && invoice.name.is_empty()) {
        let name = user_name(invoice.owner);
        if name != invoice.owner.to_string() {
            invoice.name = name;
        }
    }
    statement(output, layout, list.period.as_ref(), &Sheet::invoices(&list), ("invoices", invoices))
}

pub fn payouts(output: &mut Output, layout: Layout, list: &v1::PayoutList) -> Result<()> {
    let payouts = list.payouts.iter().map(|payout| json!(payout)).collect();
    statement(output, layout, list.period.as_ref(), &Sheet::payouts(list), ("payouts", payouts))
}

fn statement(
    output: &mut Output,
    layout: Layout,
    period: Option<&v1::BillingPeriod>,
    sheet: &Sheet,
    (what, values): (&str, Vec<Value>),
) -> Result<()> {
    let v1::BillingPeriod { month, closed, until, currency, enabled, months } = period.cloned().unwrap_or_default();
    let until = time(until.unwrap_or_default().seconds);
    match layout {
        Layout::Csv => output.bytes(&sheet.csv()),
        Layout::Json => {
            let value = json!({
                "month": month, "closed": closed, "until": until, "currency": currency, "enabled": enabled,
                "months": months, what: values,
            });
            output.result(&value, &value)
        }
        Layout::Table if values.is_empty() => output.line(format!("no {what} for {month}: nothing has been metered")),
        Layout::Table => {
            let state = if closed { "closed".to_owned() } else { format!("open, as of {until}") };
            output.line(format!("{what} for {month} ({state}), in {currency}\n"))?;
            table(output, &sheet.condensed())?;
            if closed || !enabled { Ok(()) } else { output.summary(format!("\n{LEGEND}"), &Value::Null) }
        }
    }
}

pub fn prices(output: &mut Output, layout: Layout, list: &v1::PriceList, only_notices: bool) -> Result<()> {
    let mut notices = Sheet::notices(list, time);
    match (layout, only_notices) {
        (Layout::Json, _) => {
            let value = prices_value(list);
            output.result(&value, &value)
        }
        (Layout::Csv, true) => output.bytes(&notices.csv()),
        (Layout::Csv, false) => output.bytes(&Sheet::prices(list).csv()),
        (Layout::Table, true) => table(output, &notices),
        (Layout::Table, false) => {
            let mode = if list.automatic { "follow the capacity" } else { "are fixed" };
            output.line(format!("prices and rates are per GB and month; unit prices {mode}\n"))?;
            table(output, &Sheet::prices(list))?;
            output.line("")?;
            notices.rows.truncate(RECENT_NOTICES);
            table(output, &notices)
        }
    }
}

/// Reports the result of changing the settings.
pub fn settings(output: &mut Output, list: &v1::PriceList) -> Result<()> {
    let price = |price: &v1::RankPrice| format!("{} {}", rank(price.rank), price.unit_price);
    let prices = list.ranks.iter().map(price).collect::<Vec<_>>().join(", ");
    let summary = if list.enabled {
        format!("billing is on; prices in {} per GB and month: {prices}", list.currency)
    } else {
        "billing is off; `holdfast billing update --enable` starts it".to_owned()
    };
    output.summary(summary, &prices_value(list))
}

fn table(output: &mut Output, sheet: &Sheet) -> Result<()> {
    let heading = |column: &&str| column.replace("gb_months", "gb-months").replace('_', " ").to_uppercase();
    let headings: Vec<String> = sheet.columns.iter().map(heading).collect();
    let cells = |row: &Vec<String>| row.iter().map(|cell| printable(cell.as_bytes())).collect::<Vec<_>>();
    output.text_table(&headings.iter().map(String::as_str).collect::<Vec<_>>(), sheet.rows.iter().map(cells))
}

fn time(seconds: i64) -> String {
    text::time(Timestamp { seconds, nanoseconds: 0 })
}

fn rank(number: i32) -> Rank {
    Rank::from_number("rank", number).unwrap_or_default()
}

fn prices_value(list: &v1::PriceList) -> Value {
    let notice = |notice: &v1::PriceNotice| {
        json!({
            "effective": time(notice.effective.unwrap_or_default().seconds),
            "reason": notice.reason,
            "prices": notice.prices,
        })
    };
    json!({
        "enabled": list.enabled, "currency": list.currency, "decimals": list.decimals, "automatic": list.automatic,
        "interval_seconds": list.interval.map(wire::whole_seconds), "lent_rate": list.lent_rate, "used_rate": list.used_rate,
        "prices": list.ranks,
        "notices": list.notices.iter().map(notice).collect::<Vec<_>>(),
    })
}
