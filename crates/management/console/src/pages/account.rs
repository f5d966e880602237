//! The signed-in user's own account.

use auth::Caller;
use axum::Form;
use axum::http::{HeaderMap, StatusCode};
use axum::response::{IntoResponse as _, Response};
use maud::{Markup, html};
use serde::Deserialize;
use wire::v1::ChangeConsolePasswordRequest;

use crate::prompts::PASSWORD_RULE;
use crate::{Page, PageError, PageResult, login, ui};

pub const PATH: &str = "/account";

pub async fn show(page: Page) -> Response {
    let body = match page.caller() {
        // Users' generations start at 1; the admin socket has none.
        Caller::User { generation: 1.., .. } => page.if_confidential(password_form(&page)),
        _ => {
            let text = "You signed in through a node's admin socket, which has no password. To sign in with one, create a \
                        user with a role and a password under Users.";
            html! { p { (ui::message(text)) } }
        }
    };
    page.render("Account", ui::card("Password", body))
}

fn password_form(page: &Page) -> Markup {
    let input =
        |name: &str, purpose: &str| html! { input type="password" name=(name) autocomplete=(purpose) required; };
    let first = "If you have none, an admin sets it under Users.";
    let fields = html! {
        div.fields {
            (ui::field("Current password", first, input("current", "current-password")))
            (ui::field("New password", PASSWORD_RULE, input("new", "new-password")))
            (ui::field("New password again", "", input("confirmation", "new-password")))
        }
        button.primary { "Change password" }
    };
    page.form(PATH, fields)
}

#[derive(Deserialize)]
pub struct Change {
    current: String,
    new: String,
    confirmation: String,
}

pub async fn change_password(page: Page, headers: HeaderMap, Form(change): Form<Change>) -> PageResult {
    page.require_confidential()?;
    if change.new != change.confirmation {
        return Err(PageError::invalid("The two new passwords differ. Go back and enter them again."));
    }
    let request = ChangeConsolePasswordRequest { current_password: change.current, new_password: change.new };
    page.api().users().change_console_password(request).await?;
    login::end_session(&page.app, &headers);
    let sign_in = login::sign_in_page(&page.app, &headers, "Your password has been changed.");
    Ok((StatusCode::OK, sign_in).into_response())
}
