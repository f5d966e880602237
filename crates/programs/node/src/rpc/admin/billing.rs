//! The `Billing` service: invoices, payouts and prices.

use tonic::{Request, Response};
use wire::v1::billing_server::Billing;
use wire::{RpcResult, v1};

use crate::rpc::AdminService;

#[tonic::async_trait]
impl Billing for AdminService {
    async fn configure(&self, request: Request<v1::ConfigureBillingRequest>) -> RpcResult<v1::PriceList> {
        let (member, principal, request) = self.unpack(request)?;
        Ok(Response::new(member.billing().configure(principal, request).await?))
    }

    async fn invoices(&self, request: Request<v1::InvoicesRequest>) -> RpcResult<v1::InvoiceList> {
        Ok(Response::new(self.daemon.member()?.billing().invoices(request.into_inner()).await?))
    }

    async fn payouts(&self, request: Request<v1::PayoutsRequest>) -> RpcResult<v1::PayoutList> {
        Ok(Response::new(self.daemon.member()?.billing().payouts(request.into_inner()).await?))
    }

    async fn prices(&self, _: Request<v1::PricesRequest>) -> RpcResult<v1::PriceList> {
        Ok(Response::new(self.daemon.member()?.billing().prices().await?))
    }
}
