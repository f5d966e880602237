//! Opens the directories of a node that does not know yet what they contain
//! (docs/protocols/storage-cluster.md#returning-volumes).

use std::path::{Path, PathBuf};

use runtime::blocking;
use types::{ClusterId, Revision, VolumeId};

use super::{Opener, Result, Volume, VolumeError, Volumes, WRITE_TIMEOUT, previous};
use crate::format::owner;
use crate::{BlockStore, BlockStoreError};

/// Which volumes with blocks are acceptable.
#[derive(Clone, Copy, Debug, Default)]
pub struct Claim {
    /// The cluster whose volumes are taken back; `None` for a new cluster.
    pub cluster: Option<ClusterId>,
    /// Whether any other volume is accepted for a recovery. A new cluster sets it aside at once. For an existing one, it
    /// counts as unlabelled, and stays as it is until [`Opener::set_aside`].
    pub reuses_others: bool,
}

/// The result of [`Opener::claim`].
pub struct Claimed {
    /// One volume for each directory.
    pub volumes: Volumes,
    /// Whether some volume has blocks.
    pub has_blocks: bool,
    /// The volumes that have blocks but do not name the cluster. The caller must prove that they are its cluster's.
    pub unlabelled: Vec<VolumeId>,
}

/// What a directory holds.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Content {
    Nothing,
    Unlabelled,
    Of(ClusterId),
}

impl Opener {
    /// Opens the volumes in the directories, and initializes those that have none. Either all are opened or none.
    ///
    /// # Errors
    /// A directory is in use, is unusable, or holds blocks that `claim` does not accept.
    pub async fn claim(&self, dirs: &[PathBuf], claim: Claim) -> Result<Claimed> {
        let mut claimed = Claimed { volumes: Volumes::empty(self.clone()), has_blocks: false, unlabelled: Vec::new() };
        for dir in dirs {
            if let Err(error) = Box::pin(self.claim_one(dir, claim, &mut claimed)).await {
                // So that the caller can retry.
                claimed.volumes.close().await;
                return Err(error);
            }
        }
        Ok(claimed)
    }

    async fn claim_one(&self, dir: &Path, claim: Claim, claimed: &mut Claimed) -> Result<()> {
        let files = self.context.files.clone();
        let path = dir.to_owned();
        blocking(move || previous::resume_setting_aside(&files, &path)).await?;
        let store = self.open_store(dir, None).await?;
        let id = store.volume();
        // From here on, the caller closes it after an error.
        claimed.volumes.add(Volume::new(id, dir.to_owned(), Ok(store.clone())));
        let content = content(store.clone()).await?;
        if content == Content::Nothing && store.inner.revision.recorded().0 > 0 {
            // The revision may be another cluster's, and no block depends on it.
            store.record_revision(Revision(0)).await?;
        }
        // Any handle keeps the index locked, which would prevent replacing the volume.
        drop(store);
        match (content, claim.cluster) {
            (Content::Nothing, _) => {}
            (Content::Of(owner), Some(cluster)) if owner == cluster => claimed.has_blocks = true,
            (_, None) if claim.reuses_others => self.replace(dir, id, &claimed.volumes).await?,
            (_, None) => return Err(VolumeError::NotEmpty { path: dir.to_owned() }),
            (Content::Of(owner), Some(_)) if !claim.reuses_others => {
                return Err(VolumeError::OtherCluster { path: dir.to_owned(), owner });
            }
            (_, Some(_)) => {
                claimed.has_blocks = true;
                claimed.unlabelled.push(id);
            }
        }
        Ok(())
    }

