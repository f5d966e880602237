//! Offering, listing and booking sponsor slots. A booking and its credit are written together.

use std::time::Duration;

use cluster::ClusterError;
use types::problem::{Remedy, Span};
use types::{Action, ErrorKind, RecordUpdate, Stored, Timestamp, text};
use url::Url;
use web::format::time;
use web::name::display;
use wire::{ErrorCode, RequestId, v1};

use super::{Actor, Links, Present, Result, failure, figures, invalid};
use crate::figures::Figures;
use crate::link::Link;
use crate::slot::{Booking, SECONDS_PER_DAY, Slot};

/// In characters, for a title and for a sponsor's text.
const TEXT_LENGTH_MAX: usize = 200;
const URL_LENGTH_MAX: usize = 1000;
/// The longest booking, and how far ahead one may start.
const DAYS_MAX: u32 = 366;
/// The bookings of a slot that are not over.
const BOOKINGS_MAX: usize = 64;
/// How far a start may lie in the past, because clocks differ.
const START_SLACK: Duration = Duration::from_secs(60);

impl Links {
    /// Offers a link's slot, or changes its price or title. Existing bookings keep their price.
    pub async fn offer_slot(&self, actor: Actor, request: v1::OfferSlotRequest) -> Result<v1::Slot> {
        let price = billing::parse_amount(&request.price)?;
        let title = Some(request.title.as_str()).filter(|title| !title.is_empty());
        let title = title.map(|title| plain_text("title", title)).transpose()?;
        self.change(actor, request.link, move |present, Stored { name: id, value: link, .. }| {
            require_active(present, id, link)?;
            let old = link.slot.take().unwrap_or_else(|| Slot { title: display(link.name()), ..Slot::default() });
            let slot = Slot { title: title.unwrap_or(old.title), price, offered: true, bookings: old.bookings };
            let response = message(id, link, &slot, &figures(present.view, id)?, present.now);
            link.slot = Some(slot);
            Ok((RecordUpdate::default().audited(Action::OfferSlot, format!("{id}: {price} a day")), response))
        })
        .await
    }

    /// Stops accepting bookings. Idempotent.
    pub async fn withdraw_slot(&self, actor: Actor, request: v1::ShareRequest) -> Result<v1::Slot> {
        self.change(actor, request.link, |Present { view, now, .. }, Stored { name: id, value: link, .. }| {
            let slot = Slot { offered: false, ..link.slot.take().ok_or_else(|| not_offered(id))? };
            let response = message(id, link, &slot, &figures(view, id)?, now);
            link.slot = Some(slot);
            Ok((RecordUpdate::default().audited(Action::WithdrawSlot, id.clone()), response))
        })
        .await
    }

    /// Lists the slots that are on offer or booked, without their tokens or paths.
    pub async fn list_slots(&self, page: wire::Page<String>) -> Result<v1::ListSlotsResponse> {
        self.read(move |Present { view, accounts, now }| {
            let mut slots = Vec::new();
            for Stored { name: id, value: link, .. } in view.records::<Link>()? {
                if let Some(slot) = &link.slot
                    && (slot.offered || slot.upcoming(now).next().is_some())
                    && link.open(view, accounts, now)?.is_ok()
                {
                    slots.push(message(&id, &link, slot, &figures(view, &id)?, now));
                }
            }
            let next_page_token = page.select(&mut slots, |slot| slot.id.clone());
            Ok(v1::ListSlotsResponse { slots, next_page_token, currency: billing::currency(view)?.unwrap_or_default() })
        })
        .await
    }

    /// Books a slot and credits the link's owner. The booking's ID derives from the request's, so a retry books nothing.
    pub async fn book_slot(&self, actor: Actor, request: v1::BookSlotRequest) -> Result<v1::Booking> {
        let v1::BookSlotRequest { link, text, url, start, days } = request;
        let text = plain_text("sponsor's text", &text)?;
        let url = sponsor_url(&url)?;
        let start = start.map(Timestamp::try_from).transpose()?;
        let request = RequestId::current().unwrap_or_else(|| RequestId::new(self.seed.u64(), 1));
        let booking_id: String = blake3::hash(request.as_str().as_bytes()).to_hex().chars().take(10).collect();
        self.change(actor, link, move |present, Stored { name: id, value: link, .. }| {
            let now = present.now;
            let mut bookings = link.slot.iter().flat_map(|slot| &slot.bookings);
            if let Some(booked) = bookings.find(|booking| booking.id == booking_id) {
                return Ok((RecordUpdate::default(), v1::Booking::from(booked)));
            }
            require_active(present, id, link)?;
            let slot = link.slot.as_mut().filter(|slot| slot.offered).ok_or_else(|| not_offered(id))?;
            // Whole seconds, so that the next booking can start at the time that is shown as this one's end.
            let start = Timestamp { nanoseconds: 0, ..start.unwrap_or(now) };
            let price = slot.price;
            let booking = Booking { id: booking_id, text, url, start, days, price, cancelled: false };
            check_period(&booking, link.expires, now)?;
            check_vacancy(slot, &booking, now)?;
            let resource =
                format!("{id}: booking {} of {days} d for {}, {}", booking.id, booking.amount(), booking.url);
            let update = booking.credit(RecordUpdate::default().audited(Action::BookSlot, resource), id, link.owner);
            let response = v1::Booking::from(&booking);
            slot.bookings = slot.upcoming(now).cloned().chain([booking]).collect();
            slot.bookings.sort_by_key(|booking| booking.start);
            Ok((update, response))
        })
        .await
    }

