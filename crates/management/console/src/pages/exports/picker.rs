//! The directory picker. `console.js` shows its choices below the control, and copies the one that is clicked.

use client::Client;
use maud::{Markup, html};
use types::{FileKind, Lin, Name, RelativePath};

use crate::form::Fields;
use crate::pages::browser::listing;
use crate::{Page, PageError, PageResult, Result, ui};

pub const PATH: &str = "/directories";
/// The entries that are read, including files.
const ENTRIES_MAX: usize = 50_000;
/// The directories that are offered.
const CHOICES_MAX: usize = 500;
/// The levels of a missing path that are tried before the root is shown instead.
const LEVELS_MAX: usize = 8;

/// Returns the control, and the place for its choices.
pub fn control(fields: &Fields, label: &str, hint: &str) -> Markup {
    let input = html! {
        input name="path" value=(fields.exact("path")) autocomplete="off" spellcheck="false"
            data-picker=(PATH) data-target="directories";
    };
    let field = ui::field(label, hint, input);
    html! { div { (fields.with_error("path", field)) div #directories {} } }
}

/// Lists the subdirectories of the path, or of its nearest ancestor that exists.
pub async fn show(page: Page) -> PageResult {
    let typed = RelativePath::parse(&page.query("path").unwrap_or_default()).map_err(PageError::invalid)?;
    let client = page.client().await?;
    let (path, lin) = Box::pin(nearest_directory(&client, typed)).await?;
    let (names, has_more) = Box::pin(subdirectories(&client, lin)).await?;
    let choices = html! {
        div.actions {
            span.muted { "In " (ui::name(&path.absolute())) ":" }
            @if let Some((parent, _)) = path.split() { (choice(&parent, b"Up")) }
            @for name in &names { (choice(&path.join(name), name.as_bytes())) }
            @if has_more { span.muted { "There may be more: type the path." } }
            @if names.is_empty() && !has_more { span.muted { "no folders" } }
        }
    };
    Ok(web::html(choices))
}

/// Returns the names of the first subdirectories, and whether there may be more.
async fn subdirectories(client: &Client, lin: Lin) -> Result<(Vec<Name>, bool)> {
    let mut names = Vec::new();
    let mut after: Option<Name> = None;
    let mut read = 0;
    loop {
        let (entries, has_more) = client.read_directory(lin, after.as_ref(), None).await?;
        read += entries.len();
        after = entries.last().map(|entry| entry.name.clone());
        names.extend(entries.into_iter().filter(|entry| entry.kind == FileKind::Directory).map(|entry| entry.name));
        if !has_more || read >= ENTRIES_MAX || names.len() > CHOICES_MAX {
            let has_more = has_more || names.len() > CHOICES_MAX;
            names.truncate(CHOICES_MAX);
            return Ok((names, has_more));
        }
    }
}

async fn nearest_directory(client: &Client, mut path: RelativePath) -> Result<(RelativePath, Lin)> {
    for _ in 0..LEVELS_MAX {
        match listing::find(client, &path, None).await? {
            Some(found) if found.kind == FileKind::Directory => return Ok((path, found.lin)),
            _ => path = path.split().map(|(parent, _)| parent).unwrap_or_default(),
        }
    }
    Ok((RelativePath::root(), Lin::ROOT))
}

/// The path of an export is text, so other paths are not offered.
fn choice(path: &RelativePath, label: &[u8]) -> Markup {
    html! {
        @if let Ok(text) = String::from_utf8(path.absolute()) { button.small type="button" value=(text) { (ui::name(label)) } }
    }
}
