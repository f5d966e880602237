//! The form to which a setup link leads: it creates a cluster and its first admin, or joins one
//! (docs/protocols/management.md#console-links).
//!
//! The link opens no session. Its holder may submit this one form as the user who asked for the link, and then signs in with
//! the new password like any remote admin.

use std::sync::Arc;
use std::time::Duration;

use auth::{Caller, Delegation};
use axum::Form;
use axum::http::StatusCode;
use axum::response::{IntoResponse as _, Response};
use client::Client;
use maud::{Markup, html};
use runtime::{blocking, error_chain};
use types::{ErrorKind, Principal};
use wire::v1;

use crate::form::Fields;
use crate::links::Grant;
use crate::login::{SPENT_LINK, Visitor};
use crate::pages::guide::{self, disks};
use crate::{App, PageError, Result, SignInStep, guard, layout, ui};

pub const PATH: &str = "/setup";
const TITLE: &str = "Set up this server";
/// The checkbox with which a joining server keeps its first volume.
const SYSTEM_DISK: &str = "system_disk";
const DISKS_TIMEOUT: Duration = Duration::from_mins(1);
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
    let app = visitor.app.clone();
    app.detached("setup", respond(visitor)).await.unwrap_or_else(|_| StatusCode::SERVICE_UNAVAILABLE.into_response())
}

