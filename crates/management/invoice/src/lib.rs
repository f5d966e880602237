//! Invoices, payouts and prices as rows of text, for tables and for CSV.

use types::Rank;
use wire::{Numbered as _, v1};

/// Rows of text with headings.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Sheet {
    /// The names of the columns, in `snake_case`.
    pub columns: Vec<&'static str>,
    /// The cells. A value that does not apply is empty.
    pub rows: Vec<Vec<String>>,
}

impl Sheet {
    /// Returns a row for each line and credit of each invoice, and one for its totals.
    pub fn invoices(list: &v1::InvoiceList) -> Self {
        let mut sheet =
            Self::new("month currency owner name item gb unit_price monthly gb_months amount projected due");
        let v1::BillingPeriod { month, currency, .. } = &list.period.clone().unwrap_or_default();
        for invoice in &list.invoices {
            let owner = invoice.owner.to_string();
            let start: [&str; 4] = [month, currency, &owner, &invoice.name];
            for line in &invoice.lines {
                let item = format!("rank {}", rank(line.rank));
                let gb = cell(&line.gb);
                let monthly = cell(&line.monthly);
                sheet.push(&start, &[&item, gb, &line.unit_price, monthly, &line.gb_months, &line.amount]);
            }
            for credit in &invoice.credits {
                let amount = credit.amount.strip_prefix('-').map_or(format!("-{}", credit.amount), str::to_owned);
                sheet.push(&start, &[&format!("credit: {}", credit.description), "", "", "", "", &amount]);
            }
            let v1::BillingTotals { monthly, total, projected, due } = &invoice.totals.clone().unwrap_or_default();
            sheet.push(&start, &["total", "", "", cell(monthly), "", total, cell(projected), due]);
        }
        sheet
    }

    /// Returns a row for each line of each payout, and one without a node for its totals.
    pub fn payouts(list: &v1::PayoutList) -> Self {
        let mut sheet = Self::new(
            "month currency lender node item lent_gb lent_rate used_gb used_rate factor monthly lent_gb_months \
             used_gb_months amount projected due",
        );
        let v1::BillingPeriod { month, currency, .. } = &list.period.clone().unwrap_or_default();
        for payout in &list.payouts {
            for line in &payout.lines {
                let item = format!("rank {}", rank(line.rank));
                let lent = cell(&line.lent_gb);
                let used = cell(&line.used_gb);
                let monthly = cell(&line.monthly);
                sheet.push(
                    &[month, currency, &payout.lender, &line.node, &item, lent, &line.lent_rate, used, &line.used_rate],
                    &[&line.factor, monthly, &line.lent_gb_months, &line.used_gb_months, &line.amount],
                );
            }
            let v1::BillingTotals { monthly, total, projected, due } = &payout.totals.clone().unwrap_or_default();
            let start: [&str; 10] = [month, currency, &payout.lender, "", "total", "", "", "", "", ""];
            sheet.push(&start, &[cell(monthly), "", "", total, cell(projected), due]);
        }
        sheet
    }

    /// Returns a row for each rank.
    pub fn prices(list: &v1::PriceList) -> Self {
        let mut sheet = Self::new("rank currency unit_price base_price capacity_gb lent_rate used_rate factor");
        for price in &list.ranks {
            let start: [&str; 4] = [&rank(price.rank), &list.currency, &price.unit_price, &price.base_price];
            sheet.push(&start, &[&price.capacity_gb, &list.lent_rate, &list.used_rate, &price.factor]);
        }
        sheet
    }

    /// Returns a row for each notice. `time` formats seconds since the Unix epoch.
    pub fn notices(list: &v1::PriceList, time: impl Fn(i64) -> String) -> Self {
        let mut sheet = Self::new("effective prices reason");
        for notice in &list.notices {
            let describe = |change: &v1::PriceChange| match change.before.as_ref().filter(|old| **old != change.after) {
                Some(before) => format!("{} {before} to {}", rank(change.rank), change.after),
                None => format!("{} {}", rank(change.rank), change.after),
            };
            let prices = notice.prices.iter().map(describe).collect::<Vec<_>>().join(", ");
            sheet.push(&[&time(notice.effective.unwrap_or_default().seconds)], &[&prices, &notice.reason]);
        }
        sheet
    }

    /// Returns the columns of invoices or payouts that a table shows: neither the period, nor those without a value, nor a
    /// node's GB-months beside its current capacity.
    pub fn condensed(&self) -> Self {
        let has_value = |name: &str| {
            let index = self.columns.iter().position(|column| *column == name);
            self.rows.iter().any(|row| index.and_then(|index| row.get(index)).is_some_and(|cell| !cell.is_empty()))
        };
        let is_shown = |name: &str| match name {
            "month" | "currency" => false,
            "lent_gb_months" | "used_gb_months" => !has_value("lent_gb"),
            _ => has_value(name),
        };
        let kept = self.columns.iter().enumerate().filter(|(_, name)| is_shown(name));
        let kept: Vec<usize> = kept.map(|(index, _)| index).collect();
        let select = |row: &Vec<String>| kept.iter().filter_map(|&index| row.get(index).cloned()).collect();
        Self {
            columns: kept.iter().filter_map(|&index| self.columns.get(index).copied()).collect(),
            rows: self.rows.iter().map(select).collect(),
        }
    }

    /// Returns the sheet as CSV (RFC 4180). Text that a spreadsheet would run as a formula gets a leading apostrophe.
    pub fn csv(&self) -> Vec<u8> {
        let mut writer = csv::Writer::from_writer(Vec::new());
        let rows = self.rows.iter().map(|row| row.iter().map(|cell| inert(cell)).collect::<Vec<_>>());
        for row in std::iter::once(self.columns.iter().map(|column| (*column).to_owned()).collect()).chain(rows) {
            writer.write_record(row).expect("all rows have the same length, and a vector accepts every write");
        }
        writer.into_inner().unwrap_or_default()
    }

    fn new(columns: &'static str) -> Self {
        Self { columns: columns.split_whitespace().collect(), rows: Vec::new() }
    }

    /// Adds a row, padded with empty cells.
    fn push(&mut self, start: &[&str], rest: &[&str]) {
        let mut row: Vec<String> = start.iter().chain(rest).map(|cell| (*cell).to_owned()).collect();
        row.resize(self.columns.len(), String::new());
        self.rows.push(row);
    }
}

fn cell(value: &Option<String>) -> &str {
    value.as_deref().unwrap_or_default()
}

fn rank(number: i32) -> String {
    Rank::from_number("rank", number).map(|rank| rank.to_string()).unwrap_or_default()
}

/// Guards against CSV injection (CWE-1236), but leaves negative numbers alone.
fn inert(cell: &str) -> String {
    let is_number = cell.trim_start_matches('-').bytes().all(|byte| byte.is_ascii_digit() || byte == b'.');
    let is_formula = cell.trim_start_matches(' ').starts_with(['=', '+', '-', '@', '\t', '\r']) && !is_number;
    if is_formula { format!("'{cell}") } else { cell.to_owned() }
}
