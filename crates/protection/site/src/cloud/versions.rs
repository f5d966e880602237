//! A read-only view of a versioned S3 bucket as it was at an earlier time.
//!
//! Object Lock does not keep an attacker from hiding an object behind a delete marker or a newer version. This view
//! ignores both.

use std::collections::BTreeMap;
use std::ops::Range;

use bytes::Bytes;
use quick_cache::sync::Cache;
use serde::Deserialize;
use types::problem::Span;
use types::{Timestamp, text};

use super::Cloud;
use super::fault::{Class, Fault};
use super::s3::{self, S3};
use crate::lock::parse_time;
use crate::{Backend, LIST_LIMIT_MAX, Listed, Operation, Put, Reply, Result, SiteError, ThawTier};

/// Objects whose version is remembered. Any other costs a listing before it is read.
const CACHED_MAX: usize = 1 << 14;

/// A version of an object, or a delete marker.
#[derive(Clone, Debug)]
struct Version {
    id: String,
    time: Timestamp,
    /// `None` for a delete marker.
    size: Option<u64>,
    archived: bool,
}

/// Versions, each with the name or key of its object.
type Versions = Vec<(String, Version)>;

#[derive(Debug)]
pub struct VersionsAt {
    cloud: Cloud,
    time: Timestamp,
    current: Cache<String, Version>,
}

impl VersionsAt {
    pub fn new(cloud: Cloud, time: Timestamp) -> Self {
        Self { cloud, time, current: Cache::new(CACHED_MAX) }
    }

    /// Returns the first `limit` objects that existed at the time.
    async fn objects(&self, prefix: &str, after: Option<&str>, limit: usize) -> Result<Versions> {
        let found = self.cloud.request(Operation::List, prefix, |client| async move {
            self.list_versions(client.s3()?, prefix, after, limit).await
        });
        let found = found.await?;
        found.iter().for_each(|(name, version)| self.current.insert(name.clone(), version.clone()));
        Ok(found)
    }

    async fn list_versions(&self, s3: &S3, prefix: &str, after: Option<&str>, limit: usize) -> Result<Versions, Fault> {
        let root = &self.cloud.bucket.prefix;
        let mut markers = [after.map(|after| format!("{root}{after}")).unwrap_or_default(), String::new()];
        let mut newest: BTreeMap<String, Version> = BTreeMap::new();
        // Unless the bucket was tampered with, most objects have one version.
        let mut page = (limit + 1).min(LIST_LIMIT_MAX);
        loop {
            let Page { versions, next } = parse(&s3.versions(&format!("{root}{prefix}"), &markers, page).await?)?;
            page = (2 * page).min(LIST_LIMIT_MAX);
            for (key, version) in versions.into_iter().filter(|(_, version)| version.time <= self.time) {
                let name = key.strip_prefix(root).filter(|name| Some(*name) > after && !name.ends_with('/'));
                // Versions are listed newest first, which decides between equal times.
                if let Some(name) = name.filter(|name| newest.get(*name).is_none_or(|known| known.time < version.time))
                {
                    newest.insert(name.to_owned(), version);
                }
            }
            // The last key may continue on the next page.
            let last = newest.pop_last();
            newest.retain(|_, version| version.size.is_some());
            let is_enough = newest.len() >= limit;
            newest.extend(last);
            let Some(next) = next.filter(|_| !is_enough) else {
                return Ok(newest.into_iter().filter(|(_, version)| version.size.is_some()).take(limit).collect());
            };
            if std::mem::replace(&mut markers, next) == markers {
                return Err(Fault::new(Class::Misconfigured, "the store repeats a page of its listing"));
            }
        }
    }

    async fn version(&self, name: &str) -> Result<Version> {
        if let Some(version) = self.current.get(name) {
            return Ok(version);
        }
        let found = self.objects(name, None, 1).await?.pop().filter(|(found, _)| found == name);
        let not_found = || SiteError::NotFound { site: self.cloud.bucket.to_string(), name: name.to_owned() };
        found.map(|(_, version)| version).ok_or_else(not_found)
    }
}

/// The response of `ListObjectVersions`. Versions and delete markers are interleaved, and their order matters.
#[derive(Deserialize)]
struct Listing {
    #[serde(rename = "$value", default)]
    elements: Vec<Element>,
}

