//! Chargeback: metering, prices, invoices and payouts.
