//! One link: its figures, and the offer of its sponsor slot.

use axum::extract::{Form, Path};
use maud::{Markup, html};
use wire::v1;

use super::{figures, render, revoke_button, state};
use crate::form::Fields;
use crate::{Page, PageError, PageResult, ui};

pub async fn show(page: Page, Path(link): Path<String>) -> PageResult {
    details(&page, link, None).await
}

pub async fn revoke(page: Page, Path(link): Path<String>) -> PageResult {
    let share = page.api().shares().revoke(v1::ShareRequest { link }).await?.into_inner();
    Ok(page.redirect("/shares", format!("Revoked link {}.", share.id)))
}

pub async fn offer(page: Page, Path(link): Path<String>, Form(form): Form<Fields>) -> PageResult {
    let (price, title) = (form.text("price").to_owned(), form.exact("title").to_owned());
    let request = v1::OfferSlotRequest { link: link.clone(), price, title };
    let offered = page.api().shares().offer_slot(request).await;
    match offered {
        Ok(slot) => Ok(page.redirect(&format!("/shares/links/{}", slot.get_ref().id), "The slot is on offer.")),
        Err(status) => details(&page, link, Some(status.into())).await,
    }
}

pub async fn withdraw(page: Page, Path(link): Path<String>) -> PageResult {
    let slot = page.api().shares().withdraw_slot(v1::ShareRequest { link }).await?.into_inner();
    Ok(page.redirect(&format!("/shares/links/{}", slot.id), "Withdrew the offer. Existing bookings remain."))
}

async fn details(page: &Page, link: String, error: Option<PageError>) -> PageResult {
    let share = page.api().shares().get(v1::ShareRequest { link }).await?.into_inner();
    let facts = ui::facts(&[
        ("Path", ui::name(&share.path)),
        ("State", state(&share)),
        ("Created", html! { (ui::time(share.created.map_or(0, |time| time.seconds))) " by " (share.creator) }),
        ("Expires", ui::ago_or(page.now(), share.expires, "never")),
        ("Credited to", html! { "user " (share.owner) }),
    ]);
    let tables = html! { div.columns { (figures("Content", &share.contents)) (figures("Region", &share.regions)) } };
    let body = html! {
        nav.crumbs { a href="/shares" { "All links" } }
        div.columns {
            (ui::card("Link", html! { (facts) (revoke_button(page, &share)) }))
            @if share.state() == v1::ShareState::Active && page.has_billing() {
                (ui::card("Sponsor slot", offer_form(page, &share)))
            }
        }
        (ui::live("figures", tables))
    };
    Ok(render(page, &format!("Link {}", share.id), error, body))
}

fn offer_form(page: &Page, share: &v1::Share) -> Markup {
    let slot = share.slot.clone().unwrap_or_default();
    let base = format!("/shares/links/{}", share.id);
    let price = html! { input name="price" value=(slot.price) inputmode="decimal" required; };
    let title = html! { input name="title" value=(slot.title) maxlength="200"; };
    let fields = html! {
        p.muted { "A sponsor's text and link appear on the shared pages. Bookings are credited on the owner's invoice." }
        div.fields {
            (ui::field("Price of a day", "", price))
            (ui::field("Title", "Every user sees it in the list of slots.", title))
        }
        div.actions {
            button.primary { @if slot.offered { "Change offer" } @else { "Offer slot" } }
            @if slot.offered {
                button formaction={ (base) "/withdraw" } formnovalidate { "Withdraw" }
                a.button href={ "/shares/slots/" (share.id) } { "Bookings" }
            }
        }
    };
    page.form(&format!("{base}/offer"), fields)
}
