//! Gets a block for each extent that needs one: that of a file which the job has restored before, a tiered one, or a new one.

use std::collections::BTreeMap;

use cluster::ClusterError;
use namespace::{Failure, View};
use types::{Content, Digest, ExtentSource, Lin, NewExtent, PoolId, SharedExtent};

use super::fetch::Payload;
use super::parts::{FirstUse, Part};
use super::session::NewBlock;
use super::{Copier, placement};
use crate::job::PathFailure;
use crate::plan::Item;
use crate::standby::clones::{Position, find_block};
use crate::{Result, Unreadable};

/// An extent that needs a block.
#[derive(Clone, Copy)]
pub struct Need<'a> {
    /// The position of its part among those that are stored together.
    part: usize,
    pub item: &'a Item,
    pub first: &'a FirstUse,
}

impl<'a> Need<'a> {
    pub fn all(parts: &[(&'a Item, &'a Part)]) -> Vec<Self> {
        let parts = parts.iter().copied().enumerate();
        parts.flat_map(|(part, (item, own))| own.firsts.iter().map(move |first| Self { part, item, first })).collect()
    }

    fn parent(&self) -> Option<Lin> {
        self.item.links.first().map(|(parent, _)| *parent)
    }
}

/// The data of a part, ready to be imported.
#[derive(Default)]
pub struct Stored {
    inline: Option<bytes::Bytes>,
    /// Those with new blocks.
    pub extents: Vec<NewExtent>,
    pub shared: Vec<SharedExtent>,
}

impl Stored {
    /// Adds the remaining extents of the part of the file `lin`. All earlier parts must have been stored.
    pub fn complete(mut self, part: &Part, lin: Lin) -> Result<Self, PathFailure> {
        let lacking = || PathFailure::Damaged("an extent refers to a block that was not stored".to_owned());
        self.extents.sort_by_key(|new| new.extent.offset);
        self.shared.extend(part.repeats(lin).ok_or_else(lacking)?);
        Ok(self)
    }

    /// Takes all but the shared extents. Only a regular file may have a list of extents, even an empty one.
    pub fn take_content(&mut self) -> Content {
        match self.inline.take() {
            Some(bytes) => Content::Inline(bytes),
            None if self.extents.is_empty() => Content::Empty,
            None => Content::Extents(std::mem::take(&mut self.extents)),
        }
    }
}

/// The result of each part so far.
struct Results(Vec<Result<Stored, PathFailure>>);

impl Results {
    /// Returns `None` if the part has failed.
    fn of(&mut self, need: Need<'_>) -> Option<&mut Stored> {
        self.0.get_mut(need.part)?.as_mut().ok()
    }

    fn fail(&mut self, need: Need<'_>, failure: PathFailure) {
        if let Some(result) = self.0.get_mut(need.part).filter(|result| result.is_ok()) {
            *result = Err(failure);
        }
    }

    fn add(&mut self, need: Need<'_>, new: NewExtent) {
        need.first.digest.get_or_init(|| new.extent.digest);
        if let Some(stored) = self.of(need) {
            stored.extents.push(new);
        }
    }

    fn share(&mut self, need: Need<'_>, shared: SharedExtent) {
        need.first.digest.get_or_init(|| shared.digest);
        if let Some(stored) = self.of(need) {
            stored.shared.push(shared);
        }
    }
}

/// A block that another file may have.
struct Sought {
    digest: Digest,
    candidates: Vec<Position>,
    /// The directory of the file that needs it.
    directory: Lin,
}

