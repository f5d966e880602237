//! Creates tiering keys, and finds and stores the object keys that tiering needs
//! (docs/protocols/protection-backups.md#tiering-keys).
//!
//! A version of a tiering key is stored on the nodes first, and takes effect when its record names it. Nodes delete one that
//! a crash has left without a record.

use std::collections::BTreeSet;
use std::sync::Arc;

use backup::sites::{GrantedKey, ReadKey, TieringKey};
use control::secrets::{Distributor, SharedSecret};
use control::{By, StateError};
use namespace::View;
use repo::{BlockAddress, PrivateKey, Secret, SlotKey};
use runtime::{Seed, blocking};
use types::{
    Action, BlockId, CloudCopy, Condition, Digest, ErrorKind, Lin, Principal, RecordUpdate, Site, SiteId, SnapshotId,
};
use wire::{ErrorCode, Failure};

use crate::cloud::{BlockIndex, Source};
use crate::scan::Scan;
use crate::{Result, TierError, Tiering};

/// A read may have to try every version.
const VERSIONS_MAX: usize = 100;
/// Tiered blocks that are read from one view.
const PAGE: usize = 1024;

/// Manages the tiering keys of sites.
#[derive(Clone)]
pub struct TieringKeys {
    /// Access to the state and the sites.
    pub tiering: Tiering,
    /// Sends new keys to the nodes.
    pub distributor: Arc<dyn Distributor>,
    /// The randomness source.
    pub seed: Seed,
}

impl TieringKeys {
    /// Creates the key of a site unless it has one, or replaces it. Returns its public half.
    ///
    /// # Errors
    /// There is no key to replace, or it has been replaced too often.
    pub async fn prepare(&self, by: By, site: &Site, replace: bool) -> Result<[u8; 32], Failure> {
        let state = &self.tiering.state;
        let repository = site.repository;
        let name = repository.to_string();
        let conflict = |message| Err(Failure::new(ErrorKind::Conflict, ErrorCode::TieringKey, message));
        match state.read(move |view| TieringKey::of(&view, repository)).await? {
            Some(key) if !replace => return Ok(key.public),
            Some(key) if key.versions.len() >= VERSIONS_MAX => {
                let advice = "recall all files and turn tiering off to start again";
                return conflict(format!("the tiering key has {VERSIONS_MAX} versions already: {advice}"));
            }
            None if replace => return conflict(format!("site {:?} has no tiering key", site.name)),
            _ => {}
        }
        let id = self.seed.u64();
        let key = PrivateKey::new(Secret::random(&self.seed));
        let public = key.public();
        self.distributor.distribute(SharedSecret::TieringKey(id), TieringKey::encode_secret(&key)).await?;
        let read = move |view: &View| view.record::<TieringKey>(&repository.to_string());
        let plan = |stored: Option<types::Stored<TieringKey>>| {
            let condition = Condition::as_read(stored.as_ref());
            let (action, older) = match stored {
                Some(stored) if !replace => return Ok((RecordUpdate::default(), stored.value.public)),
                Some(stored) => (Action::ReplaceTieringKey, stored.value.versions),
                None => (Action::CreateTieringKey, Vec::new()),
            };
            let key = TieringKey { public, versions: [vec![id], older].concat() };
            Ok((RecordUpdate::default().put(&name, &key, condition).audited(action, &site.name), public))
        };
        state.transact(by, read, plan).await
    }

    /// Starts to list the keys that the nodes lack for the blocks of `roots`. With `tiered_only`, the root directory
    /// stands for all tiered blocks.
    pub async fn missing(
        &self,
        site: SiteId,
        roots: Vec<Lin>,
        snapshot: Option<SnapshotId>,
        tiered_only: bool,
    ) -> Result<MissingKeys, Failure> {
        let source = self.open(site).await?;
        let index = Box::pin(self.tiering.cloud.block_index(&source)).await?;
        let blocks = if tiered_only && roots == [Lin::ROOT] && snapshot.is_none() {
            Blocks::Tiered { after: None }
        } else {
            Blocks::Files { scan: Box::new(Scan::new(roots, snapshot)), tiered_only }
        };
        Ok(MissingKeys { tiering: self.tiering.clone(), source, index, blocks, seen: BTreeSet::new() })
    }

    /// Stores at most [`GrantedKey::PAGE`] keys. None replaces one that works, which tiered data may depend on.
    ///
    /// # Errors
    /// A key is not wrapped to the site's tiering key.
    pub async fn grant(&self, principal: Principal, site: SiteId, keys: Vec<SlotKey>) -> Result<(), Failure> {
        let source = self.open(site).await?;
        let plan = move || {
            if keys.iter().any(|key| source.version_of(key).is_none()) {
                let message = format!("a key is not wrapped to the tiering key of site {:?}", source.record.name);
                return Err(Failure::new(ErrorKind::Denied, ErrorCode::WrongSecret, message));
            }
            let keys = not_granted(&source, keys)?;
            let resource = format!("{}: {} keys", source.record.name, keys.len());
            Ok(GrantedKey::put(source.record.repository, &keys).audited(Action::GrantObjectKeys, resource))
        };
        let update = blocking(plan).await?;
        if !update.writes.is_empty() {
            self.tiering.state.submit(Some(principal), update.into()).await?;
        }
        Ok(())
    }

