//! The local accounts that SMB clients log in with.

use axum::extract::{Form, Path};
use maud::{Markup, html};
use wire::v1;

use super::with_tabs;
use crate::form::{self, Fields, Frame};
use crate::{Page, PageError, PageResult, ui};

const PATH: &str = "/users/smb";
const NEW_USER: Frame<'static> =
    Frame { title: "New SMB user", action: PATH, method: "Smb/CreateUser", button: "Create SMB user", confirm: None };

pub async fn list(page: Page) -> PageResult {
    render(&page, &Fields::default()).await
}

pub async fn create(page: Page, Form(fields): Form<Fields>) -> PageResult {
    match Box::pin(submit(&page, &fields)).await {
        Ok(user) => Ok(page.redirect(PATH, format!("Created SMB user {}.", user.name))),
        Err(error) => render(&page, &fields.rejected(error)).await,
    }
}

pub async fn delete(page: Page, Path(name): Path<String>) -> PageResult {
    let notice = format!("Deleted SMB user {name}. Its files are kept.");
    page.client().await?.delete_smb_user(v1::DeleteSmbUserRequest { name }).await?;
    Ok(page.redirect(PATH, notice))
}

async fn submit(page: &Page, fields: &Fields) -> Result<v1::SmbUser, PageError> {
    let request = v1::CreateSmbUserRequest {
        name: fields.text("name").to_owned(),
        password: fields.new_secret("password")?.to_owned(),
        run_as: fields.optional("run_as"),
        admin: false,
    };
    Ok(page.client().await?.create_smb_user(request).await?)
}

async fn render(page: &Page, fields: &Fields) -> PageResult {
    let users = page.client().await?.smb_users(v1::ListSmbUsersRequest {}).await?.users;
    let list = if users.is_empty() {
        ui::empty(
            "No SMB users",
            "SMB clients log in with one of these accounts, or with one of an Active Directory domain.",
        )
    } else {
        ui::table(&["Name", "Runs as", ""], html! { @for user in &users { (row(page, user)) } })
    };
    let controls = html! {
        div.fields {
            (fields.required("name", "Name", ""))
            (form::new_secret("password", "Password", ""))
            (fields.input("run_as", "Run as", "Such as `1000:1000`. If empty, a new user ID and the group 100."))
        }
    };
    Ok(fields.respond(with_tabs(page, PATH, html! { (list) (fields.card(page, &NEW_USER, controls)) })))
}

fn row(page: &Page, user: &v1::SmbUser) -> Markup {
    let action = format!("{PATH}/{}/delete", web::name::encode(user.name.as_bytes()));
    let question = format!("Delete SMB user {}? Its connections are closed. Its files are kept.", user.name);
    html! {
        tr {
            td { (ui::name(user.name.as_bytes())) @if user.admin { " " span.muted { "(admin)" } } }
            td.mono { (user.run_as) }
            td { div.actions {
                @if page.may("Smb/DeleteUser") { (page.button(&action, "Delete", Some(question.as_str()))) }
            } }
        }
    }
}