    /// Cancels a booking. Idempotent.
    pub async fn cancel_booking(&self, actor: Actor, request: v1::CancelBookingRequest) -> Result<v1::Booking> {
        let v1::CancelBookingRequest { link, booking: wanted } = request;
        self.change(actor, link, move |Present { now, .. }, Stored { name: id, value: link, .. }| {
            let mut bookings = link.slot.iter_mut().flat_map(|slot| &mut slot.bookings);
            let Some(booking) = bookings.find(|booking| booking.id == wanted) else {
                let message = text!("slot {} has no such booking", Span::value(id)).remedy(Remedy::list_slots());
                return Err(failure(ErrorKind::NotFound, ErrorCode::NoBooking, message));
            };
            let update = RecordUpdate::default().audited(Action::CancelBooking, format!("{id}: booking {wanted}"));
            let update = booking.cancel(update, id, link.owner, now);
            Ok((update, v1::Booking::from(&*booking)))
        })
        .await
    }
}

pub fn message(id: &str, link: &Link, slot: &Slot, figures: &Figures, now: Timestamp) -> v1::Slot {
    v1::Slot {
        id: id.to_owned(),
        title: slot.title.clone(),
        price: slot.price.to_string(),
        offered: slot.offered,
        expires: link.expires.map(Into::into),
        total: Some(figures.total().into()),
        regions: figures.regions.message(),
        bookings: slot.upcoming(now).map(Into::into).collect(),
    }
}

fn require_active(present: Present<'_>, id: &str, link: &Link) -> Result<()> {
    let Err(inactive) = link.open(present.view, present.accounts, present.now)? else { return Ok(()) };
    let message = format!("link {id} is not active: {}", inactive.name());
    Err(failure(ErrorKind::Conflict, ErrorCode::ShareInactive, message))
}

fn not_offered(id: &str) -> ClusterError {
    let message = text!("link {} offers no sponsor slot", Span::value(id)).remedy(Remedy::offer_slot());
    failure(ErrorKind::NotFound, ErrorCode::NoSlot, message)
}

fn check_period(booking: &Booking, expires: Option<Timestamp>, now: Timestamp) -> Result<()> {
    if !(1..=DAYS_MAX).contains(&booking.days) {
        return Err(invalid(format!("a booking must last 1 to {DAYS_MAX} days")));
    }
    let lead_seconds = booking.start.seconds_after(now);
    if booking.start.plus(START_SLACK) < now || lead_seconds > u64::from(DAYS_MAX) * SECONDS_PER_DAY {
        return Err(invalid(format!("a booking must start between now and {DAYS_MAX} days from now")));
    }
    // Only the last day may be cut short, so that a link of seven days can be booked for seven.
    match expires.filter(|expires| booking.end().seconds_after(*expires) >= SECONDS_PER_DAY) {
        Some(expires) => Err(invalid(format!("the link expires at {}: book an earlier period", time(expires.seconds)))),
        None => Ok(()),
    }
}

fn check_vacancy(slot: &Slot, new: &Booking, now: Timestamp) -> Result<()> {
    let message = match slot.upcoming(now).find(|other| other.start < new.end() && new.start < other.end()) {
        Some(other) => {
            let start = time(other.start.seconds);
            let end = time(other.end().seconds);
            format!("the slot is already booked from {start} to {end}: choose another period")
        }
        None if slot.upcoming(now).count() >= BOOKINGS_MAX => format!("the slot already has {BOOKINGS_MAX} bookings"),
        None => return Ok(()),
    };
    Err(failure(ErrorKind::Conflict, ErrorCode::SlotBooked, message))
}

fn plain_text(what: &str, text: &str) -> Result<String> {
    let text = text.trim();
    if (1..=TEXT_LENGTH_MAX).contains(&text.chars().count()) && !text.contains(char::is_control) {
        return Ok(text.to_owned());
    }
    Err(invalid(format!("the {what} must be one line of 1 to {TEXT_LENGTH_MAX} characters")))
}

/// Returns the normal form of a web address. Credentials are rejected, since they can disguise the host.
fn sponsor_url(text: &str) -> Result<String> {
    let is_plain = |url: &Url| url.username().is_empty() && url.password().is_none();
    let url = Url::parse(text).ok().filter(|url| matches!(url.scheme(), "http" | "https") && is_plain(url));
    url.map(String::from).filter(|url| url.len() <= URL_LENGTH_MAX).ok_or_else(|| {
        invalid(format!("the sponsor's link must be an http or https URL of at most {URL_LENGTH_MAX} bytes"))
    })
}
