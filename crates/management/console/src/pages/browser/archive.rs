//! Downloads a directory as a ZIP archive, which is written while it is sent.
//!
//! The central directory comes last. After an error, the connection is closed without it and without the end of the chunked body,
//! so neither a browser nor an unpacker takes a part for the whole.

use std::io::Write;
use std::sync::Arc;

use axum::BoxError;
use axum::body::Body;
use axum::http::HeaderValue;
use axum::http::header::{CONTENT_DISPOSITION, CONTENT_TYPE};
use axum::response::IntoResponse as _;
use bytes::Bytes;
use client::{Client, Parts};
use futures::channel::mpsc;
use futures::{SinkExt as _, StreamExt as _, TryStreamExt as _, stream};
use parking_lot::Mutex;
use rawzip::ZipArchiveWriter;
use rawzip::time::UtcDateTime;
use types::{Attributes, FileKind, Lin, Name, SnapshotId};

use super::location::Location;
use super::{download, listing};
use crate::{Page, PageError, PageResult};

pub const PATH: &str = "/files/archive";
const PAGE_ENTRIES: u32 = 256;
/// The central directory stays in memory until the end. This bounds its size in bytes, which allows about a million files.
const DIRECTORY_BYTES_MAX: usize = 128 << 20;
/// The size of an entry of the central directory, without its name (APPNOTE.TXT, section 4.3.12).
const ENTRY_BYTES: usize = 46;

pub async fn download(page: Page) -> PageResult {
    let location = Location::of(&page)?;
    let snapshot = download::snapshot_of(&location)?;
    let client = page.client().await?;
    let top = listing::existing(&client, &location, snapshot).await?;
    if top.kind != FileKind::Directory {
        return Err(PageError::invalid("Only a folder can be downloaded as a ZIP archive."));
    }
    let name = location.path.components().last().unwrap_or(b"files");
    let (sender, chunks) = mpsc::channel(1);
    let archive = Archive { client, snapshot, output: Output { buffer: Buffer::default(), sender } };
    let failure = stream::once(Box::pin(archive.write(top, escape(name))))
        .filter_map(|result| std::future::ready(result.err().map(Err)));
    let body = Body::from_stream(stream::select(chunks.map(Ok::<_, BoxError>), failure));
    let attachment = web::name::attachment(&[name, b".zip"].concat());
    Ok(([(CONTENT_TYPE, HeaderValue::from_static("application/zip")), (CONTENT_DISPOSITION, attachment)], body)
        .into_response())
}

/// Returns a name as one component of a path in the archive.
///
/// Unpackers on Windows take a backslash for a separator and a colon for a drive, so `..\x` could leave their directory. These and
/// invalid UTF-8 are percent-encoded. So is a percent sign that would look like such an escape, which keeps names distinct.
fn escape(name: &[u8]) -> String {
    let is_escaped = |byte: u8| matches!(byte, b'\\' | b':' | b'%' | 0x80..);
    let encode = |bytes: &[u8]| bytes.iter().map(|byte| format!("%{byte:02X}")).collect::<Vec<_>>().concat();
    let mut text = String::new();
    for chunk in name.utf8_chunks() {
        for (index, letter) in chunk.valid().char_indices() {
            let number = chunk.valid().get(index + 1..index + 3).and_then(|digits| u8::from_str_radix(digits, 16).ok());
            match letter {
                '\\' | ':' => text.push_str(&encode(&[letter as u8])),
                '%' if number.is_some_and(is_escaped) => text.push_str("%25"),
                _ => text.push(letter),
            }
        }
        text.push_str(&encode(chunk.invalid()));
    }
    text
}

/// What the ZIP writer has produced, and the response has not taken yet.
#[derive(Clone, Default)]
struct Buffer(Arc<Mutex<Vec<u8>>>);

impl Write for Buffer {
    fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
        self.0.lock().write(bytes)
    }

    fn flush(&mut self) -> std::io::Result<()> {
        Ok(())
    }
}

