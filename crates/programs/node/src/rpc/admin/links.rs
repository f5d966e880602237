//! The `Shares` service, which the `link` crate implements.

use auth::Caller;
use link::{Actor, Links};
use service::admission::{Admission, admit};
use tonic::{Request, Response, Status};
use wire::{Page, RpcResult, v1};

use crate::rpc::{AdminService, principal};

impl AdminService {
    fn link_request<T>(&self, request: Request<T>) -> Result<(Links, Actor, T), Status> {
        let actor = Actor::new(principal(&request)?, request.extensions().get::<Caller>());
        Ok((self.daemon.share_links()?, actor, request.into_inner()))
    }
}

#[tonic::async_trait]
impl v1::shares_server::Shares for AdminService {
    async fn create(&self, request: Request<v1::CreateShareRequest>) -> RpcResult<v1::CreateShareResponse> {
        let Admission { export, subject, .. } = admit(&self.daemon.member()?.files, &request).await?;
        let (links, actor, request) = self.link_request(request)?;
        Ok(Response::new(links.create(actor, export.zip(subject), request).await?))
    }

    async fn list(&self, request: Request<v1::ListSharesRequest>) -> RpcResult<v1::ListSharesResponse> {
        let (links, actor, request) = self.link_request(request)?;
        Ok(Response::new(links.list(actor, Page::new(request.page_size, &request.page_token)?).await?))
    }

    async fn get(&self, request: Request<v1::ShareRequest>) -> RpcResult<v1::Share> {
        let (links, actor, request) = self.link_request(request)?;
        Ok(Response::new(links.get(actor, request).await?))
    }

    async fn revoke(&self, request: Request<v1::ShareRequest>) -> RpcResult<v1::Share> {
        let (links, actor, request) = self.link_request(request)?;
        Ok(Response::new(links.revoke(actor, request).await?))
    }

    async fn get_listener(&self, _: Request<v1::GetLinkListenerRequest>) -> RpcResult<v1::LinkListener> {
        Ok(Response::new(self.daemon.describe_link_listener().await?))
    }

    async fn set_listener(&self, request: Request<v1::SetLinkListenerRequest>) -> RpcResult<v1::LinkListener> {
        Box::pin(self.daemon.switch_links(principal(&request)?, request.get_ref().port)).await?;
        Ok(Response::new(self.daemon.describe_link_listener().await?))
    }

    async fn offer_slot(&self, request: Request<v1::OfferSlotRequest>) -> RpcResult<v1::Slot> {
        let (links, actor, request) = self.link_request(request)?;
        Ok(Response::new(links.offer_slot(actor, request).await?))
    }

    async fn withdraw_slot(&self, request: Request<v1::ShareRequest>) -> RpcResult<v1::Slot> {
        let (links, actor, request) = self.link_request(request)?;
        Ok(Response::new(links.withdraw_slot(actor, request).await?))
    }

    async fn list_slots(&self, request: Request<v1::ListSlotsRequest>) -> RpcResult<v1::ListSlotsResponse> {
        let links = self.daemon.share_links()?;
        let page = Page::new(request.get_ref().page_size, &request.get_ref().page_token)?;
        Ok(Response::new(links.list_slots(page).await?))
    }

    async fn book_slot(&self, request: Request<v1::BookSlotRequest>) -> RpcResult<v1::Booking> {
        let (links, actor, request) = self.link_request(request)?;
        Ok(Response::new(links.book_slot(actor, request).await?))
    }

    async fn cancel_booking(&self, request: Request<v1::CancelBookingRequest>) -> RpcResult<v1::Booking> {
        let (links, actor, request) = self.link_request(request)?;
        Ok(Response::new(links.cancel_booking(actor, request).await?))
    }
}
