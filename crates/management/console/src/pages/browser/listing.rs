//! Reads a path and one page of its entries from any source, at a cost that does not depend on the directory's size.

use axum::http::StatusCode;
use bytes::Bytes;
use client::{Client, Parts};
use types::{
    Attributes, Change, Epoch, ErrorKind, FileKind, Lin, NAME_LENGTH_MAX, Name, RelativePath, SiteId, SnapshotId,
};
use wire::{InvalidMessage, v1};

use super::location::{Location, Source};
use crate::{Page, PageError, Result};

/// Live entries that are read to tell which entries of an earlier page have been deleted.
const COMPARED_MAX: u32 = 512;

/// A path, and a page of its entries if it is a directory.
pub struct Listing {
    /// `None` for the live file system.
    pub version: Option<Version>,
    pub found: Entry,
    pub entries: Vec<(Name, Entry)>,
    /// The name that starts the next page.
    pub next: Option<Bytes>,
}

/// A snapshot or backup.
pub struct Version {
    /// Such as `snapshot monday`.
    pub label: String,
    /// Seconds since the Unix epoch.
    pub time: i64,
}

pub struct Entry {
    pub attributes: Attributes,
    /// The target of a symbolic link.
    pub target: Bytes,
    /// Whether a partial backup lacks the content.
    pub is_unreadable: bool,
    /// Whether the live directory is known to lack the name.
    pub is_deleted: bool,
}

impl Entry {
    const fn new(attributes: Attributes) -> Self {
        Self { attributes, target: Bytes::new(), is_unreadable: false, is_deleted: false }
    }
}

impl TryFrom<v1::CatalogEntry> for Entry {
    type Error = InvalidMessage;

    fn try_from(entry: v1::CatalogEntry) -> Result<Self, InvalidMessage> {
        let attributes = entry.attributes.ok_or(InvalidMessage::Missing { field: "attributes" })?.try_into()?;
        Ok(Self { attributes, target: entry.target, is_unreadable: entry.unreadable, is_deleted: false })
    }
}

impl Listing {
    /// Reads up to `limit` entries, from the first name that is not below `from`.
    pub async fn read(page: &Page, location: &Location, from: &[u8], limit: u32) -> Result<Self> {
        if from.len() > NAME_LENGTH_MAX || from.contains(&b'/') || from.contains(&0) {
            return Err(PageError::invalid("A name has at most 255 bytes, and no slash."));
        }
        let snapshot = match location.source {
            Source::Backup(SiteId(site), Epoch(backup)) => {
                let path = location.path().into();
                let request = v1::BrowseRequest { site, backup, path, from: from.to_vec().into(), limit };
                return from_backup(page, request).await;
            }
            Source::Snapshot(snapshot) => Some(snapshot),
            Source::Live => None,
        };
        let client = page.client().await?;
        let version = match snapshot {
            Some(snapshot) => Some(describe_snapshot(&client, snapshot).await?),
            None => None,
        };
        Ok(Self { version, ..Box::pin(from_namespace(&client, snapshot, location, from, limit)).await? })
    }

    /// Marks the entries that the live directory lacks. If it has very many others, only the first ones are compared.
    pub async fn mark_deleted(&mut self, page: &Page, location: &Location, from: &[u8]) -> Result<()> {
        let (live, end) = match Self::read(page, &location.within(Source::Live), from, COMPARED_MAX).await {
            Err(error) if error.status == StatusCode::NOT_FOUND => (Vec::new(), None),
            listing => listing.map(|listing| (listing.entries, listing.next))?,
        };
        for (name, entry) in &mut self.entries {
            let is_compared = end.as_ref().is_none_or(|end| name.as_bytes() < &end[..]);
            entry.is_deleted = is_compared && live.binary_search_by(|(live, _)| live.cmp(&*name)).is_err();
        }
        Ok(())
    }
}

/// Looks up a path without following any symbolic link.
pub async fn find(client: &Client, path: &RelativePath, snapshot: Option<SnapshotId>) -> Result<Option<Attributes>> {
    let names = &path.names();
    match client.lookup(Lin::ROOT, names, snapshot).await {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        steps => Ok(steps?.into_iter().nth(names.len())),
    }
}

/// Like [`find`], but a missing path is an error.
pub async fn existing(client: &Client, location: &Location, snapshot: Option<SnapshotId>) -> Result<Attributes> {
    let found = find(client, &location.path, snapshot).await?;
    let problem = if snapshot.is_some() { "is not in the snapshot" } else { "does not exist" };
    found.ok_or_else(|| PageError::not_found(format!("{} {problem}.", web::name::display(&location.path()))))
}