    /// Sets one of the claimed volumes aside for a recovery, and replaces it by an empty one.
    ///
    /// # Errors
    /// A disk failed. All volumes are closed then.
    pub async fn set_aside(&self, claimed: &mut Claimed, volume: VolumeId, claim: Claim) -> Result<()> {
        let all = claimed.volumes.dirs();
        for (id, _) in &all {
            claimed.volumes.detach(*id).await;
        }
        if let Some((_, dir)) = all.iter().find(|(id, _)| *id == volume) {
            self.move_to_previous(dir, volume).await?;
        }
        // Claiming them all again keeps their order.
        let dirs: Vec<PathBuf> = all.into_iter().map(|(_, dir)| dir).collect();
        *claimed = self.claim(&dirs, claim).await?;
        Ok(())
    }

    /// Sets an open volume aside, and creates an empty one in its directory.
    async fn replace(&self, dir: &Path, id: VolumeId, volumes: &Volumes) -> Result<(), BlockStoreError> {
        volumes.detach(id).await;
        self.move_to_previous(dir, id).await?;
        let store = self.open_store(dir, None).await?;
        volumes.add(Volume::new(store.volume(), dir.to_owned(), Ok(store)));
        Ok(())
    }

    /// Makes the closed volume in `dir` a previous volume.
    async fn move_to_previous(&self, dir: &Path, volume: VolumeId) -> Result<(), BlockStoreError> {
        let files = self.context.files.clone();
        let path = dir.to_owned();
        blocking(move || previous::set_aside(&files, &path, volume)).await?;
        tracing::warn!(%volume, path = %dir.display(), "set the volume aside for `holdfast cluster recover`");
        Ok(())
    }
}

async fn content(store: BlockStore) -> Result<Content, BlockStoreError> {
    // The metadata has all names, and the content of small files.
    if store.usage().await?.blocks == 0 && !store.has_metadata_copy().await? {
        return Ok(Content::Nothing);
    }
    Ok(store.in_dir(owner::read).await.map_or(Content::Unlabelled, Content::Of))
}

impl Volumes {
    /// Durably records on a volume that it belongs to `cluster`.
    pub async fn set_owner(&self, volume: VolumeId, cluster: ClusterId) -> Result<()> {
        let found = &self.volume(volume)?;
        let writing = found.store()?.in_dir(move |files, dir, id| Ok(owner::write(files, dir, id, cluster)?));
        self.with_timeout(WRITE_TIMEOUT, found, writing).await
    }
}

#[cfg(test)]
mod tests {
    use runtime::Files;
    use uuid::Uuid;

    use super::*;
    use crate::volumes::fixture::{Fixture, block};

    const OURS: ClusterId = ClusterId(Uuid::from_u128(1));
    const THEIRS: ClusterId = ClusterId(Uuid::from_u128(2));

    /// Returns closed volumes that each have a block. Only the first names its cluster.
    async fn abandoned() -> Fixture {
        let mut fixture = Fixture::new(testkit::tasks()).await;
        fixture.put(fixture.first, 1).await.unwrap();
        fixture.put(fixture.second, 2).await.unwrap();
        fixture.volumes.set_owner(fixture.first, OURS).await.unwrap();
        fixture.volumes.close().await;
        fixture.volumes = Volumes::empty(fixture.opener.clone());
        fixture
    }

    #[tokio::test]
    async fn only_its_own_cluster_takes_a_volume_back() {
        let fixture = abandoned().await;
        let claim = |cluster| fixture.opener.claim(&fixture.dirs, Claim { cluster, reuses_others: false });
        let refused = claim(None).await.err().unwrap();
        assert!(matches!(refused, VolumeError::NotEmpty { .. }), "{refused}");
        let refused = claim(Some(THEIRS)).await.err().unwrap();
        assert!(matches!(refused, VolumeError::OtherCluster { owner, .. } if owner == OURS), "{refused}");

        let claimed = claim(Some(OURS)).await.unwrap();
        assert_eq!(claimed.volumes.ids(), [fixture.first, fixture.second]);
        assert!(claimed.has_blocks && claimed.unlabelled == [fixture.second]);
        claimed.volumes.close().await;
    }

