//! Quotas.

mod enforcement;
mod histories;
