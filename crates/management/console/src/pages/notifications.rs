//! Where the cluster sends its alerts.

use axum::extract::{Form, Path};
use axum::response::Response;
use maud::{Markup, html};
use wire::v1::{self, NotificationKind};

use crate::form::{Fields, Frame};
use crate::ui::{self, Tone};
use crate::{Page, PageError, PageResult, Result};

const KINDS: [(&str, &str); 3] = [("email", "E-mail"), ("webhook", "Webhook"), ("heartbeat", "Heartbeat")];
const ADD_NOTIFICATION: Frame<'static> =
    Frame::new("Add a notification", "/notifications", "Notifications/Create", "Test and add");

pub async fn list(page: Page) -> PageResult {
    render(&page, &Fields::default(), &Fields::default()).await
}

pub async fn create(page: Page, Form(fields): Form<Fields>) -> PageResult {
    let request = request(&page, &fields)?;
    let created = page.api().notifications().create(request).await.map(tonic::Response::into_inner);
    match created {
        Ok(created) => {
            let notice = format!("Added notification {}; {} accepted a test message.", created.name, created.server);
            Ok(page.redirect("/notifications", notice))
        }
        Err(status) => render(&page, &Fields::default(), &fields.rejected(status.into())).await,
    }
}

pub async fn edit(page: Page, Path(name): Path<String>) -> PageResult {
    let notifications = page.client().await?.notifications().await?;
    let found = notifications.iter().find(|notification| notification.name == name);
    let found = found.ok_or_else(|| PageError::not_found(format!("There is no notification `{name}`.")))?;
    let kind = found.kind().name();
    let recipients = found.recipients.join(", ");
    let values = [("kind", kind.as_str()), ("recipients", recipients.as_str()), ("sender", found.sender.as_str())];
    Ok(render_editor(&page, &name, &Fields::of(&values)))
}

pub async fn update(page: Page, Path(name): Path<String>, Form(fields): Form<Fields>) -> PageResult {
    let request = v1::CreateNotificationRequest { name: name.clone(), replace: true, ..request(&page, &fields)? };
    let replaced = page.api().notifications().create(request).await.map(drop);
    Ok(match replaced {
        Ok(()) => page.redirect("/notifications", format!("Updated notification {name}.")),
        Err(status) => render_editor(&page, &name, &fields.rejected(status.into())),
    })
}

fn render_editor(page: &Page, name: &str, fields: &Fields) -> Response {
    let action = format!("/notifications/{}", web::name::encode(name.as_bytes()));
    let frame = Frame { title: name, action: &action, button: "Test and save", ..ADD_NOTIFICATION };
    let controls =
        html! { p.muted { "The URL and the login are secret, so enter them again." } (controls(page, fields)) };
    fields.respond(page.render("Edit notification", fields.card(page, &frame, controls)))
}

pub async fn send_test(page: Page, Path(name): Path<String>) -> PageResult {
    let request = v1::TestNotificationRequest { name: name.clone() };
    let sent = page.api().notifications().test(request).await.map(drop);
    match sent {
        Ok(()) => Ok(page.redirect("/notifications", format!("Sent a test message to {name}."))),
        Err(status) => render(&page, &Fields::default().rejected(status.into()), &Fields::default()).await,
    }
}

pub async fn delete(page: Page, Path(name): Path<String>) -> PageResult {
    page.api().notifications().delete(v1::DeleteNotificationRequest { name: name.clone() }).await?;
    Ok(page.redirect("/notifications", format!("Removed notification {name}.")))
}

pub fn request(page: &Page, fields: &Fields) -> Result<v1::CreateNotificationRequest> {
    if !fields.exact("smtp_password").is_empty() {
        page.require_confidential()?;
    }
    let kind = match fields.text("kind") {
        "email" => NotificationKind::Email,
        "webhook" => NotificationKind::Webhook,
        "heartbeat" => NotificationKind::Heartbeat,
        _ => NotificationKind::Unspecified,
    };
    let mut request = v1::CreateNotificationRequest {
        name: fields.text("name").to_owned(),
        kind: kind.into(),
        url: fields.text("url").to_owned(),
        ..Default::default()
    };
    if kind == NotificationKind::Email {
        let recipients = fields.text("recipients").split([',', ' ']).filter(|address| !address.is_empty());
        request.recipients = recipients.map(str::to_owned).collect();
        request.sender = fields.text("sender").to_owned();
        request.smtp_user = fields.text("smtp_user").to_owned();
        request.smtp_password = fields.exact("smtp_password").to_owned();
    }
    Ok(request)
}

/// `test_form` holds the error of a test, and `fields` is the form for a new notification. The list is not live, because a
/// failed test is shown at an address that cannot be reloaded.
async fn render(page: &Page, test_form: &Fields, fields: &Fields) -> PageResult {
    let notifications = page.client().await?.notifications().await?;
    let rows = html! { @for notification in &notifications { (row(page, notification)) } };
    let empty = ui::empty("No notifications", "Nobody is told when a node or a backup fails.");
    let body = html! {
        (test_form.error(page))
        (ui::table_or(&["Name", "Kind", "Server", "Recipients", "Status", ""], rows, empty))
        (fields.card(page, &ADD_NOTIFICATION, html! { (fields.required("name", "Name", "")) (controls(page, fields)) }))
    };
    Ok(test_form.respond(fields.respond(page.render("Notifications", body))))
}

fn controls(page: &Page, fields: &Fields) -> Markup {
    let url_hint = "For e-mail, `smtps://HOST`, `smtp://HOST` for STARTTLS, or `smtp+plain://HOST` without TLS.";
    let kind_hint = "A webhook gets alerts as JSON. A heartbeat is requested every minute.";
    html! {
        div.fields {
            (fields.select("kind", "Kind", kind_hint, &KINDS))
            (fields.required("url", "URL", url_hint))
        }
        p.muted { "Only for e-mail:" }
        (email_controls(page, fields))
    }
}

pub fn email_controls(page: &Page, fields: &Fields) -> Markup {
    html! {
        div.fields {
            (fields.input("recipients", "Recipients", "Separate them with commas."))
            (fields.input("sender", "Sender", "By default, the first recipient."))
            (fields.input("smtp_user", "User", "If the mail server needs a login."))
            (page.if_confidential(fields.secret("smtp_password", "Password", "")))
        }
    }
}

fn row(page: &Page, notification: &v1::Notification) -> Markup {
    let name = &notification.name;
    let question = format!("Remove notification {name}? It will get no more alerts.");
    html! {
        tr {
            td { strong { (name) } }
            td { (notification.kind().name()) }
            td { (notification.server) }
            td { (notification.recipients.join(", ")) }
            td {
                @if let Some(failure) = &notification.failure {
                    (ui::state("failing")) div.muted { (ui::message(failure)) }
                } @else {
                    (ui::badge(Tone::Good, "ok"))
                }
            }
            td { div.actions {
                @if page.may("Notifications/Create") { a.button href={ "/notifications/" (name) } { "Edit" } }
                (page.button_for("Notifications/Test", &format!("/notifications/{name}/test"), "Test", None))
                @let action = format!("/notifications/{name}/delete");
                (page.button_for("Notifications/Delete", &action, "Remove", Some(&question)))
            } }
        }
    }
}