    #[tokio::test]
    async fn only_a_volume_with_blocks_keeps_its_revision_when_claimed() {
        let mut fixture = Fixture::new(testkit::tasks()).await;
        let ids = [fixture.first, fixture.second];
        fixture.put(fixture.first, 1).await.unwrap();
        for volume in ids {
            fixture.volumes.record_revision(volume, Revision(7)).await.unwrap();
        }
        fixture.volumes.close().await;
        fixture.volumes = Volumes::empty(fixture.opener.clone());
        let claim = Claim { cluster: Some(OURS), reuses_others: false };
        let volumes = fixture.opener.claim(&fixture.dirs, claim).await.unwrap().volumes;
        assert_eq!(ids.map(|volume| volumes.recorded_revision(volume).unwrap()), [Revision(7), Revision(0)]);
        volumes.close().await;
    }

    #[tokio::test]
    async fn joining_node_sets_aside_only_what_the_cluster_rejects() {
        let fixture = abandoned().await;
        let claim = Claim { cluster: Some(THEIRS), reuses_others: true };
        let mut claimed = fixture.opener.claim(&fixture.dirs, claim).await.unwrap();
        assert_eq!(claimed.unlabelled, [fixture.first, fixture.second]);
        assert!(fixture.dirs.iter().all(|dir| !dir.join("previous").exists()));

        fixture.opener.set_aside(&mut claimed, fixture.first, claim).await.unwrap();
        assert_eq!(claimed.unlabelled, [fixture.second]);
        let ids = claimed.volumes.ids();
        assert!(ids[0] != fixture.first && ids[1] == fixture.second);
        assert!(fixture.dirs[0].join("previous").exists() && !fixture.dirs[1].join("previous").exists());
        claimed.volumes.close().await;
    }

    #[tokio::test]
    async fn previous_blocks_are_found_by_digest_until_they_are_released() {
        let fixture = abandoned().await;
        // A crash has interrupted the move of the first volume.
        let aside = fixture.dirs[0].join("previous").join(fixture.first.to_string());
        Files::real().create_dirs(&aside).unwrap();
        Files::real().rename(&fixture.dirs[0].join("segments"), &aside.join("segments")).unwrap();
        let claim = Claim { cluster: None, reuses_others: true };
        let volumes = fixture.opener.claim(&fixture.dirs, claim).await.unwrap().volumes;
        assert!(!volumes.ids().contains(&fixture.first) && !volumes.ids().contains(&fixture.second));
        assert_eq!(volumes.get(block(1).id).await.unwrap(), None, "the new cluster may use the same IDs");

        let broken = fixture.dirs[1].join("previous").join(Uuid::from_u128(3).to_string());
        Files::real().create_dirs(&broken).unwrap();
        volumes.open_previous().await;
        assert!(volumes.previous_failure().await.unwrap().contains(broken.to_str().unwrap()));
        Files::real().remove_dir_all(&broken).unwrap();
        assert_eq!(volumes.previous_failure().await, None);
        let digests = [1, 2, 3].map(|sequence| block(sequence).digest);
        let found = volumes.find_previous(&digests).await.unwrap();
        assert!(found[0] > 0 && found[1] > 0 && found[2] == 0, "{found:?}");
        let stored = volumes.previous_bytes().await;
        assert_eq!(volumes.read_previous(digests[1]).await[0].stored, block(2).stored);
        volumes.remove_previous(&digests[..1]).await;
        assert_eq!(volumes.find_previous(&digests).await, Some(vec![0, found[1], 0]));
        assert_eq!(volumes.previous_bytes().await, stored - found[0]);

        assert_eq!(volumes.previous_with_blocks().await.len(), 1);
        volumes.delete_previous().await.unwrap();
        assert!(!volumes.has_previous() && fixture.dirs.iter().all(|dir| !dir.join("previous").exists()));
        volumes.close().await;
    }
}