/// Like [`existing`], for a live directory.
pub async fn existing_directory(client: &Client, location: &Location) -> Result<Attributes> {
    let found = Some(existing(client, location, None).await?).filter(|found| found.kind == FileKind::Directory);
    found.ok_or_else(|| PageError::invalid(format!("{} is not a folder.", web::name::display(&location.path()))))
}

/// Makes one change to the live files, in a session of its own.
pub async fn commit(client: &Client, action: &'static str, change: Change) -> Result<()> {
    let session = client.open_session("console").await?;
    let result = session.execute_one(action, change).await;
    // A session that is not closed expires.
    let _ = session.close().await;
    Ok(result.map(drop)?)
}

async fn describe_snapshot(client: &Client, id: SnapshotId) -> Result<Version> {
    let found = client.snapshots().await?.into_iter().find(|snapshot| snapshot.id == id);
    let snapshot = found.ok_or_else(|| PageError::not_found("The snapshot has been deleted."))?;
    let label = format!("snapshot {}", web::name::display(snapshot.name.as_bytes()));
    Ok(Version { label, time: snapshot.created.seconds })
}

async fn from_namespace(
    client: &Client,
    snapshot: Option<SnapshotId>,
    location: &Location,
    from: &[u8],
    limit: u32,
) -> Result<Listing> {
    let mut found = Entry::new(existing(client, location, snapshot).await?);
    let mut entries = Vec::<(Name, Entry)>::new();
    let mut next = None;
    if found.attributes.kind == FileKind::Directory && limit > 0 {
        let after = predecessor(from);
        let mut listed = client.read_entries(found.attributes.lin, after.as_ref(), limit + 1, snapshot).await?.0;
        if listed.len() > limit as usize {
            next = listed.pop().map(|entry| entry.name.to_bytes());
        }
        entries.extend(listed.into_iter().filter_map(|entry| Some((entry.name, Entry::new(entry.attributes?)))));
    }
    let all = entries.iter_mut().map(|(_, entry)| entry).chain([&mut found]);
    let links: Vec<&mut Entry> = all.filter(|entry| entry.attributes.kind == FileKind::Symlink).collect();
    let lins: Vec<_> = links.iter().map(|link| link.attributes.lin).collect();
    let inodes = client.describe_all(&lins, Parts::default(), snapshot).await?;
    for (link, inode) in links.into_iter().zip(inodes) {
        // A link that has just been removed is shown without its target.
        link.target = inode.map(|inode| inode.target).unwrap_or_default();
    }
    Ok(Listing { version: None, found, entries, next })
}

/// Returns the greatest valid name below `name`, because the namespace lists the entries after a name.
fn predecessor(name: &[u8]) -> Option<Name> {
    let (last, prefix) = name.split_last()?;
    let below = match last.checked_sub(1)? {
        0 => return Name::new(prefix.to_vec()).ok().or_else(|| predecessor(prefix)),
        b'/' => b'.',
        below => below,
    };
    let mut name = [prefix, &[below][..]].concat();
    name.resize(NAME_LENGTH_MAX, u8::MAX);
    Name::new(name).ok()
}

async fn from_backup(page: &Page, request: v1::BrowseRequest) -> Result<Listing> {
    let site = SiteId(request.site);
    let response = page.api().catalog().browse(request).await?.into_inner();
    let sites = page.client().await?.sites().await?;
    let site = sites.into_iter().find(|other| other.id == site).map(|site| site.name).unwrap_or_default();
    let v1::RetainedBackup { backup, policy, time, .. } = response.backup.unwrap_or_default();
    let label = web::name::display(format!("backup {backup} of policy {policy} at site {site}").as_bytes());
    let mut entries = Vec::new();
    for entry in response.entries {
        let name = Name::new(entry.name.clone()).map_err(|source| InvalidMessage::Name { field: "name", source })?;
        entries.push((name, Entry::try_from(entry)?));
    }
    Ok(Listing {
        version: Some(Version { label, time: time.unwrap_or_default().seconds }),
        found: Entry::try_from(response.found.unwrap_or_default())?,
        entries,
        next: Some(response.next).filter(|next| !next.is_empty()),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_name_lies_between_a_name_and_its_predecessor() {
        let longest = [b'a'; NAME_LENGTH_MAX];
        let names: [&[u8]; 12] =
            [b"\x01", b"\x02", b"-\xff", b".", b".\x01", b"..\x01", b".\xff", b"0", b"a", b"a\x01", &longest, b"\xff"];
        for from in names {
            let after = predecessor(from);
            for name in names.iter().filter_map(|name| Name::new(name.to_vec()).ok()) {
                let is_listed = after.as_ref().is_none_or(|after| name > *after);
                assert_eq!(is_listed, name.as_bytes() >= from, "{name} from {from:?}");
            }
        }
    }
}
