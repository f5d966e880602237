//! Links and sponsor slots.

use wire::v1;

use crate::{Client, Result};

impl Client {
    /// Lists the links that the caller may manage, newest first.
    pub async fn shares(&self) -> Result<Vec<v1::Share>> {
        Ok(all_pages!(self, "list the links", shares.list(ListSharesRequest).shares).shares)
    }

    /// Lists the sponsor slots, the most viewed first.
    pub async fn slots(&self) -> Result<v1::ListSlotsResponse> {
        let mut list = all_pages!(self, "list the slots", shares.list_slots(ListSlotsRequest).slots);
        list.slots.sort_by_key(|slot| std::cmp::Reverse(slot.total.unwrap_or_default().views));
        Ok(list)
    }

    rpcs! {
        /// Publishes a file or directory, and returns the secret link.
        create_share(CreateShareRequest) -> CreateShareResponse = shares.create, "share the path";
        /// Returns a link with its figures by content and region.
        share(ShareRequest) -> Share = shares.get, "show the link";
        /// Revokes a link.
        revoke_share(ShareRequest) -> Share = shares.revoke, "revoke the link";
        /// Returns whether and where links are served.
        link_listener() -> v1::LinkListener = shares.get_listener(GetLinkListenerRequest), "look up the listener for links";
        /// Turns the listener for links on or off.
        set_link_listener(SetLinkListenerRequest) -> LinkListener = shares.set_listener, "switch the listener for links";
        /// Offers the sponsor slot of a link, or changes the offer.
        offer_slot(OfferSlotRequest) -> Slot = shares.offer_slot, "offer the slot";
        /// Withdraws the offer of a sponsor slot.
        withdraw_slot(ShareRequest) -> Slot = shares.withdraw_slot, "withdraw the slot";
        /// Books a sponsor slot.
        book_slot(BookSlotRequest) -> Booking = shares.book_slot, "book the slot";
        /// Cancels a booking.
        cancel_booking(CancelBookingRequest) -> Booking = shares.cancel_booking, "cancel the booking";
    }
}
