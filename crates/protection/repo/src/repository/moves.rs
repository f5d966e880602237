//! Completing a copy of a repository, and the pointers that say which copy is current
//! (docs/protocols/protection-repository.md#moves).

use futures::{StreamExt, TryStreamExt, stream};
use runtime::Seed;
use site::{Listed, Site, SiteError};
use types::{ErrorKind, Generation};

use crate::error::unless_damaged;
use crate::format::metadata::sealed::Kind;
use crate::names::{MOVED_PREFIX, Name};
use crate::requests::{confirming_damage, list_all};
use crate::{RepoError, Repository, Result, mirror};

const POINTER: Kind = Kind { magic: b"HFmoved", version: 1, purpose: "holdfast repository pointer v1" };
/// A URL with eight certificates is shorter.
const POINTER_LENGTH_MAX: u64 = 64 << 10;
/// Objects that are copied at once. Each is held in memory.
const COPIES_MAX: usize = 4;

impl<S> Repository<S> {
    /// Records that the repository is at the URL `to` from `generation` on, or else here. The latter overrides the former,
    /// which a tool may still copy from the old place.
    pub async fn write_pointer(&self, generation: Generation, to: Option<&str>, seed: &Seed) -> Result<()> {
        let place = if to.is_some() { "there" } else { "here" };
        let name = format!("{MOVED_PREFIX}{:016x}-{place}-{:016x}", !generation.0, seed.u64());
        let bytes = POINTER.seal(&name, self.id(), self.keys(), seed, to.unwrap_or_default().as_bytes())?;
        Ok(self.site().put_same(&name, bytes).await.map(drop)?)
    }

    /// Fails with [`RepoError::Moved`] if the newest authentic pointer leads elsewhere. Costs a listing.
    pub async fn check_not_moved(&self) -> Result<()> {
        let site = self.site();
        let pointers = match site.list(MOVED_PREFIX, None, site::LIST_LIMIT_MAX).await {
            Err(error) if error.kind() == ErrorKind::Denied => return Ok(()),
            listed => listed?,
        };
        for Listed { name, size, .. } in pointers {
            let read = || async { POINTER.open(&name, self.id(), self.keys(), &mirror::get(site, &name).await?) };
            if size <= POINTER_LENGTH_MAX
                && let Some(url) = unless_damaged(Box::pin(confirming_damage(site, read)).await)?
            {
                let to = String::from_utf8_lossy(&url).replace(char::is_control, "");
                return if to.is_empty() { Ok(()) } else { Err(RepoError::Moved { site: site.url().to_owned(), to }) };
            }
        }
        Ok(())
    }

    /// Copies the objects that only `source` has, and passes the size of each to `copied`. Skips foreign files, which may be
    /// private, and what `source` has archived.
    ///
    /// # Errors
    /// [`RepoError::Damaged`] if an object is shorter here, or a site request failed.
    pub async fn complete_from(&self, source: &Site, copied: &(dyn Fn(u64) + Sync)) -> Result<()> {
        let site = self.site();
        let mut theirs = list_all(source, String::new(), source.page_max());
        let mut ours = list_all(site, String::new(), site.page_max());
        let mut own = ours.try_next().await?;
        let mut copies = stream::FuturesUnordered::new();
        while let Some(object) = theirs.try_next().await? {
            while own.as_ref().is_some_and(|own| own.name < object.name) {
                own = ours.try_next().await?;
            }
            match own.as_ref().filter(|own| own.name == object.name) {
                _ if Name::of_copy(&object.name).is_none() => {}
                Some(own) if own.size < object.size => return Err(RepoError::damaged(&own.name, "truncated")),
                Some(_) => {}
                None => copies.push(copy(source, site, object.name, copied)),
            }
            if copies.len() == COPIES_MAX {
                copies.by_ref().try_collect::<()>().await?;
            }
        }
        Ok(copies.try_collect::<()>().await?)
    }

    /// Returns the size in bytes of everything at the site, at one request per thousand objects.
    pub async fn stored_bytes(&self) -> Result<u64, SiteError> {
        let objects = list_all(self.site(), String::new(), self.site().page_max());
        objects.try_fold(0_u64, |sum, object| std::future::ready(Ok(sum.saturating_add(object.size)))).await
    }
}

async fn copy(from: &Site, to: &Site, name: String, copied: &(dyn Fn(u64) + Sync)) -> Result<(), SiteError> {
    let bytes = match from.get(&name).await {
        Err(SiteError::NotFound { .. } | SiteError::Archived { .. }) => return Ok(()),
        read => read?,
    };
    to.put_same(&name, bytes.clone()).await.map(|_| copied(bytes.len() as u64))
}
