//! Floating addresses, and the nodes that have them.

use axum::extract::{Form, Path};
use axum::response::Response;
use maud::{Markup, html};
use types::Export;
use web::format;
use wire::v1;

use crate::form::{Fields, Frame};
use crate::ui::{self, Tone};
use crate::{Page, PageError, PageResult, Result};

const ADD_ADDRESS: Frame<'static> = Frame::new("Add an address", "/addresses", "Addresses/Create", "Add address");
const ADDRESS_HINT: &str =
    "An unused one in the nodes' subnet, outside the range of any DHCP server, such as `192.0.2.50`.";

pub async fn list(page: Page) -> PageResult {
    render(&page, &Fields::default().checked("take_shares", true)).await
}

pub async fn create(page: Page, Form(fields): Form<Fields>) -> PageResult {
    let request = v1::CreateAddressRequest { address: fields.text("address").to_owned(), ..Default::default() };
    let adding = async {
        let address = page.api().addresses().create(request).await?.into_inner().address;
        if fields.is_checked("take_shares") {
            move_shares(&page, address.clone()).await?;
        }
        Ok::<_, PageError>(address)
    };
    match Box::pin(adding).await {
        Ok(address) => Ok(page.redirect("/addresses", format!("Added address {address}."))),
        Err(error) => render(&page, &fields.rejected(error.at("address"))).await,
    }
}

pub async fn edit(page: Page, Path(ip): Path<String>) -> PageResult {
    Ok(render_edit(&page, &ip, &Fields::of(&[("address", &ip)])))
}

pub async fn update(page: Page, Path(ip): Path<String>, Form(fields): Form<Fields>) -> PageResult {
    let new_address = fields.text("address").to_owned();
    let request = v1::UpdateAddressRequest { address: ip.clone(), new_address, ..Default::default() };
    let updated = page.api().addresses().update(request).await.map(tonic::Response::into_inner);
    Ok(match updated {
        Ok(updated) => page.redirect("/addresses", format!("The address is now {}.", updated.address)),
        Err(status) => render_edit(&page, &ip, &fields.rejected(PageError::from(status).at("address"))),
    })
}

pub async fn take_shares(page: Page, Path(ip): Path<String>) -> PageResult {
    move_shares(&page, ip.clone()).await?;
    Ok(page.redirect("/addresses", format!("Moved the shares to {ip}.")))
}

/// Moves the shares on a node's own addresses to a floating one.
async fn move_shares(page: &Page, address: String) -> Result<()> {
    let request = v1::UpdateAddressRequest { address, take_shares: true, ..Default::default() };
    page.api().addresses().update(request).await?;
    Ok(())
}

pub async fn delete(page: Page, Path(ip): Path<String>) -> PageResult {
    page.api().addresses().delete(v1::DeleteAddressRequest { address: ip.clone() }).await?;
    Ok(page.redirect("/addresses", format!("Removed address {ip}.")))
}

async fn render(page: &Page, fields: &Fields) -> PageResult {
    let client = page.client().await?;
    let addresses = client.floating_addresses().await?;
    let exports = client.exports().await?;
    let own_share = exports.iter().find(|export| export.smb_address.parse() == Ok(Export::OWN_ADDRESS));
    let rows = html! { @for address in &addresses { (row(page, address, own_share.is_some())) } };
    let hint = "Clients that use one keep their address when servers are added or replaced. From the third server on, they also \
                keep working when one fails.";
    let headings = ["Address", "Node", "Shares", "Other nodes", "#Connections", ""];
    let list = html! {
        (ui::table_or(&headings, rows, ui::empty("No floating addresses", hint)))
        @if let Some(share) = own_share.filter(|share| !share.smb_node.is_empty()) {
            p.muted { "Node " (share.smb_node) " serves SMB shares on its own address, " (share.smb_host) "." }
        }
    };
    let controls = html! {
        div.fields { (fields.required("address", "Address", ADDRESS_HINT)) }
        @if own_share.is_some() {
            (fields.checkbox("take_shares", "Move the SMB shares to it. Their clients must connect to the new address."))
        }
    };
    let form = fields.card(page, &ADD_ADDRESS, controls);
    Ok(fields.respond(page.render("Addresses", html! { (ui::live("addresses", list)) (form) })))
}

fn render_edit(page: &Page, ip: &str, fields: &Fields) -> Response {
    let action = format!("/addresses/{}", web::name::encode(ip.as_bytes()));
    let frame = Frame::new("Change the address", &action, "Addresses/Update", "Change address");
    let controls = html! {
        p.muted { "Its shares move with it. Their clients must connect to the new address." }
        div.fields { (fields.required("address", "Address", ADDRESS_HINT)) }
    };
    fields.respond(page.render(&format!("Address {ip}"), fields.card(page, &frame, controls)))
}

fn row(page: &Page, address: &v1::Address, has_own_shares: bool) -> Markup {
    let ip = address.address.split('/').next().unwrap_or_default();
    let question = format!("Remove {ip}? Its clients lose access, and its shares move to a node's own address.");
    let moving = format!("Move the shares from the node's own address to {ip}? Their clients must connect to it.");
    html! {
        tr {
            td.mono { (address.address) }
            td {
                @if address.node.is_empty() { (ui::badge(Tone::Bad, "none")) } @else { (address.node) " on " (address.interface) }
            }
            td { (address.shares.join(", ")) }
            td {
                @for host in address.hosts.iter().filter(|host| host.node != address.node) {
                    div { (host.node) " " @if host.obstacle.is_empty() { "can take over" } @else { (host.obstacle) } }
                }
            }
            td.num { (format::count(address.connections.into())) }
            td { div.actions {
                @if has_own_shares {
                    (page.button_for("Addresses/Update", &format!("/addresses/{ip}/take-shares"), "Move shares here", Some(&moving)))
                }
                @if page.may("Addresses/Update") { a.button href={ "/addresses/" (ip) } { "Change" } }
                (page.button_for("Addresses/Delete", &format!("/addresses/{ip}/delete"), "Remove", Some(&question)))
            } }
        }
    }
}
