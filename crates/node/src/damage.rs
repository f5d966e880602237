//! Copies that went bad on this node's volumes are told to the cluster, so that they are made again (rule P16): one
//! task a volume.
//!
//! A scrub or a read finds them, or the next start when a segment is lost. The volume keeps the damaged ones in quarantine
//! until a good copy has replaced them, and knows those that the disk did not give. This task looks at both and compares
//! them with the state: what counts as a copy there and is none goes into the queue of what this node lacks
//! ([`crate::repair`]).
//!
//! **Bounds.** A page at a time, with a pause after each: millions may be bad for days. Of so many most wait for their turn
//! ([`crate::losses`]).
//!
//! **Crash.** Nothing is noted here: what the state does not know is found again at the next look.

use std::sync::Arc;
use std::time::Duration;

use types::{BlockId, VolumeId};

use crate::NodeError;
use crate::losses::{self, Told};
use crate::member::Member;
use crate::volumes::{BadBlocks, Volumes};

/// Between two looks, which cost a look into the volume's index when nothing is bad.
const PERIOD: Duration = Duration::from_secs(2);
/// Blocks that are looked at together, and told in one operation.
const PAGE: usize = 500;
/// After each page; so five thousand blocks a second are looked at.
const PAGE_PAUSE: Duration = Duration::from_millis(100);

/// Runs until the member stops.
pub async fn run(member: Arc<Member>, volume: VolumeId) {
    let shutdown = member.front.shutdown();
    let mut after = None;
    while !shutdown.is_cancelled() {
        let looking = look(&member.volumes, volume, &mut after, PAGE, |blocks| tell(&member, volume, blocks));
        let pause = match shutdown.unless_cancelled(Box::pin(looking)).await {
            Some(Ok(pause)) => pause,
            Some(Err(error)) => {
                tracing::debug!(%volume, %error, "cannot look for bad copies now");
                PERIOD
            }
            None => return,
        };
        shutdown.unless_cancelled(member.platform.clock.sleep(pause)).await;
    }
}

/// Tells of up to `limit` bad blocks behind `after`, and says how long to wait before the next ones. It goes on behind them
/// once they are told.
async fn look<T>(
    volumes: &Volumes,
    volume: VolumeId,
    after: &mut Option<BlockId>,
    limit: usize,
    tell: impl FnOnce(Vec<BlockId>) -> T,
) -> Result<Duration, NodeError>
where
    T: Future<Output = Result<Told, NodeError>>,
{
    let BadBlocks { blocks, next } = volumes.bad_blocks(volume, *after, limit).await?;
    if !blocks.is_empty() && tell(blocks).await? == Told::Later {
        return Ok(PERIOD);
    }
    *after = next;
    Ok(next.map_or(PERIOD, |_| PAGE_PAUSE))
}

/// Tells of those that count as copies.
async fn tell(member: &Arc<Member>, volume: VolumeId, blocks: Vec<BlockId>) -> Result<Told, NodeError> {
    let node = member.node();
    let blocks = member.read_local(move |view| view.counted_copies(node, volume, &blocks)).await?;
    let copies = blocks.len();
    let told = losses::tell(member, volume, blocks).await?;
    if copies > 0 && told == Told::All {
        tracing::warn!(copies, "copies went bad, and are fetched from other nodes");
    }
    Ok(told)
}

#[cfg(test)]
mod tests {
    use std::future::ready;

    use super::*;
    use crate::volumes::two_disks::{World, id};

    #[tokio::test]
    async fn of_a_mass_of_lost_copies_some_wait_for_their_turn_and_each_is_told_once() {
        let mut world = World::new().await;
        for sequence in 1..=5 {
            world.put(world.first, sequence).await.unwrap();
        }
        world.reopen_after(|files, dir| files.remove_dir_all(&dir.join("segments")).unwrap()).await;

        let (mut after, mut told, mut pauses) = (None, Vec::new(), Vec::new());
        for answer in [Told::All, Told::Later, Told::Later, Told::All, Told::All] {
            let tell = |blocks: Vec<BlockId>| {
                told.extend(blocks.into_iter().filter(|_| answer == Told::All));
                ready(Ok(answer))
            };
            pauses.push(look(&world.volumes, world.first, &mut after, 2, tell).await.unwrap());
        }
        assert_eq!(told, [1, 2, 3, 4, 5].map(id));
        assert_eq!(pauses, [PAGE_PAUSE, PERIOD, PERIOD, PAGE_PAUSE, PERIOD]);
        assert_eq!(after, None, "the next round begins at the front");
        world.end().await;
    }
}
