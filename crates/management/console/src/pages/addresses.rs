//! Floating addresses, and the nodes that have them.

use axum::extract::{Form, Path};
use maud::{Markup, html};
use web::format;
use wire::v1;

use crate::form::{Fields, Frame};
use crate::ui::{self, Tone};
use crate::{Page, PageResult};

const ADD_ADDRESS: Frame<'static> = Frame::new("Add an address", "/addresses", "Addresses/Create", "Add address");

pub async fn list(page: Page) -> PageResult {
    render(&page, &Fields::default()).await
}

pub async fn create(page: Page, Form(fields): Form<Fields>) -> PageResult {
    let request = v1::CreateAddressRequest {
        address: fields.text("address").to_owned(),
        interface: fields.text("interface").to_owned(),
        validate_only: false,
    };
    let created = page.api().addresses().create(request).await.map(tonic::Response::into_inner);
    match created {
        Ok(created) => Ok(page.redirect("/addresses", format!("Added address {}.", created.address))),
        Err(status) => render(&page, &fields.rejected(status.into())).await,
    }
}

pub async fn delete(page: Page, Path(ip): Path<String>) -> PageResult {
    page.api().addresses().delete(v1::DeleteAddressRequest { address: ip.clone() }).await?;
    Ok(page.redirect("/addresses", format!("Removed address {ip}.")))
}

async fn render(page: &Page, fields: &Fields) -> PageResult {
    let addresses = page.client().await?.floating_addresses().await?;
    let rows = html! { @for address in &addresses { (row(page, address)) } };
    let empty =
        ui::empty("No floating addresses", "NFS and SMB clients that use one keep working when its node fails.");
    let list = ui::table_or(&["Address", "Interface", "Node", "Other nodes", "#Connections", ""], rows, empty);
    let controls = html! {
        div.fields {
            (fields.required("address", "Address", "An unused one in the nodes' subnet, such as `192.0.2.50/24`."))
            (fields.required("interface", "Interface", "The nodes' interface in that subnet, such as `eth0`."))
        }
    };
    let body = html! { (ui::live("addresses", list)) (fields.card(page, &ADD_ADDRESS, controls)) };
    Ok(fields.respond(page.render("Addresses", body)))
}

fn row(page: &Page, address: &v1::Address) -> Markup {
    let ip = address.address.split('/').next().unwrap_or_default();
    let question = format!("Remove {ip}? Clients that use it lose access.");
    html! {
        tr {
            td.mono { (address.address) }
            td { (address.interface) }
            td { @if address.node.is_empty() { (ui::badge(Tone::Bad, "none")) } @else { (address.node) } }
            td {
                @for host in address.hosts.iter().filter(|host| host.node != address.node) {
                    div { (host.node) " " @if host.obstacle.is_empty() { "can take over" } @else { (host.obstacle) } }
                }
            }
            td.num { (format::count(address.connections.into())) }
            td { div.actions {
                (page.button_for("Addresses/Delete", &format!("/addresses/{ip}/delete"), "Remove", Some(&question)))
            } }
        }
    }
}
