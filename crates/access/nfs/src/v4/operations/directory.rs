//! `READDIR`. [`crate::cookie`] explains how a listing resumes.

use bytes::Bytes;
use types::Permissions;
use vfs::Node;

use super::attributes::check_readable;
use super::pseudo::{Path, children, export_at};
use super::{Compound, Object};
use crate::cookie;
use crate::procedures::Context;
use crate::v4::attributes::{Description, FILEID, MOUNTED_ON_FILEID, OF_USAGE, RDATTR_ERROR, TYPE};
use crate::v4::status::{Result, Status};
use crate::v4::xdr::Bitmap;

/// The bytes that end the results: the end of the list, and the end-of-file flag.
const TRAILER_BYTES: usize = 8;
/// Estimates of an entry's size, which only decide how many are fetched.
const ENTRY_BYTES: u32 = 32;
const ATTRIBUTE_BYTES: u32 = 8;

/// A page of a directory.
struct Page {
    /// Each with its cookie and name.
    entries: Vec<(u64, Bytes, Description)>,
    /// The attributes that the caller may see.
    mask: Bitmap,
    is_last: bool,
}

impl Compound<'_> {
    pub(super) async fn read_directory(&mut self, cookie: u64, count: u32, wanted: Bitmap) -> Result<()> {
        let object = self.object()?;
        check_readable(wanted)?;
        if matches!(cookie, cookie::DOT | cookie::DOT_DOT) {
            return Err(Status::BAD_COOKIE);
        }
        let count = count.min(self.room());
        let page = match object {
            Object::Pseudo(path) => self.pseudo_page(path, cookie, wanted).await?,
            Object::Inode(context, node) => self.page(&context, node, cookie, count, wanted).await?,
        };
        let limit = (self.output.len() + count as usize).saturating_sub(TRAILER_BYTES);
        let cookie_verifier = 0;
        self.output.u64(cookie_verifier);
        let mut listed = 0;
        for (cookie, name, description) in &page.entries {
            let start = self.output.len();
            let (mask, values) = description.encode(page.mask, self.request.minor_version);
            if self.output.bool(true).u64(*cookie).opaque(name).bitmap(mask).opaque(&values).len() > limit {
                self.output.0.truncate(start);
                break;
            }
            listed += 1;
        }
        if self.output.len() > limit || (listed == 0 && !page.entries.is_empty()) {
            return Err(Status::TOOSMALL);
        }
        self.output.bool(false).bool(page.is_last && listed == page.entries.len());
        Ok(())
    }

    async fn page(&self, context: &Context<'_>, node: Node, cookie: u64, count: u32, wanted: Bitmap) -> Result<Page> {
        let directory = context.access.open_directory(node).await?;
        // Read permission alone reveals only what `readdir(3)` returns.
        let mask = match context.access.permissions(&directory).await?.contains(Permissions::EXECUTE) {
            true => wanted,
            false => wanted.intersection(Bitmap::of(&[TYPE, RDATTR_ERROR, FILEID, MOUNTED_ON_FILEID])),
        };
        let needs_usage = !mask.intersection(Bitmap::of(OF_USAGE)).is_empty();
        let usage = if needs_usage { Some(context.usage(&directory).await?) } else { None };
        let limit = count / (ENTRY_BYTES + ATTRIBUTE_BYTES * mask.numbers().count() as u32);
        let (listed, is_last) = context.entries_after(&directory, cookie, limit).await?;
        let exports = self.exports().await?;
        let mut entries = Vec::with_capacity(listed.len());
        for (entry, cookie) in listed {
            let stat = context.access.vfs().stat_listed(&entry).await?;
            let export_id = export_at(&exports, stat.node).map_or(context.export_id, |inner| inner.id);
            let description = Description { usage, ..Description::new(context, export_id, &stat) };
            entries.push((cookie, entry.name.to_bytes(), description));
        }
        Ok(Page { entries, mask, is_last })
    }

    /// Cookies are positions, which count on from the reserved ones.
    async fn pseudo_page(&self, path: Path, after: u64, mask: Bitmap) -> Result<Page> {
        let names = (cookie::DOT_DOT + 1..).zip(children(&self.exports().await?, &path));
        let mut entries = Vec::new();
        for (cookie, name) in names.filter(|(cookie, _)| *cookie > after) {
            let child = [path.clone(), vec![name.clone()]].concat();
            let description = match self.resolve(child.clone()).await {
                Ok((Object::Inode(context, _), Some(stat))) => Description::new(&context, context.export_id, &stat),
                Ok(_) => self.describe_pseudo(&child),
                // The exported directory has been removed.
                Err(Status::NOENT) => continue,
                Err(status) => return Err(status),
            };
            entries.push((cookie, name, description));
        }
        Ok(Page { entries, mask, is_last: true })
    }
}
