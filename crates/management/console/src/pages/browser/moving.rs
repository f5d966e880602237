//! Renames a live file or directory, or moves it to another directory. A move first shows whose access changes.

use axum::Form;
use axum::http::StatusCode;
use bytes::Bytes;
use client::Client;
use maud::{Markup, html};
use types::{Change, FileKind, Name, RenameMode};
use web::format;
use wire::v1;

use super::listing;
use super::location::{Location, Source, escape, unescape};
use crate::form::{Fields, Frame};
use crate::pages::exports::picker;
use crate::{Page, PageError, PageResult, Result, ui};

pub const PATH: &str = "/files/move";
const METHOD: &str = "Permissions/PreviewMove";
/// The field that has the digest of the preview which the admin has seen.
const SEEN: &str = "seen";

/// A move that is possible.
struct Move {
    rename: Change,
    target: Location,
    /// `None` if the file stays in its directory, or is a symbolic link, which has no permissions.
    preview: Option<v1::PreviewMoveResponse>,
    /// The paths of the active links that lead to the target, and not to the source.
    links: Vec<Bytes>,
}

impl Move {
    async fn plan(client: &Client, source: &Location, fields: &Fields) -> Result<Self> {
        if !fields.exact("path").starts_with('/') {
            return Err(PageError::invalid("Enter the folder's whole path, such as `/finance`.").at("path"));
        }
        let folder =
            Location::parse(Source::Live, &unescape(fields.exact("path"))).map_err(|error| error.at("path"))?;
        let name = Name::new(unescape(fields.exact("name"))).map_err(|error| PageError::invalid(error).at("name"))?;
        let target = folder.join(&name);
        target.file_path()?.split_destination().map_err(|error| PageError::invalid(error).at("name"))?;
        let kind = listing::existing(client, source, None).await?.kind;
        let from = listing::existing_directory(client, &source.parent()).await?.lin;
        let to = listing::existing_directory(client, &folder).await.map_err(|error| error.at("path"))?.lin;
        if folder.path.names().starts_with(&source.path.names()) {
            return Err(PageError::invalid("A folder cannot be moved into itself.").at("path"));
        }
        if listing::find(client, &target.path, None).await?.is_some() {
            let message =
                format!("{} exists, and is not replaced. Choose another name.", web::name::display(&target.path()));
            return Err(PageError::new(StatusCode::CONFLICT, message).at("name"));
        }
        let mut preview = None;
        if from != to && kind != FileKind::Symlink {
            let request = v1::PreviewMoveRequest { path: source.path().into(), directory: folder.path().into() };
            preview = Some(client.preview_move(request).await?);
        }
        let active = client.shares().await?.into_iter().filter(|link| link.state() == v1::ShareState::Active);
        let leads_to = |link: &[u8], location: &Location| types::path_is_within(&location.path(), link);
        let links = active.map(|link| link.path).filter(|link| leads_to(link, &target) && !leads_to(link, source));
        let links = links.collect();
        let rename = Change::rename((from, source.name()?), (to, name), RenameMode::NoReplace);
        Ok(Self { rename, target, preview, links })
    }

    /// Changes with the target and with the preview, so that only what the admin has seen is confirmed.
    fn digest(&self) -> String {
        blake3::hash(format!("{:?} {:?} {:?}", self.rename, self.preview, self.links).as_bytes()).to_string()
    }
}

pub async fn show(page: Page) -> PageResult {
    let source = Location::live(&page)?;
    let (folder, name) = (escape(&source.parent().path()), escape(source.name()?.as_bytes()));
    Ok(render(&page, &source, &Fields::of(&[("path", &folder), ("name", &name)])))
}

pub async fn submit(page: Page, Form(fields): Form<Fields>) -> PageResult {
    let source = Location::live(&page)?;
    match Box::pin(perform(&page, &source, &fields)).await {
        Err(error) => Ok(render(&page, &source, &fields.rejected(error))),
        response => response,
    }
}

async fn perform(page: &Page, source: &Location, fields: &Fields) -> PageResult {
    let client = page.client().await?;
    let planned = Move::plan(&client, source, fields).await?;
    if let Some(preview) = planned.preview.as_ref().filter(|_| fields.text(SEEN) != planned.digest()) {
        return Ok(page.render("Move", confirmation(page, source, fields, &planned, preview)));
    }
    listing::commit(&client, "move it", planned.rename).await?;
    let [from, to] = [source, &planned.target].map(|location| web::name::display(&location.path()));
    Ok(page.redirect(&planned.target.parent().url("/files"), format!("{from} is now {to}.")))
}

fn render(page: &Page, source: &Location, fields: &Fields) -> axum::response::Response {
    let action = source.url(PATH);
    let controls = html! {
        div.fields { (fields.required("name", "Name", "")) }
        (picker::control(fields, "Folder", "For another folder, the next page shows whose access changes."))
    };
    let form = fields.card(page, &Frame::new("New name and folder", &action, METHOD, "Continue"), controls);
    fields.respond(page.render("Move or rename", html! { (source.breadcrumbs("/files")) (form) }))
}

fn confirmation(
    page: &Page,
    source: &Location,
    fields: &Fields,
    planned: &Move,
    preview: &v1::PreviewMoveResponse,
) -> Markup {
    let facts = [("From", ui::name(&source.path())), ("To", ui::name(&planned.target.path()))];
    let controls = html! {
        (fields.hidden("path"))
        (fields.hidden("name"))
        input type="hidden" name=(SEEN) value=(planned.digest());
        (ui::facts(&facts))
        p.muted {
            "The lists are for what is moved itself. What is inside may be more restricted."
        }
        div.actions { button.primary { "Move" } a.button href=(source.parent().url("/files")) { "Cancel" } }
    };
    html! {
        @for link in &planned.links {
            (ui::alert(ui::Tone::Warn, html! { "A link publishes " (ui::name(link)) ". Whoever has that link may get this too." }))
        }
        @if preview.gain_count == 0 {
            (ui::alert(ui::Tone::Info, "It keeps its own permissions. If the people of the new folder should use it, open it after the move, and press Permissions."))
        }
        div.columns {
            (ui::card("Who gains access", changes(&preview.gains, preview.gain_count)))
            (ui::card("Who loses access", changes(&preview.losses, preview.loss_count)))
        }
        section.card { (page.form(&source.url(PATH), controls)) }
    }
}

fn changes(named: &[v1::AccessChange], count: u64) -> Markup {
    let table = ui::Table::of(named)
        .column("User", |change| ui::name(change.user.as_bytes()))
        .column("Now", |change| &change.before)
        .column("Afterwards", |change| &change.after);
    let others = count.saturating_sub(named.len() as u64);
    html! {
        (table.or(html! { p { "Nobody." } }))
        @if others > 0 { p.muted { "And " (format::plural(others, "further user", "further users")) "." } }
    }
}