impl Copier<'_> {
    /// Gets the blocks of some parts. Each result must still be [completed](Stored::complete).
    pub(super) async fn store(&self, parts: &[(&Item, &Part)]) -> Result<Vec<Result<Stored, PathFailure>>> {
        let mut results = Results(parts.iter().map(|_| Ok(Stored::default())).collect());
        let saved_digest = |need: Need<'_>, (): &()| {
            let wanted = &need.first.wanted;
            wanted.is_whole().then(|| self.backup.keys().unkeyed(&wanted.extent.digest))
        };
        let needs = Need::all(parts).into_iter().map(|need| (need, ())).collect();
        let mut wanted = Vec::new();
        for (need, ()) in Box::pin(self.share(needs, saved_digest, &mut results)).await? {
            if !self.job.scope.defers(&need.first.wanted.extent) {
                wanted.push(need);
                continue;
            }
            match self.defer(need.first).await {
                Err(error) if error.is_damage() => results.fail(need, PathFailure::Damaged(error.to_string())),
                deferred => results.add(need, deferred?),
            }
        }
        let blocks = Box::pin(self.load(wanted, &mut results)).await?;
        // The digest of a trimmed block is known only now.
        let new_digest = |need: Need<'_>, new: &NewBlock| (!need.first.wanted.is_whole()).then_some(new.encoded.digest);
        let mut blocks = Box::pin(self.share(blocks, new_digest, &mut results)).await?;
        blocks.retain(|(need, _)| results.of(*need).is_some());
        let (needs, blocks): (Vec<_>, Vec<_>) = blocks.into_iter().unzip();
        for (need, new) in needs.into_iter().zip(self.session.put(blocks).await?) {
            results.add(need, new);
        }
        Ok(results.0)
    }

    /// Reads the data of some extents, and returns the blocks to store.
    async fn load<'n>(&self, needs: Vec<Need<'n>>, results: &mut Results) -> Result<Vec<(Need<'n>, NewBlock)>> {
        let (payloads, costs) = Box::pin(self.reuse_or_fetch(&needs)).await?;
        self.costs.lock().add(&costs);
        let mut blocks = Vec::new();
        for (need, payload) in needs.into_iter().zip(payloads) {
            let FirstUse { offset, ref wanted, .. } = *need.first;
            match payload {
                Err(failure) => results.fail(need, failure),
                Ok(Payload::Inline(bytes)) => {
                    if let Some(stored) = results.of(need) {
                        stored.inline = Some(bytes);
                    }
                }
                Ok(Payload::Block(encoded)) => {
                    let parent = need.parent().map(|parent| self.job.lin(parent));
                    let key = placement(self.job.lin(need.item.lin), parent, need.item.inode.size, offset);
                    blocks.push((need, NewBlock { offset, used: wanted.used(), key, encoded }));
                }
            }
        }
        Ok(blocks)
    }

    /// Shares the blocks that other restored files have, and returns the remaining needs. It looks only for those that have a `digest`.
    async fn share<'n, T>(
        &self,
        needs: Vec<(Need<'n>, T)>,
        digest: impl Fn(Need<'n>, &T) -> Option<Digest>,
        results: &mut Results,
    ) -> Result<Vec<(Need<'n>, T)>> {
        let sought: Vec<_> = needs.iter().map(|(need, value)| self.sought(*need, digest(*need, value)?)).collect();
        if sought.iter().all(Option::is_none) {
            return Ok(needs);
        }
        let found = self.context.state.read(move |view| find_all(&view, sought)).await?;
        let mut remaining = Vec::new();
        for ((need, value), found) in needs.into_iter().zip(found) {
            match found {
                Some((digest, source)) => {
                    let FirstUse { offset, ref wanted, .. } = *need.first;
                    let (length, block_offset) = (wanted.extent.length, wanted.used().start);
                    results.share(need, SharedExtent { offset, length, block_offset, digest, source });
                }
                None => remaining.push((need, value)),
            }
        }
        Ok(remaining)
    }

    fn sought(&self, need: Need<'_>, digest: Digest) -> Option<Sought> {
        let FirstUse { offset, ref wanted, .. } = *need.first;
        if need.item.originals.is_empty() || wanted.is_inline {
            return None;
        }
        let same_offset = need.item.originals.iter().map(|&lin| Position { lin, offset });
        let planned = self.originals.position(&wanted.extent.digest).into_iter().chain(same_offset);
        let candidates = planned.map(|at| Position { lin: self.job.lin(at.lin), ..at }).collect();
        Some(Sought { digest, candidates, directory: self.job.lin(need.parent()?) })
    }
}

/// Returns for each block its digest and an extent that has it, in a complete file of the same pool. Performs blocking I/O.
fn find_all(view: &View, sought: Vec<Option<Sought>>) -> Result<Vec<Option<(Digest, ExtentSource)>>, ClusterError> {
    let unreadable = Unreadable::recorded(view)?;
    let mut pools = BTreeMap::new();
    let mut pool_of = |lin: Lin| -> Result<PoolId, Failure> {
        if let Some(pool) = pools.get(&lin) {
            return Ok(*pool);
        }
        let pool = view.pool_for(lin)?;
        pools.insert(lin, pool);
        Ok(pool)
    };
    let mut find = |Sought { digest, candidates, directory }| -> Result<_, Failure> {
        for candidate in candidates {
            if let Some(Position { lin, offset }) = find_block(view, candidate, &digest, &unreadable)?
                && pool_of(lin)? == pool_of(directory)?
            {
                return Ok(Some((digest, ExtentSource { lin, snapshot: None, offset })));
            }
        }
        Ok(None)
    };
    let found: Result<Vec<_>, Failure> = sought.into_iter().map(|sought| sought.map_or(Ok(None), &mut find)).collect();
    Ok(found?)
}
