//! Quotas.

mod allowances;
mod enforcement;
mod histories;
