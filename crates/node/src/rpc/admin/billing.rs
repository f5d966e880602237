//! The `Billing` service: invoices, payouts and prices.

use tonic::{Request, Response, Status};
use wire::v1;
use wire::v1::billing_server::Billing;

use crate::rpc::{principal, service};

service!(BillingService);

#[tonic::async_trait]
impl Billing for BillingService {
    async fn configure(
        &self,
        request: Request<v1::ConfigureBillingRequest>,
    ) -> Result<Response<v1::PriceList>, Status> {
        let billing = self.daemon.member()?.billing();
        let principal = principal(&request)?;
        Ok(Response::new(billing.configure(principal, request.into_inner()).await?))
    }

    async fn invoices(&self, request: Request<v1::InvoicesRequest>) -> Result<Response<v1::InvoiceList>, Status> {
        Ok(Response::new(self.daemon.member()?.billing().invoices(request.into_inner()).await?))
    }

    async fn payouts(&self, request: Request<v1::PayoutsRequest>) -> Result<Response<v1::PayoutList>, Status> {
        Ok(Response::new(self.daemon.member()?.billing().payouts(request.into_inner()).await?))
    }

    async fn prices(&self, _: Request<v1::PricesRequest>) -> Result<Response<v1::PriceList>, Status> {
        Ok(Response::new(self.daemon.member()?.billing().prices().await?))
    }
}
