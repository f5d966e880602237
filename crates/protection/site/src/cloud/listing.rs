//! Listings that tolerate any key, and any order.
//!
//! `object_store` fails a whole page over one key that is not a valid path, such as `Icon\r` or `a//b`, and strips the
//! slash that marks a directory. So the transport encodes every key in base64 before that parser sees it.
//!
//! Some stores, such as Storj, list in an order of their own. There, only the whole listing tells which names come first.

use std::sync::atomic::{AtomicBool, Ordering};

use base64::prelude::{BASE64_URL_SAFE, Engine as _};
use object_store::ObjectMeta;
use object_store::list::{PaginatedListOptions, PaginatedListStore};

use super::fault::{Class, Fault};
use super::s3;
use crate::{LIST_LIMIT_MAX, Listed};

/// A store that lists this many names in byte order does not do so by chance.
const ORDER_SAMPLE: usize = 16;
/// The names that one pass over an unordered listing keeps: about 50 MiB.
const UNORDERED_PAGE: usize = 250_000;
/// Precedes the encoded key of an archived object, because `object_store` drops the storage class.
const ARCHIVED_MARK: &str = "+";

/// What a store's listings have shown about their order.
#[derive(Default)]
pub struct Order {
    has_sample: AtomicBool,
    has_inversion: AtomicBool,
}

impl Order {
    /// Returns how many names to ask for at once.
    pub fn page_max(&self) -> usize {
        if self.has_inversion.load(Ordering::Relaxed) { UNORDERED_PAGE } else { LIST_LIMIT_MAX }
    }

    fn is_by_name(&self) -> bool {
        self.has_sample.load(Ordering::Relaxed) && !self.has_inversion.load(Ordering::Relaxed)
    }

    /// Ignores names with unusual characters, which are foreign, and which stores collate differently.
    fn observe(&self, page: &[Listed]) {
        let is_usual = |name: &&String| name.chars().all(|character| is_plain(character) || character == '.');
        let names: Vec<_> = page.iter().map(|object| &object.name).filter(is_usual).collect();
        self.has_inversion.fetch_or(!names.is_sorted(), Ordering::Relaxed);
        self.has_sample.fetch_or(names.len() >= ORDER_SAMPLE, Ordering::Relaxed);
    }
}

fn is_plain(character: char) -> bool {
    character.is_ascii_alphanumeric() || "/-".contains(character)
}

/// A request extension that asks the transport to apply [`encode_keys`] to the response.
#[derive(Clone, Copy)]
pub struct EncodeKeys;

/// Returns whether a response has the root element of a listing, whose name varies between stores.
pub fn is_listing(xml: &str) -> bool {
    ["ListBucket", "ListObjects", "EnumerationResults"].iter().any(|root| xml.contains(root))
}

/// Encodes the text of each `Key` (S3, Google) and `Name` (Azure) element. In XML text, `<` is always escaped.
pub fn encode_keys(xml: &str) -> String {
    let entries = xml.split_inclusive("</Contents>").flat_map(|entry| entry.split_inclusive("</Blob>"));
    entries.map(encode_entry).collect()
}

fn encode_entry(xml: &str) -> String {
    let class = xml.split('<').find_map(|piece| piece.strip_prefix("StorageClass>"));
    let mark =
        if class.is_some_and(s3::is_offline) || xml.contains("<AccessTier>Archive<") { ARCHIVED_MARK } else { "" };
    let encode = |piece: &str| match piece.split_once('>') {
        Some((tag @ ("Key" | "Name"), text)) => format!("{tag}>{mark}{}", BASE64_URL_SAFE.encode(text)),
        _ => piece.to_owned(),
    };
    xml.split('<').map(encode).collect::<Vec<_>>().join("<")
}

/// Skips directory markers, and keys that XML could not carry: as a cursor, a mangled key would jump over others.
fn decode(root: &str, object: &ObjectMeta) -> Option<Listed> {
    let encoded: &str = object.location.as_ref();
    let archived = encoded.starts_with(ARCHIVED_MARK);
    let text = String::from_utf8(BASE64_URL_SAFE.decode(encoded.trim_start_matches(ARCHIVED_MARK)).ok()?).ok()?;
    let key = quick_xml::escape::unescape(&text).ok()?;
    let name = key.strip_prefix(root)?.to_owned();
    let modified = Some(object.last_modified.timestamp());
    let is_object = !key.ends_with('/') && !name.contains(char::REPLACEMENT_CHARACTER);
    is_object.then_some(Listed { name, size: object.size, modified, archived })
}

/// Lists the first `limit` objects in byte order, with all names relative to `root`.
pub async fn list(
    store: &dyn PaginatedListStore,
    order: &Order,
    root: &str,
    prefix: &str,
    after: Option<&str>,
    limit: usize,
) -> Result<Vec<Listed>, Fault> {
    // The offset is only a hint: stores reject odd characters in it, and Azurite ignores it.
    let offset = after.and_then(|after| after.split(|character: char| !is_plain(character)).next());
    let offset = offset.filter(|offset| offset.starts_with(prefix) && *offset > prefix);
    let max_keys = Some(limit.clamp(ORDER_SAMPLE, LIST_LIMIT_MAX));
    let mut options = PaginatedListOptions { max_keys, ..PaginatedListOptions::default() };
    options.extensions.insert(EncodeKeys);
    let prefix = Some(format!("{root}{prefix}")).filter(|prefix| !prefix.is_empty());
    let mut found: Vec<Listed> = Vec::new();
    let mut start = None;
    let mut is_complete = false;
    loop {
        // An offset is safe only in byte order, so the listing starts again when more becomes known about the order.
        let safe_start = offset.filter(|_| order.is_by_name());
        let is_done = is_complete || (found.len() >= limit && order.is_by_name());
        if is_done && (start.is_none() || start == safe_start) {
            return Ok(found);
        }
        if start != safe_start {
            start = safe_start;
            (options.offset, options.page_token) = (start.map(|offset| format!("{root}{offset}")), None);
            found.clear();
        }
        let page = store.list_paginated(prefix.as_deref(), options.clone()).await?;
        let objects: Vec<_> = page.result.objects.iter().filter_map(|object| decode(root, object)).collect();
        order.observe(&objects);
        found.extend(objects.into_iter().filter(|object| Some(object.name.as_str()) > after));
        found.sort_by(|first, second| first.name.cmp(&second.name));
        found.truncate(limit);
        let token = page.page_token.filter(|token| !token.is_empty());
        if token.is_some() && token == options.page_token {
            return Err(Fault::new(Class::Misconfigured, "the store repeats a page of its listing"));
        }
        is_complete = token.is_none();
        (options.offset, options.page_token, options.max_keys) = (None, token, Some(LIST_LIMIT_MAX));
    }
}
