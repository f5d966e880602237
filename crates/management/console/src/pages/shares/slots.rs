//! The list of sponsor slots, and their bookings.

use axum::extract::{Form, Path};
use maud::{Markup, html};
use wire::v1;

use super::{count_cells, figures, render};
use crate::form::Fields;
use crate::pages::usage::require_billing;
use crate::ui::{self, Tone};
use crate::{Page, PageError, PageResult, Result};

pub async fn list(page: Page) -> PageResult {
    require_billing(&page)?;
    let v1::ListSlotsResponse { slots, currency, .. } = page.client().await?.slots().await?;
    let rows = html! {
        @for slot in &slots {
            tr {
                td { a href={ "/shares/slots/" (slot.id) } { (ui::name(slot.title.as_bytes())) } }
                td { (availability(&page, slot)) }
                td.num { (slot.price) " " (currency) }
                (count_cells(slot.total.unwrap_or_default()))
            }
        }
    };
    let empty = ui::empty("No sponsor slots", "The owner of a link can offer one on the link's page.");
    let table = ui::table_or(&["Title", "Now", "#Price of a day", "#Views", "#Downloads", "#Sent"], rows, empty);
    Ok(page.render("Sponsor slots", ui::live("slots", table)))
}

pub async fn show(page: Page, Path(id): Path<String>) -> PageResult {
    require_billing(&page)?;
    details(&page, &id, &Fields::of(&[("days", "1")]), None).await
}

pub async fn book(page: Page, Path(id): Path<String>, Form(form): Form<Fields>) -> PageResult {
    require_billing(&page)?;
    match submit(&page, &id, &form).await {
        Ok(booking) => {
            let notice = format!("Booked the slot. Its owner is credited {}.", booking.amount);
            Ok(page.redirect(&format!("/shares/slots/{}", web::name::encode(id.as_bytes())), notice))
        }
        Err(error) => details(&page, &id, &form, Some(error)).await,
    }
}

pub async fn cancel(page: Page, Path((link, booking)): Path<(String, String)>) -> PageResult {
    let booking = page.api().shares().cancel_booking(v1::CancelBookingRequest { link, booking }).await?.into_inner();
    Ok(page
        .redirect("/shares/slots", format!("Cancelled the booking. Its owner keeps a credit of {}.", booking.amount)))
}

async fn submit(page: &Page, id: &str, form: &Fields) -> Result<v1::Booking> {
    // The browser sends a date and time without a zone.
    let start = form.optional("start").map(|text| page.zone.to_timestamp(text.parse()?));
    let start: Option<jiff::Timestamp> =
        start.transpose().map_err(|_| PageError::invalid("The start is not a time."))?;
    let request = v1::BookSlotRequest {
        link: id.to_owned(),
        text: form.exact("text").to_owned(),
        url: form.exact("url").to_owned(),
        start: start.map(|time| types::Timestamp { seconds: time.as_second(), nanoseconds: 0 }.into()),
        days: form.parse("days", "Days", str::parse::<u32>)?.unwrap_or_default(),
    };
    Ok(page.api().shares().book_slot(request).await?.into_inner())
}

async fn details(page: &Page, id: &str, form: &Fields, error: Option<PageError>) -> PageResult {
    let v1::ListSlotsResponse { slots, currency, .. } = page.client().await?.slots().await?;
    let slot =
        slots.iter().find(|slot| slot.id == id).ok_or_else(|| PageError::not_found("This slot is not on offer."))?;
    let facts = ui::facts(&[
        ("Title", ui::name(slot.title.as_bytes())),
        ("Now", availability(page, slot)),
        ("Price of a day", html! { (slot.price) " " (currency) }),
        ("Link expires", ui::ago_or(page.now(), slot.expires, "never")),
    ]);
    let body = html! {
        nav.crumbs { a href="/shares/slots" { "All slots" } }
        div.columns { (ui::card("Slot", facts)) (figures("Region", &slot.regions)) }
        (ui::card("Bookings", bookings(page, slot)))
        @if slot.offered && page.may("Shares/BookSlot") {
            (ui::card("New booking", page.form(&format!("/shares/slots/{id}"), fields(page, form))))
        }
    };
    Ok(render(page, &format!("Sponsor slot {id}"), error, body))
}

fn availability(page: &Page, slot: &v1::Slot) -> Markup {
    match slot.bookings.first().and_then(|booking| booking.start) {
        Some(start) if start.seconds <= page.now() => ui::badge(Tone::Info, "booked"),
        _ if slot.offered => ui::badge(Tone::Good, "available"),
        _ => ui::badge(Tone::Neutral, "withdrawn"),
    }
}

fn bookings(page: &Page, slot: &v1::Slot) -> Markup {
    let time = |time: Option<v1::Timestamp>| ui::time(time.map_or(0, |time| time.seconds));
    let question = "Cancel this booking, and reverse the credit for the days that have not begun?";
    let action = |booking| format!("/shares/slots/{}/cancel/{booking}", slot.id);
    let cancel = |booking| page.button_for("Shares/CancelBooking", &action(booking), "Cancel", Some(question));
    ui::Table::of(&slot.bookings)
        .column("Sponsor", |booking| html! { (ui::name(booking.text.as_bytes())) div.muted.name { (booking.url) } })
        .column("From", |booking| time(booking.start))
        .column("Until", |booking| time(booking.end))
        .number("Credit", |booking| &booking.amount)
        .column("", |booking| html! { div.actions { (cancel(&booking.id)) } })
        .or(ui::empty("No bookings", ""))
}

fn fields(page: &Page, form: &Fields) -> Markup {
    let text = html! { input name="text" value=(form.exact("text")) maxlength="200" required; };
    let url = html! { input type="url" name="url" value=(form.exact("url")) placeholder="https://" required; };
    let start = html! { input type="datetime-local" step="1" name="start" value=(form.exact("start")); };
    let days = html! { input type="number" name="days" value=(form.exact("days")) min="1" required; };
    html! {
        div.fields {
            (ui::field("Text", "One line of plain text.", text))
            (ui::field("Link", "", url))
            (ui::field(format!("From ({})", page.zone_name().unwrap_or("UTC")), "Leave it empty to start now.", start))
            (ui::field("Days", "", days))
        }
        button.primary { "Book" }
    }
}
