//! Directory listings. [`crate::cookie`] explains how they resume.

use nfs3_types::nfs3::{
    Nfs3Option, READDIR3resok, READDIRPLUS3resok, cookieverf3, dirlist3, dirlistplus3, entry3, entryplus3, nfsstat3,
};
use nfs3_types::xdr_codec::{BoundedList, List, Pack};
use types::{Name, Permissions};
use vfs::{DirectoryEntry, Node, Stat};

use super::Context;
use crate::convert::{Result, Status};
use crate::cookie;

/// The bytes of a reply besides its list: status, attributes, cookie verifier and end-of-file flag.
const OVERHEAD_BYTES: u32 = 4 + 88 + 8 + 4;
/// The smallest encoding of an entry, without and with attributes and handle.
const ENTRY_BYTES_MIN: u32 = 28;
const PLUS_ENTRY_BYTES_MIN: u32 = ENTRY_BYTES_MIN + 88 + 40;
/// Entries per read while searching for a cookie's stem.
const SCAN_ENTRIES: u32 = 4096;

/// Consecutive entries with their cookies, and whether they are the last.
type Page = (Vec<(DirectoryEntry, u64)>, bool);
/// An entry, and its origin unless it is `.` or `..`.
type Listed = (entry3<'static>, Option<DirectoryEntry>);

impl Context<'_> {
    pub(super) async fn read_directory(&self, node: Node, cookie: u64, count: u32) -> Result<READDIR3resok<'static>> {
        let directory = self.access.open_directory(node).await?;
        let (listed, is_last) = self.list(&directory, cookie, count / ENTRY_BYTES_MIN).await?;
        let (entries, eof) = fit(listed.into_iter().map(|(entry, _)| entry), is_last, count)?;
        let dir_attributes = self.post_op(&directory);
        let cookieverf = cookieverf3::default();
        Ok(READDIR3resok { dir_attributes, cookieverf, reply: dirlist3 { entries, eof } })
    }

    pub(super) async fn read_directory_plus(
        &self,
        node: Node,
        cookie: u64,
        count: u32,
    ) -> Result<READDIRPLUS3resok<'static>> {
        let directory = self.access.open_directory(node).await?;
        // Read permission alone reveals only names.
        let may_search = self.access.permissions(&directory).await?.contains(Permissions::EXECUTE);
        let (listed, is_last) = self.list(&directory, cookie, count / PLUS_ENTRY_BYTES_MIN).await?;
        let mut entries = Vec::with_capacity(listed.len());
        for (entry3 { fileid, name, cookie }, origin) in listed {
            let mut name_attributes = Nfs3Option::None;
            let mut name_handle = Nfs3Option::None;
            if let Some(origin) = origin.filter(|_| may_search)
                && let Ok(stat) = self.access.vfs().stat_entry(&origin).await
            {
                (name_attributes, name_handle) = (self.post_op(&stat), Nfs3Option::Some(self.handle(stat.node)));
            }
            entries.push(entryplus3 { fileid, name, cookie, name_attributes, name_handle });
        }
        let (entries, eof) = fit(entries, is_last, count)?;
        let dir_attributes = self.post_op(&directory);
        let cookieverf = cookieverf3::default();
        Ok(READDIRPLUS3resok { dir_attributes, cookieverf, reply: dirlistplus3 { entries, eof } })
    }

    /// Returns about `limit` entries that follow a cookie, and whether they are the last.
    async fn list(&self, directory: &Stat, cookie: u64, limit: u32) -> Result<(Vec<Listed>, bool)> {
        let handles = &self.server.handles;
        let entry =
            |name: &[u8], node, cookie| entry3 { fileid: handles.file_id(node), name: name.to_vec().into(), cookie };
        let mut listed = Vec::new();
        if cookie == cookie::START {
            listed.push((entry(b".", directory.node, cookie::DOT), None));
        }
        if cookie <= cookie::DOT {
            listed.push((entry(b"..", self.access.parent(directory.node).await?, cookie::DOT_DOT), None));
        }
        let (page, is_last) = self.entries_after(directory, cookie, limit).await?;
        for (current, cookie) in page {
            listed.push((entry(current.name.as_bytes(), current.node, cookie), Some(current)));
        }
        Ok((listed, is_last))
    }

    /// Like [`Self::list`], without `.` and `..`.
    pub async fn entries_after(&self, directory: &Stat, cookie: u64, limit: u32) -> Result<Page> {
        let after = match cookie {
            cookie::START | cookie::DOT | cookie::DOT_DOT => None,
            cookie::END => return Ok((Vec::new(), true)),
            _ => self.resolve_cookie(directory, cookie).await?,
        };
        // An entry's cookie depends on the next name, so the last one of a page is only looked at.
        let (page, has_more) = self.access.list(directory, after.as_ref(), limit + 2).await?;
        let mut listed = Vec::new();
        let mut page = page.into_iter().peekable();
        while let Some(current) = page.next() {
            let cookie = match page.peek() {
                Some(next) => self.server.cookies.between(&current.name, &next.name),
                None if has_more => break,
                None => cookie::END,
            };
            listed.push((current, cookie));
        }
        Ok((listed, !has_more))
    }

    /// Returns the name after which a cookie resumes, or `None` to start over.
    async fn resolve_cookie(&self, directory: &Stat, cookie: u64) -> Result<Option<Name>> {
        let cookies = &self.server.cookies;
        let mut found = cookies.cached(cookie);
        let mut after = None;
        let mut has_more = true;
        while found.is_none() && has_more {
            let mut page;
            (page, has_more) = self.access.list(directory, after.as_ref(), SCAN_ENTRIES).await?;
            found = page.iter().find_map(|entry| cookies.recover(cookie, &entry.name));
            after = page.pop().map(|entry| entry.name);
        }
        Ok(found)
    }
}

/// Returns the entries that fit in a reply of `count` bytes, and whether they end the directory.
fn fit<T: Pack>(entries: impl IntoIterator<Item = T>, is_last: bool, count: u32) -> Result<(List<T>, bool)> {
    let mut list = BoundedList::new(count.saturating_sub(OVERHEAD_BYTES) as usize);
    let all_fit = entries.into_iter().all(|entry| list.try_push(entry).is_ok());
    let list = list.into_inner();
    if list.is_empty() && !all_fit { Err(Status(nfsstat3::NFS3ERR_TOOSMALL)) } else { Ok((list, is_last && all_fit)) }
}
