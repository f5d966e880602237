//! Sends one message over SMTP or HTTP. No error quotes the URL or the password.

use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use lettre::message::Mailbox;
use lettre::message::header::ContentType;
use lettre::transport::smtp;
use lettre::transport::smtp::authentication::Credentials;
use lettre::{SmtpTransport, Transport as _};
use reqwest::header::CONTENT_TYPE;
use reqwest::{dns, redirect};
use runtime::{Clock, blocking, error_chain};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use url::{Host, Url};

use crate::message::Message;

/// Below the timeout of a client's request, so that `notify test` reports the cause.
pub(crate) const SHORT_TIMEOUT: Duration = Duration::from_secs(8);
/// For alerts. A slow server still delivers a message that was abandoned, so each retry would be a duplicate.
pub(crate) const LONG_TIMEOUT: Duration = Duration::from_mins(3);

/// The scheme of a mail relay without TLS.
const PLAIN_SMTP: &str = "smtp+plain";

/// An error is a reason to show to the administrator.
type Result<T, E = String> = std::result::Result<T, E>;

/// Receives the messages in a simulation, which provides it through [`runtime::host::service`].
pub trait Sender: Send + Sync {
    /// Delivers a message to the URL of a mail server or a webhook, in the JSON form that a webhook gets. A heartbeat has none.
    fn send(&self, url: &str, message: Option<Value>) -> Pin<Box<dyn Future<Output = Result<(), String>> + Send>>;
}

/// How messages are sent.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Transport {
    Email { sender: String, recipients: Vec<String> },
    Webhook,
    Heartbeat,
}

/// The part of a notification that is kept in keystores. The path of a URL is often a token.
#[derive(Serialize, Deserialize)]
pub(crate) struct Secret {
    pub url: String,
    pub user: String,
    pub password: String,
}

impl Transport {
    /// Checks the settings, and returns the part of the URL that may be shown.
    pub fn validate(&self, secret: &Secret) -> Result<String> {
        let (schemes, advice) = match self {
            Self::Email { .. } => (
                vec!["smtp", "smtps", PLAIN_SMTP],
                "smtp://HOST or smtps://HOST, or smtp+plain://HOST for a relay without TLS",
            ),
            Self::Webhook | Self::Heartbeat => (vec!["http", "https"], "http://HOST or https://HOST"),
        };
        let url = Url::parse(&secret.url).ok().filter(|url| schemes.contains(&url.scheme()) && url.has_host());
        let url = url.ok_or_else(|| format!("invalid URL: use {advice}"))?;
        if matches!(self, Self::Email { .. }) {
            if !url.username().is_empty() || url.password().is_some() {
                return Err(
                    "the URL must not contain a login: give the user name and the password separately".to_owned()
                );
            }
            if url.scheme() == PLAIN_SMTP && !secret.user.is_empty() {
                let reason = "smtp+plain:// would send the login unencrypted: omit it, or use smtp:// or smtps://";
                return Err(reason.to_owned());
            }
        }
        let port = url.port().map(|port| format!(":{port}")).unwrap_or_default();
        Ok(format!("{}://{}{port}", url.scheme(), url.host_str().unwrap_or_default()))
    }

    pub async fn send(&self, secret: &Secret, message: &Message, clock: &Clock, timeout: Duration) -> Result<()> {
        wire::install_crypto_provider();
        let send = async {
            if let Some(simulated) = runtime::host::service::<dyn Sender>() {
                return simulated.send(&secret.url, (*self != Self::Heartbeat).then(|| message.json())).await;
            }
            match self {
                Self::Email { sender, recipients } => mail(secret, sender, recipients, message, timeout).await,
                Self::Webhook => request(&secret.url, Some(message)).await,
                Self::Heartbeat => request(&secret.url, None).await,
            }
        };
        clock.timeout(timeout, Box::pin(send)).await.map_err(|_| format!("no answer within {timeout:?}"))?
    }
}

/// Parses an e-mail address.
pub fn mailbox(address: &str) -> Result<Mailbox> {
    address.parse().map_err(|error| format!("invalid e-mail address {address:?}: {error}"))
}

