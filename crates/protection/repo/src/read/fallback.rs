//! Finds blocks in another repository, which has other keys and other objects.

use std::sync::Arc;

use futures::future::BoxFuture;
use tokio::sync::OnceCell;

use super::ranges::Wanted;
use crate::{Backup, Inventory, RepoError, Repository, Result, WriterKeys};

type Open = dyn Fn() -> BoxFuture<'static, Result<Repository>> + Send + Sync;

/// A repository that may have the blocks which another has lost. Clones share its caches.
#[derive(Clone, derive_more::Debug)]
#[debug("Fallback {{ .. }}")]
pub struct Fallback {
    open: Arc<Open>,
    /// Its blocks and any of its backups, each of which can read all its objects. `None` if it has no backups.
    opened: Arc<OnceCell<Option<(Inventory, Backup)>>>,
}

impl Fallback {
    /// Uses a repository that is open already.
    pub fn new(repository: &Repository) -> Self {
        let repository = repository.clone();
        Self::on_demand(move || Box::pin(std::future::ready(Ok(repository.clone()))))
    }

    /// Opens a repository once a block is lost, so that a site which is down delays nothing until then.
    pub fn on_demand(open: impl Fn() -> BoxFuture<'static, Result<Repository>> + Send + Sync + 'static) -> Self {
        Self { open: Arc::new(open), opened: Arc::default() }
    }

    /// Returns the newest copy of each block that this repository has, and a backup that reads them. The digests of
    /// `lost` are keyed with `keys`.
    pub(super) async fn locate(&self, keys: &WriterKeys, lost: Vec<Wanted>) -> Result<Option<(Backup, Vec<Wanted>)>> {
        let open = || async {
            let repository = (self.open)().await?.with_deleted();
            let Some(newest) = repository.backups().first() else { return Ok(None) };
            Ok::<_, RepoError>(Some((Inventory::of(&repository), repository.at(newest.set, newest.epoch)?)))
        };
        let Some((inventory, backup)) = self.opened.get_or_try_init(open).await? else { return Ok(None) };
        let own = |(_, row): &Wanted| inventory.keys().keyed(&keys.unkeyed(&row.digest));
        let digests = lost.iter().map(own).collect();
        let found = Box::pin(inventory.find_blocks(&digests)).await?;
        let copies = lost.iter().filter_map(|wanted| Some((wanted.0, *found.get(&own(wanted))?.last()?)));
        Ok(Some((backup.clone(), copies.collect())))
    }
}