struct Output {
    buffer: Buffer,
    sender: mpsc::Sender<Bytes>,
}

impl Output {
    async fn send(&mut self) -> Result<(), BoxError> {
        let bytes = std::mem::take(&mut *self.buffer.0.lock());
        Ok(self.sender.send(bytes.into()).await?)
    }
}

struct Archive {
    client: Client,
    snapshot: Option<SnapshotId>,
    output: Output,
}

/// The entries of a directory that remain to be added.
struct Cursor {
    directory: Lin,
    /// Its path in the archive, with a final slash.
    path: String,
    after: Option<Name>,
}

impl Archive {
    /// Symbolic links and special files are left out: an unpacker might follow a link, and write outside its directory.
    async fn write(mut self, top: Attributes, name: String) -> Result<(), BoxError> {
        let mut zip = ZipArchiveWriter::new(self.output.buffer.clone());
        let mut pending = vec![add_directory(&mut zip, &top, name)?];
        let mut directory_bytes = 0;
        while let Some(Cursor { directory, path, after }) = pending.pop() {
            let (entries, has_more) =
                self.client.read_entries(directory, after.as_ref(), PAGE_ENTRIES, self.snapshot).await?;
            let after = entries.last().map(|last| last.name.clone());
            pending.extend(has_more.then(|| Cursor { directory, path: path.clone(), after }));
            for entry in entries {
                let path = format!("{path}{}", escape(entry.name.as_bytes()));
                directory_bytes += ENTRY_BYTES + path.len();
                if directory_bytes > DIRECTORY_BYTES_MAX {
                    return Err("the folder has too many files for one archive".into());
                }
                let attributes = entry.attributes.ok_or("an entry has no attributes")?;
                match attributes.kind {
                    FileKind::Directory => pending.push(add_directory(&mut zip, &attributes, path)?),
                    FileKind::File => Box::pin(self.add_file(&mut zip, entry.lin, &path)).await?,
                    _ => {}
                }
            }
            self.output.send().await?;
        }
        zip.finish()?;
        self.output.send().await
    }

    async fn add_file(&mut self, zip: &mut ZipArchiveWriter<Buffer>, lin: Lin, path: &str) -> Result<(), BoxError> {
        let inode = self.client.describe(lin, Parts { xattrs: false, content: true }, self.snapshot).await?;
        let Attributes { size, mode, mtime, .. } = inode.attributes;
        let builder = zip.new_file(path).last_modified(UtcDateTime::from_unix(mtime.seconds));
        let (entry, checksum) = builder.unix_permissions(0o100_000 | (mode & 0o777)).start()?;
        let mut writer = checksum.wrap(entry);
        let mut chunks = download::bytes(self.client.read_inode(inode, self.snapshot)?, 0..size).boxed();
        while let Some(chunk) = chunks.try_next().await? {
            writer.write_all(&chunk)?;
            self.output.send().await?;
        }
        let (entry, descriptor) = writer.finish()?;
        if descriptor.uncompressed_size() != size {
            return Err("a file's length changed while it was read".into());
        }
        Ok(entry.finish(descriptor).map(drop)?)
    }
}

fn add_directory(zip: &mut ZipArchiveWriter<Buffer>, directory: &Attributes, path: String) -> Result<Cursor, BoxError> {
    let path = path + "/";
    let builder = zip.new_dir(path.as_str()).last_modified(UtcDateTime::from_unix(directory.mtime.seconds));
    builder.unix_permissions(0o040_700 | (directory.mode & 0o777)).create()?;
    Ok(Cursor { directory: directory.lin, path, after: None })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_cannot_leave_the_archive_and_stay_distinct() {
        let names: [&[u8]; 6] = [br"..\x", b"C:x", b"a%5Cb", b"\xff", "100% für%20".as_bytes(), b"%%25"];
        assert_eq!(names.map(escape), ["..%5Cx", "C%3Ax", "a%255Cb", "%FF", "100% für%20", "%%2525"]);
    }
}
