//! The form to which a setup link leads: it creates a cluster and its first admin, or joins one
//! (docs/protocols/management.md#console-links).
//!
//! The link opens no session. Its holder may submit this one form as the user who asked for the link, and then signs in with
//! the new password like any remote admin.

use std::time::Duration;

use auth::{Caller, Delegation};
use axum::Form;
use axum::http::StatusCode;
use axum::response::{IntoResponse as _, Response};
use client::Client;
use maud::{Markup, html};
use runtime::OnError;
use tokio::sync::oneshot;
use types::Principal;
use wire::v1;

use crate::form::Fields;
use crate::links::Grant;
use crate::login::{SPENT_LINK, Visitor};
use crate::pages::guide;
use crate::{App, Result, SignInStep, guard, layout, ui};

pub const PATH: &str = "/setup";
const TITLE: &str = "Set up this server";
const READY_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Returns the values of the empty form for the holder of a setup link.
pub fn initial(token: &str) -> Fields {
    Fields::of(&[("token", token), ("user", "admin"), ("purpose", "new")])
}

pub async fn submit(visitor: Visitor, Form(fields): Form<Fields>) -> Response {
    uninterrupted(visitor, |visitor| async move { Box::pin(respond(&visitor, fields)).await }).await
}

/// Handles a form of the setup page to its end. A browser abandons its request when the button is pressed again, and that must
/// not leave a cluster without a password.
pub async fn uninterrupted<F>(visitor: Visitor, respond: impl FnOnce(Visitor) -> F) -> Response
where
    F: Future<Output = Response> + Send + 'static,
{
    if !guard::is_confidential(&visitor.app, &visitor.headers) || guard::is_cross_origin(&visitor.headers) {
        return (StatusCode::FORBIDDEN, "Open the setup link over HTTPS, or at a loopback address.").into_response();
    }
    let (reply, response) = oneshot::channel();
    let tasks = visitor.app.environment.tasks.clone();
    let responding = respond(visitor);
    tasks.spawn("setup", OnError::Log, async move {
        let _ = reply.send(responding.await);
    });
    response.await.unwrap_or_else(|_| StatusCode::SERVICE_UNAVAILABLE.into_response())
}

async fn respond(visitor: &Visitor, fields: Fields) -> Response {
    let app = &visitor.app;
    let turn = app.setup_turn.lock().await;
    if let Some(Grant::SetUp { uid }) = app.links.redeem(fields.text("token")) {
        visitor.audit(Principal::User(uid), "setup link", None);
        if let Err(error) = Box::pin(set_up(app, uid, &fields)).await {
            return render(app, &fields.rejected(error), None).await;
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
        Ok(_) => visitor.refuse_link(),
        Err(failure) => {
            visitor.audit_failure(&failure);
            visitor.sign_in_page(SPENT_LINK)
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

/// Returns the setup page. `import` is what was submitted in its other form, if anything.
pub async fn render(app: &App, fields: &Fields, import: Option<&Fields>) -> Response {
    let import_form = crate::import::form(app, fields.text("token"), import).await;
    let password_hint = "At least 12 characters. Whoever has it can read and delete all files.";
    let token_hint = "In the console of another server, open Nodes and press Add a node.";
    let body = html! {
        h2 { (TITLE) }
        @if let Some(form) = import_form { (form) h2 { "Or leave those disks alone" } }
        form.setup method="post" action=(PATH) {
            (fields.hidden("token"))
            (fields.error(None))
            (purpose(fields, "new", "Start a new file server"))
            (purpose(fields, "recover", "Recover a lost one from its backup"))
            (purpose(fields, "join", "Join the cluster of another server"))
            div.unless-joining {
                (fields.input("user", "Name of the first admin", "It is only for this console, and has no files."))
                (fields.secret_twice("password", "Password", password_hint))
            }
            div.if-joining { (fields.input("join_token", "Join token", token_hint)) }
            p { button.primary { "Continue" } }
        }
    };
    import.unwrap_or(fields).respond(layout::standalone(TITLE, &body))
}

fn purpose(fields: &Fields, value: &str, label: &str) -> Markup {
    html! { label.check { input type="radio" name="purpose" value=(value) checked[fields.text("purpose") == value]; (label) } }
}

/// Returns the page for a browser that has no setup link, on a server that has not been set up.
pub fn ask_for_link() -> Markup {
    let advice = html! {
        "Open the link that the installation has printed."
        (ui::open_shell(html! { p { "For a new link, run this on the server:" } (ui::command("sudo holdfast console")) }))
    };
    ui::empty("This server has not been set up", advice)
}
