//! The forms that may follow a right password: for a one-time code, and for the new password of a user without a role.
//!
//! Each carries a secret ticket instead of a cookie, so it gives access to no page, and another site cannot forge it.

use std::net::IpAddr;
use std::sync::Arc;

use auth::Delegation;
use axum::http::StatusCode;
use axum::response::{IntoResponse as _, Redirect, Response};
use axum::routing::get;
use axum::{Form, Router};
use maud::{Markup, html};
use serde::Deserialize;
use types::Principal;
use wire::Failure;

use crate::login;
use crate::login::Visitor;
use crate::ui::{self, Tone};
use crate::{App, layout};

const CODE_PATH: &str = "/login/code";
const PASSWORD_PATH: &str = "/login/password";
const EXPIRED: &str = "The form has expired. Sign in again.";
/// The hint for a new password.
pub const PASSWORD_RULE: &str = "At least 12 characters, without your user name.";

/// A sign-in that lacks only its one-time code.
#[tonic::async_trait]
pub trait CodePrompt: Send + Sync {
    /// Returns the user's name.
    fn user(&self) -> &str;

    /// Returns the key in Base32 that the user must add to an authenticator app, unless the user has enrolled before.
    fn new_key(&self) -> Option<String>;

    /// Returns the user's rights. With a new key, it also enrols the user.
    ///
    /// # Errors
    /// `Denied` if the code is wrong or used, if the account has changed, or after too many failures.
    async fn answer(&self, code: String, address: IpAddr) -> Result<Delegation, Failure>;
}

/// The right to change the SMB password that was just given.
#[tonic::async_trait]
pub trait PasswordPrompt: Send + Sync {
    /// Returns the user's name.
    fn user(&self) -> &str;

    /// Returns the user, for the audit log.
    fn principal(&self) -> Principal;

    /// Replaces the password.
    ///
    /// # Errors
    /// `InvalidRequest` if the new one breaks a rule; `Denied` if the old one has been changed since.
    async fn change(&self, new: String) -> Result<(), Failure>;
}

/// What a ticket permits.
#[derive(Clone)]
pub enum Prompt {
    Code(Arc<dyn CodePrompt>),
    Password(Arc<dyn PasswordPrompt>),
}

pub fn routes() -> Router<App> {
    let home = || get(|| std::future::ready(Redirect::to("/")));
    Router::new().route(CODE_PATH, home().post(with_code)).route(PASSWORD_PATH, home().post(change_password))
}

pub fn ask_for_code(app: &App, prompt: Arc<dyn CodePrompt>) -> Response {
    let ticket = app.sessions.ticket(prompt.user(), Prompt::Code(Arc::clone(&prompt)));
    code_page(&*prompt, &ticket, None)
}

pub fn ask_for_password(app: &App, prompt: Arc<dyn PasswordPrompt>) -> Response {
    let ticket = app.sessions.ticket(prompt.user(), Prompt::Password(Arc::clone(&prompt)));
    password_page(prompt.user(), &ticket, None)
}

fn find(visitor: &Visitor, ticket: &str) -> Option<Prompt> {
    visitor.app.sessions.tickets.find(ticket).filter(|_| visitor.obstacle().is_none())
}

#[derive(Deserialize)]
struct Answer {
    ticket: String,
    code: String,
}

async fn with_code(visitor: Visitor, Form(Answer { ticket, code }): Form<Answer>) -> Response {
    let Some(Prompt::Code(prompt)) = find(&visitor, &ticket) else {
        return visitor.sign_in_page(EXPIRED);
    };
    match prompt.answer(code, visitor.address).await {
        Ok(delegation) => {
            visitor.app.sessions.tickets.take(&ticket);
            visitor.start_session(delegation, "password and code", "/")
        }
        Err(failure) => {
            let resource = format!("code of {}", prompt.user());
            visitor.audit(Principal::Anonymous, &resource, Some(&failure.message.to_string()));
            let problem = format!("Sign-in failed: {}.", failure.message);
            (login::status_of(&failure), code_page(&*prompt, &ticket, Some(&problem))).into_response()
        }
    }
}

#[derive(Deserialize)]
struct Change {
    ticket: String,
    new: String,
    confirmation: String,
}

async fn change_password(visitor: Visitor, Form(Change { ticket, new, confirmation }): Form<Change>) -> Response {
    let Some(Prompt::Password(prompt)) = find(&visitor, &ticket) else {
        return visitor.sign_in_page(EXPIRED);
    };
    let again = |status, problem: &str| (status, password_page(prompt.user(), &ticket, Some(problem))).into_response();
    if new != confirmation {
        return again(StatusCode::BAD_REQUEST, "The two new passwords differ. Enter them again.");
    }
    if let Err(failure) = prompt.change(new).await {
        return again(login::status_of(&failure), &format!("The request failed: {}.", failure.message));
    }
    visitor.app.sessions.tickets.take(&ticket);
    let done =
        ui::empty("Your password has been changed", "Use the new one the next time that you connect to a share.");
    layout::standalone("Password changed", &done)
}

fn code_page(prompt: &dyn CodePrompt, ticket: &str, problem: Option<&str>) -> Response {
    let input = html! { input name="code" inputmode="numeric" autocomplete="one-time-code" required autofocus; };
    let fields = html! {
        @if let Some(key) = prompt.new_key() {
            p { "This cluster requires a one-time code. Add this time-based key to an authenticator app:" }
            (ui::command(&in_groups(&key)))
            p { a href=(format!("otpauth://totp/Holdfast:{}?secret={key}&issuer=Holdfast", prompt.user())) {
                "Open it in an app on this device"
            } }
        }
        (ui::field("Code", "The six digits that the app shows. If you have lost the app, ask an admin for a reset.", input))
        p { button.primary { "Sign in" } }
    };
    form_page("One-time code", CODE_PATH, ticket, problem, &fields)
}

/// Separates groups of four characters, for typing. Authenticator apps ignore the spaces.
fn in_groups(key: &str) -> String {
    key.as_bytes().chunks(4).map(String::from_utf8_lossy).collect::<Vec<_>>().join(" ")
}

fn password_page(user: &str, ticket: &str, problem: Option<&str>) -> Response {
    let input = |name: &str| html! { input type="password" name=(name) autocomplete="new-password" required; };
    let fields = html! {
        p { "You are " strong { (user) } ". This password opens your shares, and gives no role in the console." }
        (ui::field("New password", PASSWORD_RULE, input("new")))
        (ui::field("New password again", "", input("confirmation")))
        p { button.primary { "Change password" } }
    };
    form_page("Change your password", PASSWORD_PATH, ticket, problem, &fields)
}

fn form_page(title: &str, action: &str, ticket: &str, problem: Option<&str>, fields: &Markup) -> Response {
    let body = html! {
        h2 { (title) }
        @if let Some(problem) = problem { (ui::alert(Tone::Warn, ui::message(problem))) }
        form method="post" action=(action) { input type="hidden" name="ticket" value=(ticket); (fields) }
        p.muted { a href="/" { "Back to the sign-in" } }
    };
    layout::standalone(title, &body)
}
