//! `holdfast notify`: where the cluster sends its alerts.

use std::path::PathBuf;

use clap::{ArgGroup, Args, Subcommand};
use serde_json::{Value, json};
use wire::v1::{self, NotificationKind};

use crate::commands::examples;
use crate::ui::passphrase;
use crate::{CliError, Invocation, Result};

/// Notification commands.
#[derive(Debug, Subcommand)]
pub enum Command {
    /// Send a test message and, if it is accepted, every alert from now on: once when it fires and once when it clears
    #[command(after_help = examples(&[
        "holdfast notify create ops --email ops@example.org --smtp smtps://mail.example.org --smtp-user nas",
        "holdfast notify create chat --webhook https://chat.example.org/hooks/token",
        "holdfast notify create alive --heartbeat https://monitor.example.org/ping/token",
    ]))]
    Create(Create),
    /// List notifications
    #[command(after_help = examples(&["holdfast notify list"]))]
    List,
    /// Show a notification
    #[command(after_help = examples(&["holdfast notify show ops"]))]
    Show {
        /// Notification name
        name: String,
    },
    /// Send a test message
    #[command(after_help = examples(&["holdfast notify test ops"]))]
    Test {
        /// Notification name
        name: String,
    },
    /// Delete a notification
    #[command(after_help = examples(&["holdfast notify delete ops"]))]
    Delete {
        /// Notification name
        name: String,
    },
}

/// Arguments of `notify create`.
#[derive(Debug, Args)]
#[command(group(ArgGroup::new("destination").required(true).args(["email", "webhook", "heartbeat"])))]
pub struct Create {
    /// Notification name
    name: String,
    /// Send e-mail to this address; may be repeated
    #[arg(long, value_name = "ADDRESS", requires = "smtp")]
    email: Vec<String>,
    /// Mail server: smtps://HOST for TLS, smtp://HOST for STARTTLS, or smtp+plain://HOST for no encryption, each with an optional port
    #[arg(long, value_name = "URL", conflicts_with_all = ["webhook", "heartbeat"])]
    smtp: Option<String>,
    /// Sender of the e-mail [default: the first recipient]
    #[arg(long, value_name = "ADDRESS", conflicts_with_all = ["webhook", "heartbeat"])]
    from: Option<String>,
    /// Log in to the mail server as this user
    #[arg(long, value_name = "NAME", conflicts_with_all = ["webhook", "heartbeat"])]
    smtp_user: Option<String>,
    /// Read the password from the first line of this file [default: $HOLDFAST_SMTP_PASSWORD, or a prompt]
    #[arg(long, value_name = "FILE", requires = "smtp_user")]
    smtp_password_file: Option<PathBuf>,
    /// POST alerts as JSON to this URL
    #[arg(long, value_name = "URL")]
    webhook: Option<String>,
    /// GET this URL every minute while the cluster has a quorum
    #[arg(long, value_name = "URL")]
    heartbeat: Option<String>,
}

pub async fn run(command: Command, invocation: &mut Invocation) -> Result<()> {
    let client = invocation.connect().await?;
    let output = &mut invocation.output;
    match command {
        Command::Create(arguments) => {
            let created = client.create_notification(request(arguments).await?).await?;
            let text = format!("Created notification {}; {} accepted a test message.", created.name, created.server);
            output.summary(text, &value(&created))
        }
        Command::List => {
            let rows: Vec<_> = client.notifications().await?.iter().map(|of| (cells(of), value(of))).collect();
            output.table(&["NOTIFICATION", "KIND", "SERVER", "RECIPIENTS", "STATUS"], rows)
        }
        Command::Show { name } => {
            let found = client.notifications().await?.into_iter().find(|notification| notification.name == name);
            output.record(&value(&found.ok_or(CliError::NotFound { what: "notification", name })?))
        }
        Command::Test { name } => {
            client.test_notification(v1::TestNotificationRequest { name: name.clone() }).await?;
            output.summary(format!("Sent a test message to {name}."), &json!({ "name": name }))
        }
        Command::Delete { name } => {
            client.delete_notification(v1::DeleteNotificationRequest { name: name.clone() }).await?;
            output.summary(format!("Deleted notification {name}."), &json!({ "name": name }))
        }
    }
}

async fn request(arguments: Create) -> Result<v1::CreateNotificationRequest> {
    let Create { name, email, smtp, from, smtp_user, smtp_password_file, webhook, heartbeat } = arguments;
    let (kind, url) = match (webhook, heartbeat) {
        (Some(url), _) => (NotificationKind::Webhook, url),
        (_, Some(url)) => (NotificationKind::Heartbeat, url),
        _ => (NotificationKind::Email, smtp.unwrap_or_default()),
    };
    let smtp_password = match smtp_user {
        Some(_) => passphrase::read_smtp_password(smtp_password_file.as_deref()).await?.to_string(),
        None => String::new(),
    };
    Ok(v1::CreateNotificationRequest {
        name,
        kind: kind.into(),
        url,
        recipients: email,
        sender: from.unwrap_or_default(),
        smtp_user: smtp_user.unwrap_or_default(),
        smtp_password,
        ..Default::default()
    })
}

fn cells(of: &v1::Notification) -> Vec<String> {
    let status = if of.failure.is_some() { "failing" } else { "ok" };
    vec![of.name.clone(), of.kind().name(), of.server.clone(), of.recipients.join(", "), status.to_owned()]
}

fn value(of: &v1::Notification) -> Value {
    json!({
        "name": of.name,
        "kind": of.kind().name(),
        "server": of.server,
        "recipients": of.recipients,
        "from": Some(&of.sender).filter(|sender| !sender.is_empty()),
        "failure": of.failure,
    })
}
