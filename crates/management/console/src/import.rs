//! The form beside [`crate::setup`] that continues a server from its data disks, after the loss of its system disk
//! (docs/runbooks.md#a-lost-system-disk). The recovery kit in it is parsed in memory, and never stored, logged or shown.

use std::path::{Path, PathBuf};

use auth::{Caller, Delegation};
use axum::extract::Multipart;
use axum::response::Response;
use maud::{Markup, html};
use repo::RecoveryKit;
use types::Principal;
use wire::{Failure, v1};

use crate::form::Fields;
use crate::links::Grant;
use crate::login::Visitor;
use crate::{App, PageError, Result, layout, setup, ui};

pub const PATH: &str = "/setup/import";
const CONTROLS: [&str; 6] = ["token", "kit", "accept_loss", "user", "password", "password_again"];

/// Imports the disks of a former installation.
#[tonic::async_trait]
pub trait DiskImporter: Send + Sync {
    /// Returns the directories on this machine that have a volume, if the node belongs to no cluster.
    async fn find(&self) -> Vec<PathBuf>;

    /// Makes this node the one whose disks those are.
    ///
    /// # Errors
    /// The disks are unsuitable, or the kit is not theirs. Nothing has changed then.
    async fn import(&self, request: ImportRequest) -> Result<ImportOutcome, Failure>;
}

/// The disks to import, and how.
pub struct ImportRequest {
    /// The directories of the volumes.
    pub dirs: Vec<PathBuf>,
    /// Unseals the keystore. Without it, all secrets are lost.
    pub kit: Option<RecoveryKit>,
    /// Whether to go on although more than the last seconds would be lost.
    pub accepts_loss: bool,
}

/// The result of an import, in sentences.
pub enum ImportOutcome {
    /// What has come back, and what must be set up again.
    Imported(Vec<String>),
    /// What would be lost. Nothing has changed.
    NeedsConsent(Vec<String>),
}

pub async fn submit(visitor: Visitor, upload: Multipart) -> Response {
    let dirs = visitor.app.environment.importer.find().await;
    let boxes: Vec<String> = dirs.iter().map(checkbox).collect();
    let names: Vec<&str> = CONTROLS.into_iter().chain(boxes.iter().map(String::as_str)).collect();
    let Ok(fields) = Fields::read_upload(upload, &names).await else {
        return visitor.sign_in_page("The file is too large for a recovery kit.");
    };
    setup::uninterrupted(visitor, |visitor| async move { Box::pin(respond(&visitor, dirs, fields)).await }).await
}

async fn respond(visitor: &Visitor, mut dirs: Vec<PathBuf>, fields: Fields) -> Response {
    let app = &visitor.app;
    let _turn = app.setup_turn.lock().await;
    let Some(Grant::SetUp { uid }) = app.links.redeem(fields.text("token")) else { return visitor.refuse_link() };
    visitor.audit(Principal::User(uid), "setup link", None);
    dirs.retain(|dir| fields.is_checked(&checkbox(dir)));
    match Box::pin(import(app, uid, dirs, &fields)).await {
        Ok(report) => {
            let body = html! {
                h2 { "The server is back" }
                @for sentence in &report { p { (ui::message(sentence)) } }
                p { a.button.primary href="/" { "Sign in" } }
            };
            layout::standalone("The server is back", &body)
        }
        Err(error) => {
            let token = fields.text("token").to_owned();
            setup::render(app, &setup::initial(&token), Some(&fields.rejected(error))).await
        }
    }
}

async fn import(app: &App, uid: u32, dirs: Vec<PathBuf>, fields: &Fields) -> Result<Vec<String>> {
    if dirs.is_empty() {
        return Err(PageError::invalid("Choose the disks of the lost server."));
    }
    let kit = fields.optional("kit").map(|kit| kit.parse().map_err(|error| PageError::invalid(error).at("kit")));
    let (kit, name, password) = (kit.transpose()?, fields.text("user"), fields.new_secret("password")?);
    // The link ends with the import, and no password survives one without the kit.
    let sets_password = kit.is_none() || !password.is_empty();
    if sets_password {
        app.environment
            .passwords
            .check_new(name, password)
            .map_err(|failure| PageError::from(failure).at("password"))?;
    }
    let client = app.client(Delegation::by_secret(Caller::Local { uid }, |_| Ok(()))).await?;
    let request = ImportRequest { dirs, kit, accepts_loss: fields.is_checked("accept_loss") };
    let imported = app.environment.importer.import(request);
    let mut report = match setup::bootstrapping(app, sets_password, async { Ok(imported.await?) }).await? {
        ImportOutcome::Imported(report) => report,
        ImportOutcome::NeedsConsent(losses) => return Err(PageError::invalid(losses.join(" ")).at("accept_loss")),
    };
    if sets_password {
        let request = v1::SetPasswordRequest { name: name.to_owned(), password: Some(password.to_owned()) };
        report.push(match setup::store_password(app, &client, request).await {
            Ok(()) => format!("The console password of {name} has been set."),
            Err(error) => {
                format!("The password of {name} was not set ({error}). The next page says how else to sign in.")
            }
        });
    }
    Ok(report)
}

fn checkbox(dir: impl AsRef<Path>) -> String {
    format!("disk.{}", dir.as_ref().display())
}

/// Returns the form, if the machine has such disks. `rejected` is what was submitted, if anything.
pub async fn form(app: &App, token: &str, rejected: Option<&Fields>) -> Option<Markup> {
    let dirs = Some(app.environment.importer.find().await).filter(|dirs| !dirs.is_empty())?;
    let initial = Fields::of(&[("token", token), ("user", "admin")]);
    let initial = dirs.iter().fold(initial, |fields, dir| fields.checked(&checkbox(dir), true));
    let fields = rejected.unwrap_or(&initial);
    let kit_hint = "It brings back the passwords and the key of the bucket. It is never stored or logged.";
    Some(html! {
        form method="post" enctype="multipart/form-data" action=(PATH) {
            (fields.hidden("token"))
            (fields.error(None))
            p {
                "These disks belong to an earlier installation. Its files, snapshots, accounts, shares and backups can go on \
                 from them, except for the last seconds."
            }
            @for dir in &dirs { (fields.checkbox(&checkbox(dir), &dir.display().to_string())) }
            (fields.file("kit", "Recovery kit", kit_hint, false))
            details open[fields.is_rejected()] {
                summary { "Without the kit, or without the admin's password" }
                (fields.input("user", "Name of the admin", ""))
                (fields.secret_twice("password", "New password", "At least 12 characters."))
            }
            @if fields.is_rejected() { (fields.checkbox("accept_loss", "Go on even if that loses more than the last seconds")) }
            p { button.primary { "Import the disks" } }
        }
    })
}
