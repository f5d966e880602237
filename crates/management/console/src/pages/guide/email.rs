//! The step that has alerts sent by e-mail.

use axum::Form;
use axum::response::Response;
use maud::html;

use super::EMAIL;
use crate::form::Fields;
use crate::pages::notifications;
use crate::{Page, PageResult};

const NAME: &str = "email";
/// The scheme of the server's URL, and its label.
const ENCRYPTIONS: [(&str, &str); 3] =
    [("smtp", "STARTTLS (port 587)"), ("smtps", "TLS (port 465)"), ("smtp+plain", "None (port 25)")];

pub async fn show(page: Page) -> PageResult {
    let exists = page.client().await?.notifications().await?.iter().any(|notification| notification.name == NAME);
    if !exists {
        return Ok(render(&page, &Fields::of(&[("name", NAME), ("kind", "email")])));
    }
    let body = html! { p { "Alerts are sent by " a href="/notifications" { "e-mail" } "." } (EMAIL.continue_button()) };
    Ok(EMAIL.render(&page, &Fields::default(), body))
}

pub async fn submit(page: Page, Form(fields): Form<Fields>) -> PageResult {
    let mut request = notifications::request(&page, &fields)?;
    request.url = format!("{}://{}", fields.text("scheme"), fields.text("server"));
    let created = page.api().notifications().create(request).await.map(drop);
    Ok(match created {
        Ok(()) => page.redirect(EMAIL.next(), "The mail server has accepted a test message."),
        Err(status) => render(&page, &fields.rejected(status.into())),
    })
}

fn render(page: &Page, fields: &Fields) -> Response {
    let controls = html! {
        p { "You are told when a disk or a backup fails. Otherwise that shows only in this console." }
        (fields.hidden("name"))
        (fields.hidden("kind"))
        div.fields {
            (fields.required("server", "Mail server", "Such as `smtp.example.com`. Add `:PORT` for another port."))
            (fields.select("scheme", "Encryption", "", &ENCRYPTIONS))
        }
        (notifications::email_controls(page, fields))
    };
    EMAIL.render(page, fields, EMAIL.form(page, fields, "Send a test message", controls))
}
