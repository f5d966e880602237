//! Usage by owner and rank, with the invoices, payouts and prices of a month.

use axum::extract::Path;
use axum::http::{HeaderValue, header};
use axum::response::IntoResponse as _;
use invoice::Sheet;
use maud::{Markup, html};
use types::problem::Remedy;
use web::format;
use wire::v1;

use crate::chart::{self, Series, Unit};
use crate::{Page, PageError, PageResult, Result, ui};

/// The columns that hold text rather than numbers.
const TEXT_COLUMNS: [&str; 10] =
    ["owner", "name", "item", "lender", "node", "rank", "currency", "effective", "prices", "reason"];
const NOTICES_SHOWN: usize = 20;

/// Selects the bytes of one rank.
type RankBytes = fn(&v1::UsagePoint) -> u64;
const RANKS: [(&str, RankBytes); 3] = [
    ("Rank A", |point| point.rank_a_bytes),
    ("Rank B", |point| point.rank_b_bytes),
    ("Rank C", |point| point.rank_c_bytes),
];

pub async fn show(page: Page) -> PageResult {
    require_billing(&page)?;
    let mut api = page.api().billing();
    let month = month(&page);
    let prices = api.prices(v1::PricesRequest {}).await?.into_inner();
    let invoices = api.invoices(v1::InvoicesRequest { month, owner: String::new() }).await?.into_inner();
    let period = invoices.period.clone().unwrap_or_default();
    let payouts = api.payouts(v1::PayoutsRequest { month: period.month.clone(), lender: String::new() }).await?;
    let mut notices = Sheet::notices(&prices, format::time);
    notices.rows.truncate(NOTICES_SHOWN);
    let section = |title: &str, what: &str, sheet: &Sheet, hint: &str| {
        let body = html! {
            @if sheet.rows.is_empty() {
                (ui::empty("Nothing has been metered in this month", ""))
            } @else {
                div.dense[sheet.columns.len() > 10] { (table(sheet)) }
                p.muted { (hint) " " a href={ "/usage/csv/" (what) "?month=" (period.month) } { "Download CSV" } }
            }
        };
        ui::card(title, body)
    };
    let charged = Sheet::invoices(&invoices).condensed();
    let paid = Sheet::payouts(payouts.get_ref()).condensed();
    let legend = if period.closed {
        format!("In {}. The month is closed, so these figures are final.", period.currency)
    } else {
        format!("In {}. Monthly is a full month at the current capacity; amount is the month to date.", period.currency)
    };
    let body = html! {
        (months(&period))
        (history(&page, &invoices.history))
        (section("Invoices", "invoices", &charged, &legend))
        (section("Payouts", "payouts", &paid, &legend))
        (section("Prices", "prices", &Sheet::prices(&prices), "Per GB and month, as they are now."))
        (section("Price notices", "notices", &notices, "A price applies only from the time of its notice."))
    };
    Ok(page.render("Usage", body))
}

/// Fails unless billing is enabled.
pub(super) fn require_billing(page: &Page) -> Result<()> {
    if page.has_billing() {
        return Ok(());
    }
    let error = PageError::not_found("Billing is off, so there are no invoices and no sponsor slots.");
    Err(PageError { remedies: vec![Remedy::enable_billing()], ..error })
}

pub async fn csv(page: Page, Path(what): Path<String>) -> PageResult {
    require_billing(&page)?;
    let mut api = page.api().billing();
    let month = month(&page);
    let (sheet, period) = match what.as_str() {
        "invoices" => {
            let list = api.invoices(v1::InvoicesRequest { month, owner: String::new() }).await?.into_inner();
            (Sheet::invoices(&list), list.period)
        }
        "payouts" => {
            let list = api.payouts(v1::PayoutsRequest { month, lender: String::new() }).await?.into_inner();
            (Sheet::payouts(&list), list.period)
        }
        "prices" => (Sheet::prices(api.prices(v1::PricesRequest {}).await?.get_ref()), None),
        "notices" => (Sheet::notices(api.prices(v1::PricesRequest {}).await?.get_ref(), format::time), None),
        _ => return Err(PageError::not_found("there is no such table")),
    };
    let name = period.map_or_else(|| format!("{what}.csv"), |period| format!("{what}-{}.csv", period.month));
    let headers = [
        (header::CONTENT_TYPE, HeaderValue::from_static("text/csv; charset=utf-8")),
        (header::CONTENT_DISPOSITION, web::name::attachment(name.as_bytes())),
    ];
    Ok((headers, sheet.csv()).into_response())
}

/// Returns the selected month; empty for the latest.
fn month(page: &Page) -> String {
    String::from_utf8_lossy(&page.query("month").unwrap_or_default()).into_owned()
}

fn months(period: &v1::BillingPeriod) -> Markup {
    html! {
        nav.tabs aria-label="Months" {
            @for month in period.months.iter().rev() {
                a href={ "/usage?month=" (month) } aria-current=[(*month == period.month).then_some("page")] { (month) }
            }
        }
    }
}

/// Shows the latest usage of each rank, and a chart of the month.
fn history(page: &Page, points: &[v1::UsagePoint]) -> Markup {
    let series = RANKS.map(|(name, bytes)| Series {
        name: name.to_owned(),
        points: points.iter().map(|point| (point.time.unwrap_or_default().seconds, bytes(point) as f64)).collect(),
    });
    let last = points.last().copied().unwrap_or_default();
    let sizes = RANKS.map(|(name, bytes)| {
        let bytes = bytes(&last);
        (name, html! { (format!("{:.2} GB ", bytes as f64 / 1e9)) span.muted { "(" (format::bytes(bytes)) ")" } })
    });
    html! {
        div.columns {
            (chart::render("Usage by rank", Unit::Bytes, &series, &page.zone))
            (ui::card("All owners", html! {
                (ui::facts(&sizes))
                p.muted { "A file is billed at the rank of its placement rule, or else at rank C. A GB is 10⁹ bytes." }
            }))
        }
    }
}

fn table(sheet: &Sheet) -> Markup {
    let is_number = |column: &str| !TEXT_COLUMNS.contains(&column);
    let heading = |column: &str| {
        let mut words = column.replace("gb_months", "gb-months").replace("gb", "GB").replace('_', " ");
        if let Some(first) = words.get_mut(..1) {
            first.make_ascii_uppercase();
        }
        if is_number(column) { format!("#{words}") } else { words }
    };
    let headings: Vec<String> = sheet.columns.iter().copied().map(heading).collect();
    let item = sheet.columns.iter().position(|column| *column == "item");
    let rows = html! {
        @for row in &sheet.rows {
            @let is_total = item.and_then(|index| row.get(index)).is_some_and(|item| item == "total");
            tr.total[is_total] {
                @for (column, cell) in sheet.columns.iter().zip(row) {
                    td.num[is_number(column)].nowrap[*column != "reason" && !cell.starts_with("credit")] {
                        (web::name::display(cell.as_bytes()))
                    }
                }
            }
        }
    };
    ui::table(&headings.iter().map(String::as_str).collect::<Vec<_>>(), rows)
}
