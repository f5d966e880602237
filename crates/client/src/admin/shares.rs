//! Share links and sponsor slots.

use wire::{Connection, v1};

use super::access::rpc;
use crate::{Client, ClientError};

impl Client {
    rpc! {
        /// Publishes a file or directory, and returns the secret link.
        create_share(CreateShareRequest) -> CreateShareResponse = shares.create, "share the path"
    }
    rpc! {
        /// Lists the share links that the caller may manage.
        shares(ListSharesRequest) -> ListSharesResponse = shares.list, "list the share links"
    }
    rpc! {
        /// Returns a share link with its figures by content and region.
        share(ShareRequest) -> Share = shares.show, "show the share link"
    }
    rpc! {
        /// Revokes a share link.
        revoke_share(ShareRequest) -> Share = shares.revoke, "revoke the share link"
    }
    rpc! {
        /// Offers the sponsor slot of a link, or changes the offer.
        offer_slot(OfferSlotRequest) -> Slot = shares.offer_slot, "offer the slot"
    }
    rpc! {
        /// Withdraws the offer of a sponsor slot.
        withdraw_slot(ShareRequest) -> Slot = shares.withdraw_slot, "withdraw the slot"
    }
    rpc! {
        /// Lists the sponsor slots.
        slots(ListSlotsRequest) -> ListSlotsResponse = shares.list_slots, "list the slots"
    }
    rpc! {
        /// Books a sponsor slot.
        book_slot(BookSlotRequest) -> Booking = shares.book_slot, "book the slot"
    }
    rpc! {
        /// Cancels a booking.
        cancel_booking(CancelBookingRequest) -> Booking = shares.cancel_booking, "cancel the booking"
    }
}
