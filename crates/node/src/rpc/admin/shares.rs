//! The `Shares` service, which the `share` crate implements.

use auth::Caller;
use share::{Actor, Shares};
use tonic::{Request, Response, Status};
use wire::{Page, v1};

use crate::rpc::fs::admission::{Admission, admit};
use crate::rpc::{principal, service};

service!(SharesService);

impl SharesService {
    fn split<T>(&self, request: Request<T>) -> Result<(Shares, Actor, T), Status> {
        let actor = Actor::new(principal(&request)?, request.extensions().get::<Caller>());
        Ok((self.daemon.member()?.shares(), actor, request.into_inner()))
    }
}

#[tonic::async_trait]
impl v1::shares_server::Shares for SharesService {
    async fn create(
        &self,
        request: Request<v1::CreateShareRequest>,
    ) -> Result<Response<v1::CreateShareResponse>, Status> {
        let Admission { export, subject, .. } = admit(self.daemon.member()?, &request).await?;
        let (shares, actor, request) = self.split(request)?;
        Ok(Response::new(shares.create(actor, export.zip(subject), request).await?))
    }

    async fn list(&self, request: Request<v1::ListSharesRequest>) -> Result<Response<v1::ListSharesResponse>, Status> {
        let (shares, actor, request) = self.split(request)?;
        Ok(Response::new(shares.list(actor, Page::new(request.page_size, &request.page_token)?).await?))
    }

    async fn get(&self, request: Request<v1::ShareRequest>) -> Result<Response<v1::Share>, Status> {
        let (shares, actor, request) = self.split(request)?;
        Ok(Response::new(shares.get(actor, request).await?))
    }

    async fn revoke(&self, request: Request<v1::ShareRequest>) -> Result<Response<v1::Share>, Status> {
        let (shares, actor, request) = self.split(request)?;
        Ok(Response::new(shares.revoke(actor, request).await?))
    }

    async fn offer_slot(&self, request: Request<v1::OfferSlotRequest>) -> Result<Response<v1::Slot>, Status> {
        let (shares, actor, request) = self.split(request)?;
        Ok(Response::new(shares.offer_slot(actor, request).await?))
    }

    async fn withdraw_slot(&self, request: Request<v1::ShareRequest>) -> Result<Response<v1::Slot>, Status> {
        let (shares, actor, request) = self.split(request)?;
        Ok(Response::new(shares.withdraw_slot(actor, request).await?))
    }

    async fn list_slots(
        &self,
        request: Request<v1::ListSlotsRequest>,
    ) -> Result<Response<v1::ListSlotsResponse>, Status> {
        let shares = self.daemon.member()?.shares();
        Ok(Response::new(
            shares.list_slots(Page::new(request.get_ref().page_size, &request.get_ref().page_token)?).await?,
        ))
    }

    async fn book_slot(&self, request: Request<v1::BookSlotRequest>) -> Result<Response<v1::Booking>, Status> {
        let (shares, actor, request) = self.split(request)?;
        Ok(Response::new(shares.book_slot(actor, request).await?))
    }

    async fn cancel_booking(
        &self,
        request: Request<v1::CancelBookingRequest>,
    ) -> Result<Response<v1::Booking>, Status> {
        let (shares, actor, request) = self.split(request)?;
        Ok(Response::new(shares.cancel_booking(actor, request).await?))
    }
}