async fn mail(secret: &Secret, from: &str, to: &[String], message: &Message, timeout: Duration) -> Result<()> {
    let mut builder =
        lettre::Message::builder().from(mailbox(from)?).subject(message.title()).message_id(Some(message.mail_id()));
    for recipient in to {
        builder = builder.to(mailbox(recipient)?);
    }
    let mail = builder.header(ContentType::TEXT_PLAIN).body(message.text()).map_err(|error| error.to_string())?;
    let mut url = Url::parse(&secret.url).map_err(|error| error.to_string())?;
    // The mailer resolves the name again, but sends nothing that a user has chosen before it has verified a certificate.
    // Without TLS it has no certificate to verify, so it gets the permitted address instead of the name.
    if let Some(name) = url.domain() {
        let permitted = runtime::net::resolve(name).await.map_err(|error| error.to_string())?;
        if let Some(address) = permitted.first().filter(|_| url.scheme() == PLAIN_SMTP) {
            url.set_ip_host(address.ip()).map_err(|()| "the URL has no host".to_owned())?;
        }
    }
    let login = (!secret.user.is_empty()).then(|| Credentials::new(secret.user.clone(), secret.password.clone()));
    blocking(move || mailer(&url, login, timeout)?.send(&mail)).await.map(drop).map_err(|error| error.to_string())
}

/// `smtp://` requires STARTTLS, except to a relay on the same host. Blocks.
fn mailer(url: &Url, login: Option<Credentials>, timeout: Duration) -> Result<SmtpTransport, smtp::Error> {
    let host = match url.host() {
        Some(Host::Ipv6(address)) => address.to_string(),
        _ => url.host_str().unwrap_or_default().to_owned(),
    };
    let is_local = host == "localhost" || host.parse().is_ok_and(|address: std::net::IpAddr| address.is_loopback());
    let mut builder = match url.scheme() {
        "smtps" => SmtpTransport::relay(&host)?,
        scheme if is_local || scheme == PLAIN_SMTP => SmtpTransport::builder_dangerous(&host),
        _ => SmtpTransport::starttls_relay(&host)?,
    };
    if let Some(port) = url.port() {
        builder = builder.port(port);
    }
    if let Some(login) = login {
        builder = builder.credentials(login);
    }
    Ok(builder.timeout(Some(timeout)).build())
}

/// Sends a POST with the message, or else a GET.
async fn request(url: &str, message: Option<&Message>) -> Result<()> {
    let send = async {
        // A redirect would turn the POST into a GET, whose success means nothing.
        let client = reqwest::Client::builder().redirect(redirect::Policy::none()).dns_resolver(Arc::new(Resolver));
        // Building a client reads the system's root certificates.
        let client = blocking(|| client.build()).await?;
        let request = match message {
            Some(message) => client.post(url).header(CONTENT_TYPE, "application/json").body(message.json().to_string()),
            None => client.get(url),
        };
        request.send().await
    };
    match send.await {
        Ok(response) if response.status().is_success() => Ok(()),
        Ok(response) => Err(format!("HTTP status {}", response.status())),
        Err(error) => Err(error_chain(&error.without_url())),
    }
}

/// Resolves names within the restriction of this process.
struct Resolver;

impl dns::Resolve for Resolver {
    fn resolve(&self, name: dns::Name) -> dns::Resolving {
        Box::pin(async move { Ok(Box::new(runtime::net::resolve(name.as_str()).await?.into_iter()) as dns::Addrs) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn relay_without_tls_takes_no_login() {
        let email = Transport::Email { sender: "nas@example.org".to_owned(), recipients: Vec::new() };
        let url = "smtp+plain://relay.example.org:2525";
        let secret = |user: &str| Secret { url: url.to_owned(), user: user.to_owned(), password: String::new() };
        assert_eq!(email.validate(&secret("")).as_deref(), Ok(url));
        assert!(email.validate(&secret("nas")).unwrap_err().contains("unencrypted"));
        assert!(Transport::Webhook.validate(&secret("")).is_err());
    }
}
