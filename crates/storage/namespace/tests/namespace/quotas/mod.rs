//! Quotas.

mod allowances;
mod enforcement;
mod histories;
mod subtrees;
