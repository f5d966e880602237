//! Chargeback.

use wire::{Connection, v1};

use crate::{Client, ClientError};

impl Client {
    /// Changes the billing settings, and returns the prices.
    ///
    /// # Errors
    /// `InvalidRequest` if a value is out of range.
    pub async fn configure_billing(&self, request: &v1::ConfigureBillingRequest) -> Result<v1::PriceList, ClientError> {
        let send = |to: Connection| async move { to.billing().configure(request.clone()).await };
        self.router().call("configure billing", send).await
    }

    /// Returns the invoices of a month.
    ///
    /// # Errors
    /// `Conflict` if billing has never been enabled; `NotFound` if the month or the owner has no invoice.
    pub async fn invoices(&self, request: &v1::InvoicesRequest) -> Result<v1::InvoiceList, ClientError> {
        let send = |to: Connection| async move { to.billing().invoices(request.clone()).await };
        self.router().call("get the invoices", send).await
    }

    /// Returns the payouts of a month.
    ///
    /// # Errors
    /// `Conflict` if billing has never been enabled; `NotFound` if the month or the lender has no payout.
    pub async fn payouts(&self, request: &v1::PayoutsRequest) -> Result<v1::PayoutList, ClientError> {
        let send = |to: Connection| async move { to.billing().payouts(request.clone()).await };
        self.router().call("get the payouts", send).await
    }

    /// Returns the prices in force, and their notices.
    ///
    /// # Errors
    /// `Conflict` if billing has never been enabled.
    pub async fn prices(&self) -> Result<v1::PriceList, ClientError> {
        let send = |to: Connection| async move { to.billing().prices(v1::PricesRequest {}).await };
        self.router().call("get the prices", send).await
    }
}
