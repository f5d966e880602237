//! The `Shares` service, which the `share` crate implements.

use auth::Caller;
use link::{Actor, Shares};
use tonic::{Request, Response, Status};
use wire::{Page, RpcResult, v1};

use crate::rpc::fs::admission::{Admission, admit};
use crate::rpc::{AdminService, principal};

impl AdminService {
    fn share_request<T>(&self, request: Request<T>) -> Result<(Shares, Actor, T), Status> {
        let actor = Actor::new(principal(&request)?, request.extensions().get::<Caller>());
        Ok((self.daemon.member()?.shares(), actor, request.into_inner()))
    }
}

#[tonic::async_trait]
impl v1::shares_server::Shares for AdminService {
    async fn create(&self, request: Request<v1::CreateShareRequest>) -> RpcResult<v1::CreateShareResponse> {
        let Admission { export, subject, .. } = admit(self.daemon.member()?, &request).await?;
        let (shares, actor, request) = self.share_request(request)?;
        Ok(Response::new(shares.create(actor, export.zip(subject), request).await?))
    }

    async fn list(&self, request: Request<v1::ListSharesRequest>) -> RpcResult<v1::ListSharesResponse> {
        let (shares, actor, request) = self.share_request(request)?;
        Ok(Response::new(shares.list(actor, Page::new(request.page_size, &request.page_token)?).await?))
    }

    async fn get(&self, request: Request<v1::ShareRequest>) -> RpcResult<v1::Share> {
        let (shares, actor, request) = self.share_request(request)?;
        Ok(Response::new(shares.get(actor, request).await?))
    }

    async fn revoke(&self, request: Request<v1::ShareRequest>) -> RpcResult<v1::Share> {
        let (shares, actor, request) = self.share_request(request)?;
        Ok(Response::new(shares.revoke(actor, request).await?))
    }

    async fn offer_slot(&self, request: Request<v1::OfferSlotRequest>) -> RpcResult<v1::Slot> {
        let (shares, actor, request) = self.share_request(request)?;
        Ok(Response::new(shares.offer_slot(actor, request).await?))
    }

    async fn withdraw_slot(&self, request: Request<v1::ShareRequest>) -> RpcResult<v1::Slot> {
        let (shares, actor, request) = self.share_request(request)?;
        Ok(Response::new(shares.withdraw_slot(actor, request).await?))
    }

    async fn list_slots(&self, request: Request<v1::ListSlotsRequest>) -> RpcResult<v1::ListSlotsResponse> {
        let shares = self.daemon.member()?.shares();
        Ok(Response::new(
            shares.list_slots(Page::new(request.get_ref().page_size, &request.get_ref().page_token)?).await?,
        ))
    }

    async fn book_slot(&self, request: Request<v1::BookSlotRequest>) -> RpcResult<v1::Booking> {
        let (shares, actor, request) = self.share_request(request)?;
        Ok(Response::new(shares.book_slot(actor, request).await?))
    }

    async fn cancel_booking(&self, request: Request<v1::CancelBookingRequest>) -> RpcResult<v1::Booking> {
        let (shares, actor, request) = self.share_request(request)?;
        Ok(Response::new(shares.cancel_booking(actor, request).await?))
    }
}
