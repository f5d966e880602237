//! Chargeback: metering, prices, invoices and payouts (docs/protocols/management.md#billing-intervals).
//! `docs/billing.md` has the formulas.
//!
//! | module | responsibility |
//! | --- | --- |
//! | `settings` | what an administrator has decided |
//! | `sample` | measuring usage by owner and rank, and the capacity of nodes |
//! | `pricing` | the prices that follow from the capacity, and their notices |
//! | `ledger` | the usage of one month, integrated over time |
//! | `books` | all records together, and how they advance to a later time |
//! | `report` | invoices, payouts, price lists and quotes |
//! | `service`, `meter` | the requests, and the leader's task |
//!
//! Only `sample`, `service` and `meter` wait for I/O.

mod books;
mod decimal;
mod ledger;
mod meter;
mod month;
mod pricing;
mod ranks;
mod report;
mod sample;
mod service;
mod settings;
#[cfg(test)]
mod tests;

pub use decimal::parse_amount;
pub use ledger::Credit;
pub use meter::MeterTask;
pub use report::quote;
pub use service::Billing;
pub use settings::currency;

/// Shortens untrusted text for an error message or a record.
fn excerpt(text: &str, characters: usize) -> String {
    text.chars().take(characters).collect()
}
