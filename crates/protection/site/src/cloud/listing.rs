//! Listings that tolerate any key.
//!
//! `object_store` fails a whole page over one key that is not a valid path, such as `Icon\r` or `a//b`, and strips the
//! slash that marks a directory. So the transport encodes every key in base64 before that parser sees it.

use base64::prelude::{BASE64_URL_SAFE, Engine as _};
use object_store::ObjectMeta;
use object_store::list::{PaginatedListOptions, PaginatedListStore};

use super::fault::{Class, Fault};
use crate::{LIST_LIMIT_MAX, Listed};

/// A request extension that asks the transport to apply [`encode_keys`] to the response.
#[derive(Clone, Copy)]
pub struct EncodeKeys;

/// Encodes the text of each `Key` (S3, Google) and `Name` (Azure) element. In XML text, `<` is always escaped.
pub fn encode_keys(xml: &str) -> String {
    let encode = |piece: &str| match piece.split_once('>') {
        Some((tag @ ("Key" | "Name"), text)) => format!("{tag}>{}", BASE64_URL_SAFE.encode(text)),
        _ => piece.to_owned(),
    };
    xml.split('<').map(encode).collect::<Vec<_>>().join("<")
}

/// Skips directory markers, and keys that XML could not carry: as a cursor, a mangled key would jump over others.
fn decode(root: &str, object: &ObjectMeta) -> Option<Listed> {
    let text = String::from_utf8(BASE64_URL_SAFE.decode(object.location.as_ref()).ok()?).ok()?;
    let key = quick_xml::escape::unescape(&text).ok()?;
    let name = key.strip_prefix(root)?.to_owned();
    let size = object.size;
    let modified = Some(object.last_modified.timestamp());
    (!key.ends_with('/') && !name.contains(char::REPLACEMENT_CHARACTER)).then_some(Listed { name, size, modified })
}

/// Lists up to `limit` objects, with all names relative to `root`.
pub async fn list(
    store: &dyn PaginatedListStore,
    root: &str,
    prefix: &str,
    after: Option<&str>,
    limit: usize,
) -> Result<Vec<Listed>, Fault> {
    // The offset is only a hint: stores reject odd characters in it, and Azurite ignores it.
    let offset = after.and_then(|after| after.split(|c: char| !c.is_ascii_alphanumeric() && !"/-".contains(c)).next());
    let mut options = PaginatedListOptions {
        offset: offset
            .filter(|offset| offset.starts_with(prefix) && *offset > prefix)
            .map(|offset| format!("{root}{offset}")),
        // Asked for one key, MinIO takes a directory marker at the prefix for the complete listing.
        max_keys: Some(limit.max(2)),
        ..PaginatedListOptions::default()
    };
    options.extensions.insert(EncodeKeys);
    let prefix = Some(format!("{root}{prefix}")).filter(|prefix| !prefix.is_empty());
    let mut found = Vec::new();
    while found.len() < limit {
        let page = store.list_paginated(prefix.as_deref(), options.clone()).await?;
        let objects = page.result.objects.iter().filter_map(|object| decode(root, object));
        found.extend(objects.filter(|object| Some(object.name.as_str()) > after));
        let Some(token) = page.page_token.filter(|token| !token.is_empty()) else { break };
        if options.page_token.replace(token.clone()) == Some(token) {
            return Err(Fault::new(Class::Misconfigured, "the store repeats a page of its listing"));
        }
        (options.offset, options.max_keys) = (None, Some(LIST_LIMIT_MAX));
    }
    found.truncate(limit);
    Ok(found)
}
