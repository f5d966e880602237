//! Chargeback.

use crate::Client;

impl Client {
    rpcs! {
        /// Changes the billing settings, and returns the prices.
        ///
        /// # Errors
        /// `InvalidRequest` if a value is out of range.
        configure_billing(ConfigureBillingRequest) -> PriceList = billing.configure, "configure billing";
        /// Returns the invoices of a month.
        ///
        /// # Errors
        /// `Conflict` if billing has never been enabled; `NotFound` if the month or the owner has no invoice.
        invoices(InvoicesRequest) -> InvoiceList = billing.invoices, "get the invoices";
        /// Returns the payouts of a month.
        ///
        /// # Errors
        /// `Conflict` if billing has never been enabled; `NotFound` if the month or the lender has no payout.
        payouts(PayoutsRequest) -> PayoutList = billing.payouts, "get the payouts";
        /// Returns the prices in force, and their notices.
        ///
        /// # Errors
        /// `Conflict` if billing has never been enabled.
        prices(PricesRequest) -> PriceList = billing.prices, "get the prices";
    }
}