#[derive(Deserialize)]
enum Element {
    Version(Entry),
    DeleteMarker(Entry),
    IsTruncated(bool),
    NextKeyMarker(String),
    NextVersionIdMarker(String),
    #[serde(other)]
    Other,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Entry {
    key: String,
    version_id: String,
    last_modified: String,
    size: Option<u64>,
    storage_class: Option<String>,
}

/// One page of a listing.
struct Page {
    versions: Versions,
    /// The key and the version after which the next page starts, if there is one.
    next: Option<[String; 2]>,
}

/// Fails at a malformed entry, since skipping it would present an older version as the current one.
fn parse(xml: &str) -> Result<Page, Fault> {
    let mut versions = Vec::new();
    let mut is_truncated = None;
    let mut next_key = String::new();
    let mut next_version = String::new();
    for element in s3::parse::<Listing>(xml)?.elements {
        match element {
            Element::Version(Entry { key, size: None, .. }) => {
                return Err(s3::malformed(format!("{key:?} has no size")));
            }
            Element::Version(entry) => versions.push(entry.parse()?),
            Element::DeleteMarker(entry) => versions.push(Entry { size: None, ..entry }.parse()?),
            Element::IsTruncated(flag) => is_truncated = Some(flag),
            Element::NextKeyMarker(key) => next_key = key,
            Element::NextVersionIdMarker(version) => next_version = version,
            Element::Other => {}
        }
    }
    let is_truncated = is_truncated.ok_or_else(|| s3::malformed("it is not a listing"))?;
    Ok(Page { versions, next: is_truncated.then_some([next_key, next_version]) })
}

impl Entry {
    fn parse(self) -> Result<(String, Version), Fault> {
        let Self { key, version_id: id, last_modified, size, storage_class } = self;
        let archived = storage_class.is_some_and(|class| s3::is_offline(&class));
        let time = parse_time(&last_modified).ok_or_else(|| s3::malformed(format!("{key:?} has an invalid time")))?;
        Ok((key, Version { id, time, size, archived }))
    }
}

fn read_only<'a, T>() -> Reply<'a, T> {
    Box::pin(async {
        Err(SiteError::config(text!(
            "an earlier state of a bucket cannot be changed: omit {}",
            Span::setting("version-at")
        )))
    })
}

impl Backend for VersionsAt {
    fn put_new<'a>(&'a self, _: &'a str, _: Bytes) -> Reply<'a, Put> {
        read_only()
    }

    fn get<'a>(&'a self, name: &'a str) -> Reply<'a, Bytes> {
        Box::pin(async move { self.cloud.get_version(name, Some(&self.version(name).await?.id)).await })
    }

    fn get_range<'a>(&'a self, name: &'a str, range: Range<u64>) -> Reply<'a, Bytes> {
        Box::pin(async move { self.cloud.get_version_range(name, Some(&self.version(name).await?.id), range).await })
    }

    fn size<'a>(&'a self, name: &'a str) -> Reply<'a, u64> {
        Box::pin(async move { Ok(self.version(name).await?.size.unwrap_or_default()) })
    }

    fn list<'a>(&'a self, prefix: &'a str, after: Option<&'a str>, limit: usize) -> Reply<'a, Vec<Listed>> {
        let listed =
            |(name, Version { size, archived, .. })| Listed { name, size: size.unwrap_or(0), modified: None, archived };
        Box::pin(async move { Ok(self.objects(prefix, after, limit).await?.into_iter().map(listed).collect()) })
    }

    fn reconnect(&self) {
        self.cloud.reconnect();
    }

    fn thaw<'a>(&'a self, name: &'a str, tier: ThawTier) -> Reply<'a, ()> {
        Box::pin(async move { self.cloud.thaw_version(name, Some(&self.version(name).await?.id), tier).await })
    }

    fn delete<'a>(&'a self, _: &'a str) -> Reply<'a, ()> {
        read_only()
    }

    fn detects_stalls(&self) -> bool {
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LISTING: &str = "<?xml version=\"1.0\"?>
        <ListVersionsResult xmlns=\"http://s3.amazonaws.com/doc/2006-03-01/\">
          <Name>bucket</Name><Prefix/><IsTruncated>true</IsTruncated>
          <NextKeyMarker>b</NextKeyMarker><NextVersionIdMarker></NextVersionIdMarker>
          <Version><Key>a&amp;b</Key><VersionId>3</VersionId><LastModified>2027-01-03T00:00:00.000Z</LastModified>
            <Size>7</Size><Owner><ID>me</ID></Owner></Version>
          <DeleteMarker><Key>b</Key><VersionId>2</VersionId><LastModified>2027-01-02T00:00:00Z</LastModified></DeleteMarker>
          <CommonPrefixes><Prefix>c/</Prefix></CommonPrefixes>
          <Version><Key>b</Key><VersionId>1</VersionId><LastModified>2027-01-01T00:00:00Z</LastModified><Size>0</Size></Version>
        </ListVersionsResult>";

    #[test]
    fn versions_and_delete_markers_keep_their_order() {
        let Page { versions, next } = parse(LISTING).unwrap();
        let found: Vec<_> = versions.iter().map(|(key, version)| (&**key, &*version.id, version.size)).collect();
        assert_eq!(found, [("a&b", "3", Some(7)), ("b", "2", None), ("b", "1", Some(0))]);
        assert_eq!(next, Some(["b".to_owned(), String::new()]));
    }

    #[test]
    fn a_malformed_entry_is_an_error() {
        let damage = [
            ("<Size>7</Size>", ""),
            ("<Size>7", "<Size>seven"),
            ("<VersionId>2</VersionId>", ""),
            ("2027-01-02", "yesterday"),
            ("<IsTruncated>true</IsTruncated>", ""),
            ("</ListVersionsResult>", ""),
        ];
        for (intact, damaged) in damage {
            assert!(parse(&LISTING.replace(intact, damaged)).is_err(), "{intact}");
        }
    }
}
