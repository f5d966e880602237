//! Redundancy for metadata: every object except upload objects is stored as `NAME` and as `mirror/NAME`.
//!
//! The copies are byte-identical and both authenticate as `NAME`. Readers use whichever is intact and record the other
//! as [`Damage`], so losing one object never costs more than the file data inside it.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use futures::TryStreamExt;
use parking_lot::Mutex;
use site::{Site, SiteError};
use types::ErrorKind;

use crate::names::{MIRROR_PREFIX, Name};
use crate::{RepoError, Result, requests};

/// The [`Damage::reason`] of a copy that does not exist.
const MISSING: &str = "missing";

/// Returns the primary and mirror names of an object or prefix.
pub fn names(name: &str) -> [String; 2] {
    [name.to_owned(), format!("{MIRROR_PREFIX}{name}")]
}

/// Stores both copies. Idempotent.
///
/// # Errors
/// Same as [`Site::put_same`]; either copy may have been stored.
pub async fn put(site: &Site, name: &str, bytes: Bytes) -> Result<(), SiteError> {
    let [primary, mirror] = names(name);
    futures::try_join!(site.put_same(&primary, bytes.clone()), site.put_same(&mirror, bytes)).map(drop)
}

/// A metadata object that is missing, unreadable or not authentic.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Damage {
    /// The object's name at the site, including `mirror/` for a mirror copy.
    pub name: String,
    /// Description of the damage.
    pub reason: String,
    /// Whether the other copy is intact, so that nothing is lost.
    pub has_intact_copy: bool,
    /// Whether it has since been rewritten from the other copy.
    pub is_repaired: bool,
}

impl Damage {
    pub(crate) fn new(name: &str, error: &RepoError, has_intact_copy: bool) -> Self {
        let reason = if error.is_missing() { MISSING.to_owned() } else { error.reason() };
        Self { name: name.to_owned(), reason, has_intact_copy, is_repaired: false }
    }

    /// Returns whether a corrupt copy has been replaced. A missing one may be merely the trace of an interrupted upload.
    pub fn is_replaced(&self) -> bool {
        self.is_repaired && self.reason != MISSING
    }
}

impl fmt::Display for Damage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let outcome = match (self.is_repaired, self.has_intact_copy) {
            (true, _) => "now rewritten from its other copy",
            (false, true) => "its other copy is intact",
            (false, false) => "skipped",
        };
        write!(f, "{}: {} ({outcome})", self.name, self.reason)
    }
}

/// Collects damage, one entry per object. Clones share the entries.
#[derive(Clone, Debug, Default)]
pub(crate) struct DamageLog(Arc<Mutex<BTreeMap<String, Damage>>>);

impl DamageLog {
    pub(crate) fn record(&self, name: &str, error: &RepoError, has_intact_copy: bool) {
        self.0.lock().insert(name.to_owned(), Damage::new(name, error, has_intact_copy));
    }

    pub(crate) fn mark_repaired(&self, name: &str) {
        if let Some(damage) = self.0.lock().get_mut(name) {
            damage.is_repaired = true;
        }
    }

    pub(crate) fn mark_undeletable(&self, name: &str) {
        if let Some(damage) = self.0.lock().get_mut(name) {
            damage
                .reason
                .push_str("; the site's credentials may not delete it, so delete it yourself and verify again");
        }
    }

    /// Removes the entries of both copies.
    pub(crate) fn forget(&self, name: &str) {
        for copy in names(name) {
            self.0.lock().remove(&copy);
        }
    }

    pub(crate) fn take(&self) -> Vec<Damage> {
        std::mem::take(&mut *self.0.lock()).into_values().collect()
    }

    /// Picks the intact copy and records the other. With none intact, returns the more informative error.
    fn choose<T>(&self, name: &str, copies: [Result<T>; 2]) -> Result<T> {
        let [primary, mirror] = names(name);
        let (failed, error, intact) = match copies {
            [Ok(value), Ok(_)] => return Ok(value),
            [Ok(value), Err(error)] => (mirror, error, Some(value)),
            [Err(error), Ok(value)] => (primary, error, Some(value)),
            // A copy that could not be reached may well be intact.
            [Err(error), _] | [_, Err(error)] if !error.is_damage() => return Err(error),
            [Err(first), Err(second)] if first.is_missing() && !second.is_missing() => (mirror, second, None),
            [Err(error), Err(_)] => (primary, error, None),
        };
        if error.kind() != ErrorKind::Unavailable {
            self.record(&failed, &error, intact.is_some());
        }
        intact.ok_or(error)
    }
}

/// Calls `read` with the name of the primary copy and, if that fails, with the name of the mirror. A copy that seems damaged
/// is read again on a new connection before it enters `log`.
pub(crate) async fn read_either<T, F: Future<Output = Result<T>>>(
    site: &Site,
    name: &str,
    log: &DamageLog,
    read: impl Fn(String) -> F,
) -> Result<T> {
    let [primary, mirror] = names(name);
    let mut is_second_read = false;
    loop {
        let error = match read(primary.clone()).await {
            Ok(value) => return Ok(value),
            Err(error) => error,
        };
        let second = read(mirror.clone()).await;
        let is_new_damage = second.as_ref().map_or_else(RepoError::is_damage, |_| !log.0.lock().contains_key(&primary));
        if is_second_read || !error.is_damage() || !is_new_damage {
            return log.choose(name, [Err(error), second]);
        }
        site.reconnect();
        if second.is_ok() {
            return read(primary).await.or_else(|error| log.choose(name, [Err(error), second]));
        }
        is_second_read = true;
    }
}

