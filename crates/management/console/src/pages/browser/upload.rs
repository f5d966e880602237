//! Uploads files into a live directory. Each is stored while it arrives, and gets its name only once it is complete.

use axum::Extension;
use axum::extract::Multipart;
use axum::extract::multipart::Field;
use axum::http::StatusCode;
use client::{FileWriter, Inheritance, Parts, Session};
use maud::html;
use types::{Create, FileKind, Name, NewInode};
use web::{Deadline, format};

use super::listing;
use super::location::Location;
use crate::form::{Fields, Frame};
use crate::{Page, PageError, PageResult, Result, ui};

pub const PATH: &str = "/files/upload";
const METHOD: &str = "Namespace/Execute";
const CONTROL: &str = "files";

pub async fn show(page: Page) -> PageResult {
    render(&page, &Fields::default())
}

/// The upload runs in a task, which removes what it has written of an incomplete file even if the browser has gone.
pub async fn submit(page: Page, Extension(deadline): Extension<Deadline>, form: Multipart) -> PageResult {
    page.require(METHOD, "Only an admin can upload files.")?;
    let location = Location::live(&page)?;
    let session = page.client().await?.open_session("console").await?;
    let mut upload = Upload { session, location: location.clone(), deadline, count: 0 };
    let clock = page.clock().clone();
    let uploading = async move {
        let result = Box::pin(upload.receive(form, &clock)).await;
        // A session that is not closed expires.
        let _ = upload.session.close().await;
        (upload.count, result)
    };
    let (count, result) = page.app.detached("upload", uploading).await?;
    let stored = format!("Uploaded {}.", format::plural(count, "file", "files"));
    match result {
        Ok(()) if count > 0 => Ok(page.redirect(&location.url("/files"), stored)),
        Ok(()) => render(&page, &Fields::default().rejected(PageError::invalid("Choose at least one file."))),
        Err(error) if count == 0 => render(&page, &Fields::default().rejected(error)),
        Err(error) => {
            let message = types::text!("{} Then the upload stopped: {}", stored, error.message);
            render(&page, &Fields::default().rejected(PageError { message, ..error }))
        }
    }
}

struct Upload {
    session: Session,
    location: Location,
    deadline: Deadline,
    /// The files that are complete.
    count: u64,
}

impl Upload {
    /// How long the browser may send nothing.
    const SILENCE_MAX: std::time::Duration = std::time::Duration::from_mins(2);

    /// After an error it reads on, because a browser shows no response before it has sent its whole request.
    async fn receive(&mut self, mut form: Multipart, clock: &runtime::Clock) -> Result<()> {
        let mut result = Ok(());
        while let Some(mut field) =
            clock.timeout(Self::SILENCE_MAX, form.next_field()).await.map_err(broken)?.map_err(broken)?
        {
            let name = field
                .file_name()
                .filter(|name| !name.is_empty() && field.name() == Some(CONTROL))
                // A browser escapes quotation marks (HTML Living Standard, "multipart/form-data encoding algorithm").
                .map(|name| name.replace("%22", "\""));
            if let Some(name) = name.filter(|_| result.is_ok()) {
                result = Box::pin(self.store(name, &mut field, clock)).await;
            }
            while self.next_chunk(&mut field, clock).await?.is_some() {}
        }
        result
    }

    async fn next_chunk(&self, field: &mut Field<'_>, clock: &runtime::Clock) -> Result<Option<bytes::Bytes>> {
        self.deadline.renew();
        clock.timeout(Self::SILENCE_MAX, field.chunk()).await.map_err(broken)?.map_err(broken)
    }

    async fn store(&mut self, name: String, field: &mut Field<'_>, clock: &runtime::Clock) -> Result<()> {
        let mut writer = self.session.write_file(self.describe(name).await?);
        match self.copy(field, &mut writer, clock).await {
            Ok(()) => _ = writer.finish().await?,
            Err(error) => {
                writer.abandon().await;
                return Err(error);
            }
        }
        self.count += 1;
        Ok(())
    }

    async fn copy(&self, field: &mut Field<'_>, writer: &mut FileWriter, clock: &runtime::Clock) -> Result<()> {
        let mut offset = 0;
        while let Some(chunk) = self.next_chunk(field, clock).await? {
            writer.write(offset, &chunk).await?;
            offset += chunk.len() as u64;
        }
        Ok(())
    }

    /// The file belongs to the folder's owner, who could not read a private file of root's. Without a default ACL, it is as open
    /// as the folder.
    async fn describe(&self, name: String) -> Result<Create> {
        let name = Name::new(name).map_err(PageError::invalid)?;
        let client = self.session.client();
        let target = self.location.join(&name);
        target.file_path()?.split_destination().map_err(PageError::invalid)?;
        if listing::find(client, &target.path, None).await?.is_some() {
            let message = format!(
                "{} exists, and is not replaced. Rename or delete it first.",
                web::name::display(&target.path())
            );
            return Err(PageError::new(StatusCode::CONFLICT, message));
        }
        let lin = listing::existing_directory(client, &self.location).await?.lin;
        let folder = client.describe(lin, Parts { xattrs: true, content: false }, None).await?;
        let inheritance = Inheritance::of(&folder);
        let mode = if inheritance.has_default_acl() { 0o666 } else { folder.attributes.mode & 0o666 };
        let mut inode =
            NewInode { uid: folder.attributes.uid, gid: folder.attributes.gid, ..NewInode::new(FileKind::File, mode) };
        inheritance.apply_within_mode(&mut inode);
        Ok(Create::new(lin, name, inode))
    }
}

fn broken<E>(_: E) -> PageError {
    PageError::invalid("The upload broke off. The file that was being sent has not been stored.")
}

fn render(page: &Page, fields: &Fields) -> PageResult {
    let location = Location::live(page)?;
    let action = location.url(PATH);
    let hint = "They get the folder's owner and permissions. Keep this page open until the folder appears.";
    let control = ui::field("Files", hint, html! { input type="file" name=(CONTROL) multiple required; });
    let form = fields.upload_card(page, &Frame::new("Upload", &action, METHOD, "Upload files"), control);
    Ok(fields.respond(page.render("Upload files", html! { (location.breadcrumbs("/files")) (form) })))
}
