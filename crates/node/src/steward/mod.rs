//! The leader's care for the membership: takes registered nodes in, notes where they move to, gives the first ones a
//! vote, forms the pool, and lets whoever gets the blocks of a lost voter vote in its place.
//!
//! Every node runs it, and only the one that leads acts. Each step is decided from the state alone and is safe to repeat,
//! so a new leader simply goes on.

mod plan;

use std::sync::Arc;
use std::time::Duration;

use namespace::View;
use types::{Operation, Registration};

use crate::NodeError;
use crate::liveness::Liveness;
use crate::member::Member;
use crate::services::survey;
use plan::{GROUPS, Pool, Situation, Standing, Step, next_step};

/// Between two looks; an admin who adds a node waits for it.
const PERIOD: Duration = Duration::from_millis(250);
/// Between two attempts of a step that fails, such as adding a node that has not started Raft yet.
const PAUSE: Duration = Duration::from_secs(1);

/// Runs until the member stops.
pub async fn run(member: Arc<Member>) {
    let shutdown = member.front.shutdown();
    while !shutdown.is_cancelled() {
        let pause = match shutdown.unless_cancelled(Box::pin(look(&member))).await {
            Some(Ok(Acted::Yes)) => Duration::ZERO,
            Some(Ok(Acted::No)) => PERIOD,
            Some(Err(error)) => {
                tracing::info!(%error, "cannot care for the membership now");
                PAUSE
            }
            None => return,
        };
        shutdown.unless_cancelled(member.platform.clock.sleep(pause)).await;
    }
}

/// Whether there was something to do.
enum Acted {
    Yes,
    No,
}

async fn look(member: &Arc<Member>) -> Result<Acted, NodeError> {
    member.refresh_registry().await?;
    if !member.consensus.is_leader() {
        return Ok(Acted::No);
    }
    match next_step(&situation(member).await?) {
        // Whoever is told that the cluster is ready may turn to any voter.
        Some(Step::FormPool { .. }) if lacks_secrets(member).await? => Ok(Acted::No),
        Some(step) => act(member, step).await.map(|()| Acted::Yes),
        None => Ok(Acted::No),
    }
}

/// Whether a node that answers says that it lacks a secret, as a new voter does until a peer has given it the
/// authority's key. One that does not answer holds nothing up.
async fn lacks_secrets(member: &Arc<Member>) -> Result<bool, NodeError> {
    Ok(survey::nodes(member).await?.iter().any(|node| !node.missing_secrets.is_empty()))
}

async fn situation(member: &Member) -> Result<Situation, NodeError> {
    let read = |view: View| Ok::<_, NodeError>((view.nodes()?, view.pools()?.len(), view.placement_groups()?));
    let (nodes, pools, groups) = member.read(read).await?;
    let status = member.consensus.status();
    Ok(Situation {
        first_nodes: member.identity.first_nodes.into(),
        nodes,
        members: status.members.into_iter().map(|known| standing(known, &member.liveness)).collect(),
        last_log: status.last_log.unwrap_or_default(),
        pool: if pools > 0 { Pool::Formed } else { Pool::Missing },
        holders: groups.iter().flat_map(|group| &group.replicas).map(|replica| replica.node).collect(),
    })
}

/// How a member stands. What is known of one that is gone is old, and a vote would be lost on it.
fn standing(known: consensus::Member, liveness: &Liveness) -> Standing {
    let matched = known.matched.filter(|_| liveness.is_alive(known.node));
    Standing { node: known.node, address: known.address, vote: known.vote, matched }
}

async fn act(member: &Member, step: Step) -> Result<(), NodeError> {
    tracing::info!(?step, "the membership changes");
    match step {
        Step::Move { node, address } | Step::AddLearner { node, address } => {
            member.consensus.add_learner(node, &address).await?;
        }
        // The audit log has what becomes of votes from the entries that change them.
        Step::Promote { node } => member.consensus.promote(node).await?,
        Step::Demote { node } => member.consensus.demote(node).await?,
        Step::FormPool { replicas, nodes } => {
            let form = Registration::FormPool { replicas, groups: GROUPS, nodes };
            member.propose(Operation::Register(form)).await?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use consensus::Vote;
    use runtime::Clock;
    use types::{Incarnation, Node, NodeId};

    use super::*;

    fn node(id: u64) -> Node {
        let (address, key_fingerprint) = (format!("n{id}:7400"), String::new());
        Node { id: NodeId(id), address, volumes: Vec::new(), incarnation: Incarnation(0), key_fingerprint }
    }

    #[tokio::test(start_paused = true)]
    async fn a_learner_that_is_gone_gets_no_vote_though_it_had_caught_up() {
        let clock = Clock::real();
        let liveness = Liveness::new(clock.clone());
        let member = |id, vote| {
            let known = consensus::Member { node: NodeId(id), address: node(id).address, vote, matched: Some(1000) };
            standing(known, &liveness)
        };
        let next = || {
            next_step(&Situation {
                first_nodes: 3,
                nodes: [1, 5, 9].map(node).to_vec(),
                members: vec![member(1, Vote::Voter), member(5, Vote::Voter), member(9, Vote::Learner)],
                last_log: 1000,
                pool: Pool::Missing,
                holders: BTreeSet::new(),
            })
        };
        assert_eq!(next(), Some(Step::Promote { node: NodeId(9) }));
        clock.sleep(Duration::from_secs(60)).await;
        assert_eq!(next(), None);
        liveness.hear(NodeId(9));
        assert_eq!(next(), Some(Step::Promote { node: NodeId(9) }));
    }
}