/// Reads one entire copy.
pub(crate) async fn get(site: &Site, copy: &str) -> Result<Bytes> {
    site.get(copy).await.map_err(|error| RepoError::missing(error, "the repository"))
}

/// Both copies of an object, not yet verified.
pub(crate) struct Copies {
    pub(crate) name: String,
    contents: [Result<Bytes>; 2],
}

impl Copies {
    /// Reads both copies, and again on new connections if one is missing or they differ. If the second read finds another
    /// fault than the first, a third decides.
    pub(crate) async fn fetch(site: &Site, name: String) -> Self {
        let mut copies = Self::fetch_once(site, name).await;
        for _ in 0..2 {
            if !copies.is_suspect() {
                break;
            }
            site.reconnect();
            let again = Self::fetch_once(site, copies.name.clone()).await;
            if again.answers() == copies.answers() {
                return again;
            }
            copies = again;
        }
        copies
    }

    fn is_suspect(&self) -> bool {
        match &self.contents {
            [Ok(primary), Ok(mirror)] => primary != mirror,
            contents => contents.iter().any(|read| read.as_ref().is_err_and(RepoError::is_damage)),
        }
    }

    fn answers(&self) -> [Option<&Bytes>; 2] {
        self.contents.each_ref().map(|read| read.as_ref().ok())
    }

    async fn fetch_once(site: &Site, name: String) -> Self {
        let [primary, mirror] = names(&name);
        Self { name, contents: futures::join!(get(site, &primary), get(site, &mirror)).into() }
    }

    /// Returns the contents of the copies that could be read.
    pub(crate) fn contents(&self) -> impl Iterator<Item = &Bytes> {
        self.contents.iter().flatten()
    }

    /// Returns the error of a copy that a site request failed to deliver.
    pub(crate) fn site_error(self) -> Option<RepoError> {
        self.contents.into_iter().filter_map(Result::err).find(|error| !error.is_damage())
    }

    /// Returns the name of a copy that does not exist.
    pub(crate) fn missing(&self) -> Option<String> {
        let mut copies = names(&self.name).into_iter().zip(&self.contents);
        copies.find(|(_, read)| read.as_ref().is_err_and(RepoError::is_missing)).map(|(name, _)| name)
    }

    /// Returns the name of a copy that exists but that `is_intact` rejects.
    pub(crate) fn corrupt(&self, is_intact: impl Fn(&Bytes) -> bool) -> Option<String> {
        let is_corrupt = |read: &Result<Bytes>| match read {
            Ok(bytes) => !is_intact(bytes),
            Err(error) => error.is_damage() && !error.is_missing(),
        };
        names(&self.name).into_iter().zip(&self.contents).find(|(_, read)| is_corrupt(read)).map(|(name, _)| name)
    }

    /// Decodes both copies, given name and content, and returns an intact one.
    pub(crate) fn verify<T>(self, log: &DamageLog, decode: impl Fn(&str, &Bytes) -> Result<T>) -> Result<T> {
        log.choose(&self.name, self.contents.map(|read| decode(&self.name, &read?)))
    }
}

/// Sizes in bytes of the primary and the mirror copy, by name.
pub(crate) type Sizes = BTreeMap<String, [Option<u64>; 2]>;

/// Lists the objects under a prefix that have at least one copy. Foreign names are left out.
pub(crate) async fn list(site: &Site, prefix: &str) -> Result<Sizes, SiteError> {
    list_after(site, prefix, None).await
}

/// Like [`list`], with one request for up to `limit` names of each copy. Also returns whether those are all.
pub(crate) async fn list_first(site: &Site, prefix: &str, limit: usize) -> Result<(Sizes, bool), SiteError> {
    let [primary, mirror] = names(prefix);
    let (primary, mirror) = futures::try_join!(site.list(&primary, None, limit), site.list(&mirror, None, limit))?;
    // Beyond the end of a full page, the other listing alone would be misleading.
    let ends = [&primary, &mirror].map(|page| page.last().filter(|_| page.len() >= limit));
    let end = ends.into_iter().flatten().map(|last| last.name.trim_start_matches(MIRROR_PREFIX).to_owned()).min();
    let mut sizes = sizes(primary.into_iter().chain(mirror));
    sizes.retain(|name, _| end.as_ref().is_none_or(|end| name <= end));
    Ok((sizes, end.is_none()))
}

/// Like [`list`], for the names that sort after `after`, if it is given.
pub(crate) async fn list_after(site: &Site, prefix: &str, after: Option<&str>) -> Result<Sizes, SiteError> {
    Ok(sizes(list_copies(site, prefix, after).await?.into_iter()))
}

/// Like [`list_after`], but returns each copy as the store lists it, also under a foreign name.
pub(crate) async fn list_copies(
    site: &Site,
    prefix: &str,
    after: Option<&str>,
) -> Result<Vec<site::Listed>, SiteError> {
    let [primary, mirror] = ["", MIRROR_PREFIX].map(|copy| {
        let after = after.map(|after| format!("{copy}{after}"));
        requests::list_after(site, format!("{copy}{prefix}"), after, site.page_max()).try_collect::<Vec<_>>()
    });
    let (mut copies, mirror) = futures::try_join!(primary, mirror)?;
    copies.extend(mirror);
    Ok(copies)
}

pub(crate) fn sizes(objects: impl Iterator<Item = site::Listed>) -> Sizes {
    let mut sizes = Sizes::new();
    for object in objects {
        if let Some(name) = Name::of_copy(&object.name) {
            let [primary, mirror] = sizes.entry(name.to_string()).or_default();
            *(if object.name.starts_with(MIRROR_PREFIX) { mirror } else { primary }) = Some(object.size);
        }
    }
    sizes
}
