//! The setup link, and the form to which it leads: it creates a cluster and its first admin, or joins one
//! (docs/protocols/management.md#setup-links).
//!
//! The link opens no session. Its holder may submit this one form as the user who asked for the link, and then signs in with
//! the new password like any remote admin.

use std::sync::Arc;
use std::time::Duration;

use auth::{Caller, Delegation};
use axum::Form;
use axum::extract::RawQuery;
use axum::http::StatusCode;
use axum::response::{IntoResponse as _, Redirect, Response};
use client::Client;
use maud::{Markup, html};
use runtime::{FileError, OnError, blocking};
use tokio::sync::oneshot;
use types::Principal;
use wire::v1;

use crate::form::{self, Fields};
use crate::login::Visitor;
use crate::pages::guide;
use crate::{App, Environment, Result, SignInStep, guard, layout, ui};

pub const PATH: &str = "/setup";
/// Lets an admin install the package in the evening, and go on the next morning.
pub const LINK_LIFETIME: Duration = Duration::from_hours(24);
const TITLE: &str = "Set up this server";
const SPENT: &str = "This setup link has expired or has been replaced, or this server has been set up already.";
const READY_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// What a node remembers of its setup link. It is stored as one line, with the fields in this order.
#[derive(derive_more::Display)]
#[display("{uid} {expires} {digest}")]
struct StoredLink {
    /// The user of the admin socket who asked for it.
    uid: u32,
    /// In seconds since the Unix epoch.
    expires: i64,
    /// Of the token.
    digest: blake3::Hash,
}

impl StoredLink {
    fn parse(line: &str) -> Option<Self> {
        let mut words = line.split(' ');
        let uid = words.next()?.parse().ok()?;
        Some(Self { uid, expires: words.next()?.parse().ok()?, digest: words.next()?.parse().ok()? })
    }

    /// Digests compare in constant time.
    fn accepts(&self, token: &str, now: i64) -> bool {
        now < self.expires && self.digest == blake3::hash(token.as_bytes())
    }
}

/// Replaces the node's setup link, and returns the new token. Performs blocking I/O.
pub fn create_link(environment: &Environment, uid: u32) -> Result<String, FileError> {
    let token = hex::encode(environment.seed.bytes::<32>());
    let expires = environment.clock.wall().seconds.saturating_add_unsigned(LINK_LIFETIME.as_secs());
    let link = StoredLink { uid, expires, digest: blake3::hash(token.as_bytes()) };
    environment.files.write_atomic(&environment.setup_link_path, link.to_string().as_bytes(), 0o600)?;
    Ok(token)
}

/// Returns the user who asked for the link, if it is valid. A link ends when the node gets a cluster by any means, so one that
/// stays in the log of an installation is worthless.
async fn creator_of_link(app: &App, token: &str) -> Option<u32> {
    let environment = Arc::clone(&app.environment);
    let bytes = blocking(move || environment.files.read(&environment.setup_link_path)).await.ok()?;
    let link = StoredLink::parse(&String::from_utf8_lossy(&bytes))?;
    ((app.environment.is_unjoined)() && link.accepts(token, app.environment.clock.wall().seconds)).then_some(link.uid)
}

pub async fn show(visitor: Visitor, RawQuery(query): RawQuery) -> Response {
    let Some(token) = web::name::query(&query.unwrap_or_default(), "token") else {
        return Redirect::to("/").into_response();
    };
    let token = String::from_utf8_lossy(&token);
    match creator_of_link(&visitor.app, &token).await {
        Some(_) => render(&Fields::of(&[("token", &token), ("user", "admin"), ("purpose", "new")])),
        None => refuse(&visitor),
    }
}

pub async fn submit(visitor: Visitor, Form(fields): Form<Fields>) -> Response {
    if !guard::is_confidential(&visitor.app, &visitor.headers) || guard::is_cross_origin(&visitor.headers) {
        return (StatusCode::FORBIDDEN, "Open the setup link over HTTPS, or at a loopback address.").into_response();
    }
    // A browser abandons its request when the button is pressed again. That must not leave a cluster without a password.
    let (reply, response) = oneshot::channel();
    visitor.app.environment.tasks.clone().spawn("setup", OnError::Log, async move {
        let _ = reply.send(Box::pin(respond(&visitor, fields)).await);
    });
    response.await.unwrap_or_else(|_| StatusCode::SERVICE_UNAVAILABLE.into_response())
}

