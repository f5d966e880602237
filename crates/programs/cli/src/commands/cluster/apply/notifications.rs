//! Plans the notifications of a file. Only the nodes can tell whether a secret has changed, so they validate each.

use std::path::Path;

use client::Client;
use serde_json::json;
use types::ErrorKind;
use wire::v1::{self, NotificationKind};

use super::diff::Diff;
use super::file::{Declarations, NotificationEntry, Source};
use super::{Desired, Steps, with_undeclared};
use crate::Result;
use crate::commands::protection::settings::Fields;
use crate::ui::passphrase;

pub async fn plan(source: &Source, declared: &Declarations, client: &Client) -> Result<Steps> {
    if declared.notification.is_empty() {
        return Ok(Steps::new());
    }
    let existing = client.notifications().await?;
    let mut steps = Steps::new();
    for (name, entry) in &declared.notification {
        let invalid = |reason: String| source.entry_error("notification", name, entry, reason);
        let request = request(name, entry.get_ref()).map_err(invalid)?;
        let validation = v1::CreateNotificationRequest { validate_only: true, ..request.clone() };
        let wanted = match client.create_notification(validation).await {
            Err(error) if error.kind() == ErrorKind::InvalidRequest => return Err(invalid(error.to_string())),
            result => result?,
        };
        let current = existing.iter().find(|current| current.name == *name);
        let mut new = fields(&wanted);
        if current.is_some_and(|current| current.version != wanted.version && fields(current) == new) {
            new.push(("secret", json!("changed")));
        }
        steps.push((Diff::new("notification", name, current.map(fields), new), Desired::Notification(request)));
    }
    Ok(with_undeclared(steps, "notification", existing.into_iter().map(|notification| notification.name)))
}

fn request(name: &str, entry: &NotificationEntry) -> Result<v1::CreateNotificationRequest, String> {
    let NotificationEntry { email, smtp, from, smtp_user, smtp_password_file, webhook_file, heartbeat_file } = entry;
    let read = |file: &Path| match passphrase::from_file(file) {
        Ok(secret) if secret.is_empty() => Err(format!("{} is empty", file.display())),
        Ok(secret) => Ok(secret.to_string()),
        Err(error) => Err(runtime::error_chain(&error)),
    };
    let has_mail_settings = !email.is_empty() || from.is_some() || smtp_user.is_some();
    let (kind, url) = match (smtp, webhook_file, heartbeat_file) {
        (Some(url), None, None) => (NotificationKind::Email, url.clone()),
        (None, Some(file), None) if !has_mail_settings => (NotificationKind::Webhook, read(file)?),
        (None, None, Some(file)) if !has_mail_settings => (NotificationKind::Heartbeat, read(file)?),
        _ => return Err("set either `email` and `smtp`, or `webhook_file`, or `heartbeat_file`".to_owned()),
    };
    if smtp_user.is_some() != smtp_password_file.is_some() {
        return Err("set both `smtp_user` and `smtp_password_file`, or neither".to_owned());
    }
    Ok(v1::CreateNotificationRequest {
        name: name.to_owned(),
        kind: kind.into(),
        url,
        recipients: email.clone(),
        sender: from.clone().unwrap_or_default(),
        smtp_user: smtp_user.clone().unwrap_or_default(),
        smtp_password: smtp_password_file.as_deref().map(read).transpose()?.unwrap_or_default(),
        replace: true,
        validate_only: false,
    })
}

fn fields(of: &v1::Notification) -> Fields {
    vec![
        ("kind", json!(of.kind().name())),
        ("server", json!(of.server)),
        ("email", json!(of.recipients)),
        ("from", json!(of.sender)),
    ]
}
