//! `holdfast link slot`: manages sponsor slots and their bookings.

use clap::{Args, Subcommand};
use client::printable;
use serde_json::{Value, json};
use types::Timestamp;
use wire::v1;

use super::{Link, time};
use crate::commands::examples;
use crate::ui::{Output, row, text};
use crate::{Invocation, Result};

/// The regions that a list names for each slot.
const REGIONS_SHOWN: usize = 3;

/// Sponsor slot commands.
#[derive(Debug, Subcommand)]
pub enum Command {
    /// Offer a space on a link's pages to sponsors, or change the offer
    #[command(after_help = examples(&["holdfast link slot offer 5f0c2a9be417 --price 500 --title 'Festival photos'"]))]
    Offer {
        #[command(flatten)]
        link: Link,
        /// Price of one day, in the billing currency
        #[arg(long, value_name = "AMOUNT")]
        price: String,
        /// What every user sees in the list of slots [default: the name of the shared file or directory]
        #[arg(long, value_name = "TEXT")]
        title: Option<String>,
    },
    /// Accept no further bookings; existing ones remain
    #[command(after_help = examples(&["holdfast link slot withdraw 5f0c2a9be417"]))]
    Withdraw(Link),
    /// List slots with their prices, access figures and bookings
    #[command(after_help = examples(&["holdfast link slot list"]))]
    List,
    /// Book a slot for a sponsor, and credit the price to the owner's invoice
    #[command(after_help = examples(&[
        "holdfast link slot book 5f0c2a9be417 --days 7 --text 'Fresh bread daily' --url https://bakery.example",
    ]))]
    Book(Book),
    /// End a booking, and reverse the credit for the days that have not begun
    #[command(after_help = examples(&["holdfast link slot cancel 5f0c2a9be417 93d1c07a2e"]))]
    Cancel {
        #[command(flatten)]
        link: Link,
        /// Booking ID
        booking: String,
    },
}

/// Arguments of `link slot book`.
#[derive(Debug, Args)]
pub struct Book {
    #[command(flatten)]
    link: Link,
    /// The sponsor's message: one line of plain text
    #[arg(long)]
    text: String,
    /// The sponsor's http or https address
    #[arg(long)]
    url: String,
    /// Length of the booking, in periods of 24 hours
    #[arg(long, value_name = "COUNT")]
    days: u32,
    /// Start of the booking [default: now]
    #[arg(long, value_name = "TIME", value_parser = text::parse_local_time)]
    from: Option<Timestamp>,
}

pub async fn run(command: Command, invocation: &mut Invocation) -> Result<()> {
    let client = invocation.connect().await?;
    let output = &mut invocation.output;
    match command {
        Command::Offer { link: Link { link }, price, title } => {
            let request = v1::OfferSlotRequest { link, price, title: title.unwrap_or_default() };
            print_slots(&[client.offer_slot(request).await?], output)
        }
        Command::Withdraw(link) => print_slots(&[client.withdraw_slot(link.into()).await?], output),
        Command::List => print_slots(&client.slots().await?.slots, output),
        Command::Book(Book { link: Link { link }, text, url, days, from }) => {
            let request = v1::BookSlotRequest { link, text, url, start: from.map(Into::into), days };
            print_booking(&client.book_slot(request).await?, output)
        }
        Command::Cancel { link: Link { link }, booking } => {
            print_booking(&client.cancel_booking(v1::CancelBookingRequest { link, booking }).await?, output)
        }
    }
}

fn print_slots(slots: &[v1::Slot], output: &mut Output) -> Result<()> {
    let rows = slots.iter().map(|slot| (cells(slot), value(slot)));
    output.table(&["ID", "TITLE", "PRICE/DAY", "VIEWS", "DOWNLOADS", "VIEWS BY REGION"], rows)?;
    let mut bookings = Vec::new();
    for slot in slots {
        let row = |booking| [vec![slot.id.clone()], booking_cells(booking)].concat();
        bookings.extend(slot.bookings.iter().map(row));
    }
    output.section(&[["ID"].as_slice(), &BOOKING_HEADINGS].concat(), bookings)
}

fn cells(slot: &v1::Slot) -> Vec<String> {
    let mut regions: Vec<_> = slot.regions.iter().collect();
    regions.sort_by_key(|(_, counts)| std::cmp::Reverse(counts.views));
    let regions = regions.iter().take(REGIONS_SHOWN).map(|(name, counts)| format!("{name} {}", counts.views));
    let total = slot.total.unwrap_or_default();
    let price = if slot.offered { slot.price.as_str() } else { "withdrawn" };
    let regions = Vec::from_iter(regions).join(", ");
    row![slot.id, printable(slot.title.as_bytes()), price, total.views, total.downloads, regions]
}

pub fn value(slot: &v1::Slot) -> Value {
    let offer = json!({
        "id": slot.id,
        "title": slot.title,
        "price": slot.price,
        "offered": slot.offered,
        "expires": time(slot.expires),
        "regions": slot.regions,
        "bookings": Value::Array(slot.bookings.iter().map(booking_value).collect()),
    });
    text::merged(json!(slot.total.unwrap_or_default()), offer)
}

const BOOKING_HEADINGS: [&str; 6] = ["BOOKING", "FROM", "UNTIL", "CREDIT", "TEXT", "URL"];

fn print_booking(booking: &v1::Booking, output: &mut Output) -> Result<()> {
    output.table(&BOOKING_HEADINGS, [(booking_cells(booking), booking_value(booking))])
}

fn booking_cells(booking: &v1::Booking) -> Vec<String> {
    let [start, end] = [booking.start, booking.end].map(|field| time(field).unwrap_or_default());
    let end = if booking.cancelled { "cancelled" } else { &end };
    row![booking.id, start, end, booking.amount, printable(booking.text.as_bytes()), booking.url]
}

fn booking_value(booking: &v1::Booking) -> Value {
    json!({
        "booking": booking.id,
        "text": booking.text,
        "url": booking.url,
        "start": time(booking.start),
        "end": time(booking.end),
        "amount": booking.amount,
        "cancelled": booking.cancelled,
    })
}