async fn respond(visitor: &Visitor, fields: Fields) -> Response {
    let app = &visitor.app;
    let turn = app.setup_turn.lock().await;
    if let Some(uid) = creator_of_link(app, fields.text("token")).await {
        visitor.audit(Principal::User(uid), "setup link", None);
        if let Err(error) = Box::pin(set_up(app, uid, &fields)).await {
            return render(&fields.rejected(error));
        }
        if fields.text("purpose") == "join" {
            let notice = "This server has joined the cluster. In a few seconds, its admins can sign in here. Add its disks under Nodes.";
            return (StatusCode::OK, visitor.sign_in_page(notice)).into_response();
        }
    }
    drop(turn);
    // With a spent link this is an ordinary sign-in, which lets the second of two quick submissions succeed.
    let (user, password) = (fields.text("user").to_owned(), fields.exact("password").to_owned());
    match app.environment.passwords.sign_in(user, password, visitor.address).await {
        Ok(SignInStep::Done(delegation)) => {
            visitor.start_session(delegation, "password", guide::start(fields.text("purpose") == "recover"))
        }
        Ok(_) => refuse(visitor),
        Err(failure) => {
            visitor.audit_failure(&failure);
            visitor.sign_in_page(SPENT)
        }
    }
}

async fn set_up(app: &App, uid: u32, fields: &Fields) -> Result<()> {
    let client = app.client(Delegation::by_secret(Caller::Local { uid }, |_| Ok(()))).await?;
    if fields.text("purpose") == "join" {
        // The token is the last word of the command that other consoles show.
        let token = fields.text("join_token").split_whitespace().next_back().unwrap_or_default();
        return Ok(client.join(token.to_owned(), None).await.map(drop)?);
    }
    let (name, password) = (fields.text("user"), fields.new_secret("password")?);
    // The link ends with the next step, so a refusal after it would lock the admin out.
    app.environment.passwords.check_new(name, password)?;
    Box::pin(create_cluster(app, &client, name, password)).await
}

/// The admin gets a role but no UID, which could collide with one in the backup of a cluster that is to be recovered.
async fn create_cluster(app: &App, client: &Client, name: &str, password: &str) -> Result<()> {
    client.initialize(v1::InitializeRequest { bootstrap_expect: 1, admin: name.to_owned(), labels: None }).await?;
    client.set_password(v1::SetPasswordRequest { name: name.to_owned(), password: Some(password.to_owned()) }).await?;
    while !client.status().await?.ready {
        app.environment.clock.sleep(READY_POLL_INTERVAL).await;
    }
    Ok(())
}

fn refuse(visitor: &Visitor) -> Response {
    visitor.audit(Principal::Anonymous, "setup link", Some("the link is not valid"));
    visitor.sign_in_page(SPENT)
}

fn render(fields: &Fields) -> Response {
    let password_hint = "At least 12 characters. Whoever has it can read and delete all files.";
    let token_hint = "In the console of another server, open Nodes and press Add a node.";
    let body = html! {
        h2 { (TITLE) }
        form.setup method="post" action=(PATH) {
            (fields.hidden("token"))
            (fields.error())
            (purpose(fields, "new", "Start a new file server"))
            (purpose(fields, "recover", "Recover a lost one from its backup"))
            (purpose(fields, "join", "Join the cluster of another server"))
            div.unless-joining {
                (fields.input("user", "Name of the first admin", "It is only for this console, and has no files."))
                (form::new_secret("password", "Password", password_hint))
            }
            div.if-joining { (fields.input("join_token", "Join token", token_hint)) }
            p { button.primary { "Continue" } }
        }
    };
    fields.respond(layout::standalone(TITLE, &body))
}

fn purpose(fields: &Fields, value: &str, label: &str) -> Markup {
    html! { label.check { input type="radio" name="purpose" value=(value) checked[fields.text("purpose") == value]; (label) } }
}

/// Returns the page for a browser that has no setup link, on a server that has not been set up.
pub fn ask_for_link() -> Markup {
    let advice =
        "Open the link that the installation has printed. For a new one, run `sudo holdfast console` on the server.";
    ui::empty("This server has not been set up", ui::message(advice))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stored_link_accepts_only_its_token_until_it_expires() {
        let line = StoredLink { uid: 0, expires: 100, digest: blake3::hash(b"secret") }.to_string();
        let link = StoredLink::parse(&line).unwrap();
        assert!(link.accepts("secret", 99));
        assert!(!link.accepts("secret", 100) && !link.accepts("", 99) && !link.accepts(&link.digest.to_string(), 99));
        assert!(StoredLink::parse(&line[..line.len() - 1]).is_none() && StoredLink::parse("").is_none());
    }
}
