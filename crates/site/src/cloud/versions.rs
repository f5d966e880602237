//! A read-only view of a versioned S3 bucket as it was at an earlier time.
//!
//! Object Lock does not keep an attacker from hiding an object behind a delete marker or a newer version. This view
//! ignores both.

use std::collections::BTreeMap;
use std::ops::Range;

use bytes::Bytes;
use quick_cache::sync::Cache;
use types::Timestamp;

use super::Cloud;
use super::fault::{Class, Fault};
use super::s3::{S3, element};
use crate::lock::parse_time;
use crate::{Backend, LIST_LIMIT_MAX, Listed, Operation, Put, Reply, SiteError};

/// Objects whose version is remembered. Any other costs a listing before it is read.
const CACHED_MAX: usize = 1 << 14;

/// A version of an object, or a delete marker.
#[derive(Clone, Debug)]
struct Version {
    id: String,
    time: Timestamp,
    /// `None` for a delete marker.
    size: Option<u64>,
}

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
    async fn objects(
        &self,
        prefix: &str,
        after: Option<&str>,
        limit: usize,
    ) -> Result<Vec<(String, Version)>, SiteError> {
        let found = self.cloud.request(Operation::List, prefix, |client| async move {
            self.list_versions(client.s3()?, prefix, after, limit).await
        });
        let found = found.await?;
        found.iter().for_each(|(name, version)| self.current.insert(name.clone(), version.clone()));
        Ok(found)
    }

    async fn list_versions(
        &self,
        s3: &S3,
        prefix: &str,
        after: Option<&str>,
        limit: usize,
    ) -> Result<Vec<(String, Version)>, Fault> {
        let root = &self.cloud.bucket.prefix;
        let mut markers = [after.map(|after| format!("{root}{after}")).unwrap_or_default(), String::new()];
        let mut newest: BTreeMap<String, Version> = BTreeMap::new();
        // Unless the bucket was tampered with, most objects have one version.
        let mut page = (limit + 1).min(LIST_LIMIT_MAX);
        loop {
            let xml = s3.versions(&format!("{root}{prefix}"), &markers, page).await?;
            page = (2 * page).min(LIST_LIMIT_MAX);
            for (key, version) in parse(&xml).filter(|(_, version)| version.time <= self.time) {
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
            if is_enough || element(&xml, "IsTruncated").as_deref() != Some("true") {
                return Ok(newest.into_iter().filter(|(_, version)| version.size.is_some()).take(limit).collect());
            }
            let next = ["NextKeyMarker", "NextVersionIdMarker"].map(|name| element(&xml, name).unwrap_or_default());
            if std::mem::replace(&mut markers, next) == markers {
                return Err(Fault::new(Class::Misconfigured, "the store repeats a page of its listing"));
            }
        }
    }

    async fn version(&self, name: &str) -> Result<Version, SiteError> {
        if let Some(version) = self.current.get(name) {
            return Ok(version);
        }
        let found = self.objects(name, None, 1).await?.pop().filter(|(found, _)| found == name);
        let not_found = || SiteError::NotFound { site: self.cloud.bucket.to_string(), name: name.to_owned() };
        found.map(|(_, version)| version).ok_or_else(not_found)
    }
}

/// Parses the `Version` and `DeleteMarker` elements of a listing, in order. Skips malformed ones.
fn parse(xml: &str) -> impl Iterator<Item = (String, Version)> {
    xml.split_inclusive("</Version>").flat_map(|part| part.split_inclusive("</DeleteMarker>")).filter_map(|entry| {
        let size = if entry.ends_with("</DeleteMarker>") { None } else { Some(element(entry, "Size")?.parse().ok()?) };
        let id = element(entry, "VersionId")?;
        let time = parse_time(&element(entry, "LastModified")?)?;
        Some((element(entry, "Key")?, Version { id, time, size }))
    })
}

fn read_only<'a, T>() -> Reply<'a, T> {
    Box::pin(async { Err(SiteError::config("an earlier state of a bucket cannot be changed: omit --version-at")) })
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
        Box::pin(async move {
            let objects = self.objects(prefix, after, limit).await?.into_iter();
            Ok(objects
                .map(|(name, version)| Listed { name, size: version.size.unwrap_or_default(), modified: None })
                .collect())
        })
    }

    fn delete<'a>(&'a self, _: &'a str) -> Reply<'a, ()> {
        read_only()
    }

    fn detects_stalls(&self) -> bool {
        true
    }
}