async fn respond(visitor: &Visitor, fields: Fields) -> Response {
    let app = &visitor.app;
    let turn = app.setup_turn.lock().await;
    if let Some(grant @ (Grant::SetUp { uid } | Grant::Finish { uid })) = app.links.redeem(fields.text("token")) {
        visitor.audit(Principal::User(uid), "setup link", None);
        match Box::pin(set_up(app, uid, matches!(grant, Grant::Finish { .. }), &fields)).await {
            Err(error) => return render(app, &fields.rejected(error), None).await,
            Ok(Some(notice)) => return (StatusCode::OK, visitor.sign_in_page(&notice)).into_response(),
            Ok(None) => {}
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

/// Returns what to tell the admin of a server that has joined. The admin of a new cluster gets a role but no UID, which could collide
/// with one in the backup of a cluster that is to be recovered.
async fn set_up(app: &App, uid: u32, has_cluster: bool, fields: &Fields) -> Result<Option<String>> {
    let client = local_client(app, uid).await?;
    if fields.text("purpose") == "join" && !has_cluster {
        return join(app, &client, fields).await.map(Some);
    }
    let (name, password) = (fields.text("user"), fields.new_secret("password")?);
    app.environment.passwords.check_new(name, password)?;
    if !has_cluster {
        let request = v1::InitializeRequest { bootstrap_expect: 1, admin: name.to_owned(), labels: None };
        bootstrapping(app, true, async { Ok(client.initialize(request).await?) }).await?;
    }
    let account = v1::AccountName { name: name.to_owned() };
    // A crash may also have come before the admin's role was stored, or the admin may have chosen another name now.
    if has_cluster && client.get_account(account).await.is_err_and(|error| error.kind() == ErrorKind::NotFound) {
        let role = v1::UserRole::Admin.into();
        client.create_account(v1::CreateAccountRequest { name: name.to_owned(), role, ..Default::default() }).await?;
    }
    store_password(app, &client, v1::SetPasswordRequest { name: name.to_owned(), password: Some(password.to_owned()) })
        .await?;
    while !client.status().await?.ready {
        app.environment.clock.sleep(READY_POLL_INTERVAL).await;
    }
    Ok(None)
}

async fn local_client(app: &App, uid: u32) -> Result<Client> {
    app.client(Delegation::by_secret(Caller::Local { uid }, |_| Ok(()))).await
}

/// Runs a step that gives the node a cluster. If that `needs_password`, the link stays valid until [`store_password`], also across
/// a crash.
pub async fn bootstrapping<T>(app: &App, needs_password: bool, step: impl Future<Output = Result<T>>) -> Result<T> {
    set_bootstrapping(app, needs_password).await?;
    let result = Box::pin(step).await;
    if (app.environment.is_unjoined)() {
        set_bootstrapping(app, false).await?;
    }
    result
}

pub async fn store_password(app: &App, client: &Client, request: v1::SetPasswordRequest) -> Result<()> {
    client.set_password(request).await?;
    set_bootstrapping(app, false).await
}

async fn set_bootstrapping(app: &App, is_bootstrapping: bool) -> Result<()> {
    let links = Arc::clone(&app.links);
    let saved = blocking(move || links.set_bootstrapping(is_bootstrapping)).await;
    saved.map_err(|error| PageError::new(StatusCode::INTERNAL_SERVER_ERROR, error_chain(&error)))
}

/// Joins a cluster, and replaces the node's first volume, which is on the system's disk, by the disks that were chosen.
async fn join(app: &App, client: &Client, fields: &Fields) -> Result<String> {
    if disks::chosen(fields).is_empty() && !fields.is_checked(SYSTEM_DISK) && usable_disks(app).await > 0 {
        return Err(
            PageError::invalid("Choose the disks for the files, or allow them on the system's disk.").at(SYSTEM_DISK)
        );
    }
    // The token is the last word of the command that other consoles show.
    let token = fields.text("join_token").split_whitespace().next_back().unwrap_or_default();
    client.join(token.to_owned(), None).await?;
    let adding = async {
        while !disks::chosen(fields).is_empty() && disks::own_volumes(&client.status().await?).is_empty() {
            app.environment.clock.sleep(READY_POLL_INTERVAL).await;
        }
        disks::add_chosen(client, fields, |_| !fields.is_checked(SYSTEM_DISK)).await
    };
    let problem = match app.environment.clock.timeout(DISKS_TIMEOUT, Box::pin(adding)).await {
        Ok(Ok(())) if disks::chosen(fields).is_empty() => " Add its disks under Nodes.".to_owned(),
        Ok(Ok(())) => String::new(),
        Ok(Err(error)) => format!(" Add its disks under Nodes, since that has failed: {error}."),
        Err(_) => " Check its disks under Nodes.".to_owned(),
    };
    Ok(format!("This server has joined the cluster. In a few seconds, its admins can sign in here.{problem}"))
}

/// Lists this machine's unused disks. Whoever sees the setup form holds a link from a user of the admin socket.
async fn unused_disks(app: &App) -> Vec<v1::UnusedDisk> {
    let api = app.api(Delegation::by_secret(Caller::Local { uid: 0 }, |_| Ok(())));
    let listed = api.nodes().list_unused_disks(v1::ListUnusedDisksRequest::default()).await;
    listed.map(|response| response.into_inner().disks).unwrap_or_default()
}

async fn usable_disks(app: &App) -> usize {
    unused_disks(app).await.iter().filter(|disk| disk.problem.is_empty()).count()
}

fn disk_controls(fields: &Fields, unused: &[v1::UnusedDisk]) -> Markup {
    html! {
        h3 { "Disks for the files" }
        @for disk in unused { (disks::choice(fields, disk)) }
        @if unused.is_empty() {
            p.muted {
                "This server has no unused disk, so it will keep files on the system's disk. A disk appears here once it has an empty \
                 file system, and is mounted below " code { "/srv" } "."
            }
        } @else {
            (fields.checkbox(SYSTEM_DISK, "Also keep files on the system's disk"))
        }
    }
}

/// Returns the setup page. `import` is what was submitted in its other form, if anything.
pub async fn render(app: &App, fields: &Fields, import: Option<&Fields>) -> Response {
    let import_form = crate::import::form(app, fields.text("token"), import).await;
    let unused = unused_disks(app).await;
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
            div.if-joining { (fields.input("join_token", "Join token", token_hint)) (disk_controls(fields, &unused)) }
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
