//! Recognizes a storage system that already holds the original or a copy, whatever its name
//! (docs/protocols/protection-backups.md#independent-copies).
//!
//! A storage system is a bucket, a network mount or a directory tree. URLs and endpoints have aliases, so a bucket is
//! asked instead: if it has another site's bootstrap object under that site's prefix, the two are one. Only the site in
//! question gets requests, so one that is down delays no other. What cannot be shown to be the same counts as different.

use std::os::unix::fs::MetadataExt as _;
use std::time::Duration;

use namespace::View;
use repo::Bootstrap;
use repo::names::BOOTSTRAP_NAME;
use runtime::blocking;
use site::Location;
use types::{Lin, Site};

use super::Repositories;

/// Time allowed for one comparison, which may touch a hung mount.
const TIMEOUT: Duration = Duration::from_secs(10);

impl Repositories {
    /// Returns whether two sites are on one storage system.
    pub async fn shares_storage(&self, site: &Site, other: &Site) -> bool {
        let (Ok(own), Ok(theirs)) = (site.url.parse::<Location>(), other.url.parse::<Location>()) else { return false };
        let compare = async {
            let Some(here) = own.with_prefix_of(&theirs) else {
                return blocking(move || own.shares_directory_storage(&theirs)).await;
            };
            // The credentials may be confined to their prefix.
            let service = |site: &Site| (site.settings.endpoint.clone(), site.settings.account.clone());
            if here == theirs && service(site) == service(other) {
                return true;
            }
            let record = Site { url: here.to_string(), ..site.clone() };
            let Ok(bucket) = self.open_unchecked(&record).await else { return false };
            Bootstrap::new(other.repository).confirm(&bucket).await.is_ok()
        };
        self.context.clock.timeout(TIMEOUT, Box::pin(compare)).await.unwrap_or(false)
    }
}

/// Returns whether a site is a directory on a mount of this very cluster, whose inode numbers are LINs. Blocks.
pub(crate) fn is_in_cluster(view: &View, site: &Site) -> bool {
    let Ok(Location::File(directory)) = site.url.parse() else { return false };
    let Ok(bootstrap) = directory.join(BOOTSTRAP_NAME).metadata() else { return false };
    let lin = Lin(bootstrap.ino());
    let is_named =
        |links: Vec<(Lin, types::Name)>| links.iter().any(|(_, name)| name.as_bytes() == BOOTSTRAP_NAME.as_bytes());
    view.links(lin).is_ok_and(is_named)
        && view.file(lin).is_ok_and(|file| file.attributes.mtime.seconds.abs_diff(bootstrap.mtime()) <= 1)
}
