//! A path in the live file system, a snapshot or a backup, and its form in URLs and text fields.

use client::FilePath;
use maud::{Markup, html};
use types::{Epoch, Name, RelativePath, SiteId, SnapshotId};

use crate::{Page, PageError, Result, ui};

/// Where files are read from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Source {
    Live,
    Snapshot(SnapshotId),
    Backup(SiteId, Epoch),
}

/// A path in a source.
#[derive(Clone, Debug)]
pub struct Location {
    pub source: Source,
    pub path: RelativePath,
}

impl Location {
    /// Parses the query parameters `path`, and either `snapshot` or `site` and `backup`.
    pub fn of(page: &Page) -> Result<Self> {
        let source = match (number(page, "snapshot")?, number(page, "site")?, number(page, "backup")?) {
            (None, None, None) => Source::Live,
            (Some(snapshot), None, None) => Source::Snapshot(SnapshotId(snapshot)),
            (None, Some(site), Some(backup)) => Source::Backup(SiteId(site), Epoch(backup)),
            _ => return Err(PageError::invalid("Specify either a snapshot, or a site and a backup.")),
        };
        Self::parse(source, &page.query("path").unwrap_or_default())
    }

    /// Like [`Self::of`], for a page that changes files.
    pub fn live(page: &Page) -> Result<Self> {
        let location = Self::of(page)?;
        if location.source != Source::Live {
            return Err(PageError::invalid("The files of a snapshot or a backup cannot be changed."));
        }
        Ok(location)
    }

    /// Returns the name of the last component. Fails for the root.
    pub fn name(&self) -> Result<Name> {
        self.path.names().pop().ok_or_else(|| PageError::invalid("This is not possible for the top folder."))
    }

    pub fn parse(source: Source, path: &[u8]) -> Result<Self> {
        Ok(Self { source, path: RelativePath::parse(path).map_err(PageError::invalid)? })
    }

    /// Returns the absolute path.
    pub fn path(&self) -> Vec<u8> {
        self.path.absolute()
    }

    pub fn file_path(&self) -> Result<FilePath> {
        FilePath::new(self.path()).map_err(PageError::invalid)
    }

    /// Returns the URL of `route` for this location.
    pub fn url(&self, route: &str) -> String {
        let source = match self.source {
            Source::Live => String::new(),
            Source::Snapshot(snapshot) => format!("snapshot={}&", snapshot.0),
            Source::Backup(site, backup) => format!("site={}&backup={}&", site.0, backup.0),
        };
        format!("{route}?{source}path={}", web::name::encode(&self.path()))
    }

    /// Returns the URL of the directory's page that starts at `name`.
    pub fn url_from(&self, name: &[u8]) -> String {
        format!("{}&from={}", self.url("/files"), web::name::encode(name))
    }

    /// Returns the same path in another source.
    pub fn within(&self, source: Source) -> Self {
        Self { source, path: self.path.clone() }
    }

    pub fn join(&self, name: &Name) -> Self {
        Self { source: self.source, path: self.path.join(name) }
    }

    /// Returns the containing directory. The root is its own parent.
    pub fn parent(&self) -> Self {
        Self { source: self.source, path: self.path.split().map(|(parent, _)| parent).unwrap_or_default() }
    }

    fn ancestor(&self, depth: usize) -> Self {
        Self { source: self.source, path: self.path.names().iter().take(depth).collect() }
    }

    /// Renders a link to each directory on the path.
    pub fn breadcrumbs(&self, route: &str) -> Markup {
        html! {
            nav.crumbs aria-label="Path" {
                a href=(self.ancestor(0).url(route)) { "All files" }
                @for (index, name) in self.path.components().enumerate() {
                    " / " a href=(self.ancestor(index + 1).url(route)) { (ui::name(name)) }
                }
            }
        }
    }
}

/// Parses an optional numeric query parameter.
pub fn number(page: &Page, key: &str) -> Result<Option<u64>> {
    let parse = |bytes: Vec<u8>| String::from_utf8_lossy(&bytes).parse::<u64>();
    page.query(key).map(parse).transpose().map_err(|_| PageError::invalid(format!("`{key}` must be a number.")))
}

/// Formats a path for a text field. Backslashes, and bytes that a browser would hide or alter, become `\xNN`.
pub fn escape(path: &[u8]) -> String {
    let hex = |bytes: &[u8]| bytes.iter().map(|byte| format!("\\x{byte:02x}")).collect::<Vec<_>>().concat();
    let mut text = String::new();
    for chunk in path.utf8_chunks() {
        for letter in chunk.valid().chars().map(String::from) {
            let is_plain = letter != "\\" && web::name::display(letter.as_bytes()) == letter;
            text.push_str(&if is_plain { letter } else { hex(letter.as_bytes()) });
        }
        text.push_str(&hex(chunk.invalid()));
    }
    text
}

/// Reverses [`escape`]. A backslash that starts no escape sequence stands for itself.
pub fn unescape(text: &str) -> Vec<u8> {
    let mut parts = text.split("\\x");
    let mut bytes = parts.next().unwrap_or_default().as_bytes().to_vec();
    for part in parts {
        let decoded = part.split_at_checked(2).and_then(|(digits, rest)| Some((hex::decode(digits).ok()?, rest)));
        let (prefix, rest) = decoded.unwrap_or((b"\\x".to_vec(), part));
        bytes.extend(prefix);
        bytes.extend(rest.as_bytes());
    }
    bytes
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_path_survives_a_text_field() {
        let every_byte: Vec<u8> = (0..=255).collect();
        for path in [&every_byte[..], br"\x41\\x", "/é\u{202e}".as_bytes()] {
            assert_eq!(unescape(&escape(path)), path);
        }
        assert_eq!(escape("/é\n".as_bytes()), r"/é\x0a");
        assert_eq!(unescape(r"a\b\xé\x4"), r"a\b\xé\x4".as_bytes());
    }
}