    /// Ends the use of a site's private key after an instant recovery: wraps to the tiering key what the tiered blocks and
    /// the files below `roots` need, and then revokes it. Does not revoke it if a prune may have moved blocks meanwhile.
    pub(crate) async fn give_up_private_key(&self, site: &Site, roots: Vec<Lin>) -> Result<(), Failure> {
        let state = &self.tiering.state;
        let repository = site.repository;
        if !roots.is_empty() || !state.read(|view| view.tiered_usage()).await?.is_empty() {
            let public = self.prepare(By::NODE, site, false).await?;
            let source = self.open(site.id).await?;
            let private = source.private.clone().ok_or_else(|| TierError::NoKey { site: site.name.clone() })?;
            let last_repacked =
                |index: Option<Arc<BlockIndex>>| index.and_then(|index| index.inventory.last_repacked());
            let before = last_repacked(Box::pin(self.tiering.cloud.block_index(&source)).await?);
            for (roots, tiered_only) in [(vec![Lin::ROOT], true), (roots, false)] {
                let mut missing = Box::pin(self.missing(site.id, roots, None, tiered_only)).await?;
                while let Some(keys) = Box::pin(missing.next()).await? {
                    // A key that is damaged at the site is of no use to the private key either.
                    let rewrap = |key: &SlotKey| key.rewrap(repository, &private, &public, &self.seed).ok();
                    let keys: Vec<_> = keys.iter().filter_map(rewrap).collect();
                    GrantedKey::store(&**state, repository, &keys).await?;
                }
            }
            let source = self.open(site.id).await?;
            let after = last_repacked(Box::pin(self.tiering.cloud.block_index(&source)).await?);
            if source.record.state.maintenance.is_some() || after != before {
                return Ok(());
            }
        }
        let revoke = RecordUpdate::default().delete::<ReadKey>(&repository.to_string(), Condition::Any);
        state.propose(revoke.audited(Action::RevokeReadKey, &site.name)).await?;
        Ok(())
    }

    async fn open(&self, site: SiteId) -> Result<Source, TierError> {
        self.tiering.cloud.open(self.tiering.state.latest().await?, site).await
    }
}

/// The blocks that remain to be looked at.
enum Blocks {
    Files { scan: Box<Scan>, tiered_only: bool },
    Tiered { after: Option<BlockId> },
    Done,
}

/// A block, and where it is tiered to.
struct Block {
    digest: Digest,
    length: u32,
    tiered: Option<CloudCopy>,
}

/// A search for the keys that the nodes lack. Its memory grows by about 50 bytes for each object.
pub struct MissingKeys {
    tiering: Tiering,
    source: Source,
    index: Option<Arc<BlockIndex>>,
    blocks: Blocks,
    /// The holders and salts of the keys found so far.
    seen: BTreeSet<([u8; 16], [u8; 16])>,
}

impl MissingKeys {
    /// Returns the next keys, wrapped to the data key. There may be none before the end, which is `None`.
    pub async fn next(&mut self) -> Result<Option<Vec<SlotKey>>, Failure> {
        let Some(index) = self.index.clone() else { return Ok(None) };
        let Some(blocks) = self.next_blocks().await? else { return Ok(None) };
        let mut slots = BTreeSet::new();
        let mut keys = Vec::new();
        for Block { digest, length, tiered } in blocks {
            let mut addresses = Box::pin(index.find(digest, length)).await?;
            let own = tiered.filter(|copy| copy.site == self.source.record.id);
            addresses.extend(own.and_then(|copy| BlockAddress::decode(&copy.address)));
            addresses.retain(|address| slots.insert((address.object.salt, address.location.slot)));
            for address in addresses {
                match Box::pin(address.slot_key(self.source.site())).await {
                    Ok(key) => keys.extend(self.seen.insert((key.holder, key.salt)).then_some(key)),
                    Err(error) if error.is_damage() => {}
                    Err(error) => return Err(TierError::from(error).into()),
                }
            }
        }
        let source = self.source.clone();
        Ok(Some(blocking(move || not_granted(&source, keys)).await?))
    }

    async fn next_blocks(&mut self) -> Result<Option<Vec<Block>>> {
        let state = &*self.tiering.state;
        match &mut self.blocks {
            Blocks::Done => Ok(None),
            Blocks::Files { scan, tiered_only } => {
                let Some(mut batch) = scan.next(state).await? else { return Ok(None) };
                batch.retain(|found| found.is_tiered() || !*tiered_only);
                let blocks = batch.iter().map(|found| Block {
                    digest: found.extent.digest,
                    length: found.extent.block_length,
                    tiered: found.location.cloud().cloned(),
                });
                Ok(Some(blocks.collect()))
            }
            Blocks::Tiered { after } => {
                let after = *after;
                let page = state.read(move |view| view.tiered_blocks(after, PAGE)).await?;
                self.blocks = page.next.map_or(Blocks::Done, |next| Blocks::Tiered { after: Some(next) });
                let block =
                    |(_, copy): (_, CloudCopy)| Block { digest: copy.digest, length: copy.length, tiered: Some(copy) };
                Ok(Some(page.blocks.into_iter().map(block).collect()))
            }
        }
    }
}

/// Blocks.
fn not_granted(source: &Source, keys: Vec<SlotKey>) -> Result<Vec<SlotKey>, StateError> {
    let mut missing = Vec::new();
    for key in keys {
        missing.extend(source.granted(&key)?.is_none().then_some(key));
    }
    Ok(missing)
}
