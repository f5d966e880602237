//! Chooses the voters, one change at a time. Pure.
//!
//! A cluster has five voters if five nodes are eligible, three if it has three nodes, and otherwise one. A voter is
//! replaced by promoting a learner first and demoting it afterwards, so the number of working voters never drops. Each
//! replacement lowers the [`Cost`] of the set, so the choice converges.

use std::cmp::Reverse;

use super::plan::{Observation, RaftMember, Step};
use super::{Health, Mode};

/// How unsuitable a set of voters is. The fields are in order of importance.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Cost {
    /// Voters that are leaving or out.
    ineligible: usize,
    offline: usize,
    distant: usize,
    /// Ordered pairs of voters in the same location.
    colocated: usize,
}

impl Cost {
    fn of(voters: &[&RaftMember]) -> Self {
        let count = |matches: fn(&RaftMember) -> bool| voters.iter().filter(|voter| matches(voter)).count();
        let neighbours = |voter: &&RaftMember| voters.iter().filter(|other| other.location == voter.location).count();
        Self {
            ineligible: count(|voter| !is_eligible(voter)),
            offline: count(|voter| voter.matched.is_none()),
            distant: count(|voter| voter.is_distant),
            colocated: voters.iter().map(neighbours).sum(),
        }
    }
}

fn is_eligible(member: &RaftMember) -> bool {
    !member.mode.is_leaving() && member.health != Health::Out
}

/// Returns the least number of voters for a cluster of `nodes` nodes, including those that are down or out.
pub const fn minimum(nodes: usize) -> usize {
    if nodes >= 3 { 3 } else { 1 }
}

fn wanted(Observation { members, last_log, .. }: &Observation) -> usize {
    let can_vote = |member: &&RaftMember| (member.is_voter() && is_eligible(member)) || member.is_promotable(*last_log);
    let eligible = members.iter().filter(can_vote).count();
    let near = members.iter().filter(can_vote).filter(|member| !member.is_distant).count();
    // Three near voters commit faster than five that include distant ones.
    if near >= 5 || (near < 3 && eligible >= 5) {
        return 5;
    }
    minimum(members.iter().filter(|member| !member.mode.is_leaving()).count())
}

/// Returns the next change of the voters or the leader, if any.
pub fn next_step(observed: &Observation) -> Option<Step> {
    let voters: Vec<_> = observed.members.iter().filter(|member| member.is_voter()).collect();
    let learners: Vec<_> = observed.members.iter().filter(|member| member.is_promotable(observed.last_log)).collect();
    let wanted = wanted(observed);
    let change = if voters.len() > wanted {
        // Round trips vary with load, so a working set of voters shrinks only after a quiet period.
        let is_urgent = voters.len().is_multiple_of(2) || !voters.iter().all(|voter| is_eligible(voter));
        shrink(observed, &voters).filter(|_| is_urgent || observed.is_settled)
    } else if voters.len() < wanted && (voters.len().is_multiple_of(2) || learners.len() >= 2) {
        let best = learners.iter().min_by_key(|learner| Cost::of(&with(&voters, learner)));
        best.map(|learner| Step::Promote { node: learner.node })
    } else if voters.len() == wanted {
        replace(&voters, &learners, observed.is_settled)
    } else {
        None
    };
    change.or_else(|| leave_maintenance(observed, &voters))
}

/// Demotes the least suitable voter among those whose absence leaves a majority online.
fn shrink(observed: &Observation, voters: &[&RaftMember]) -> Option<Step> {
    let options = voters.iter().map(|voter| (Cost::of(&without(voters, voter)), voter.node));
    let safe = options.filter(|(cost, _)| 2 * cost.offline + 1 < voters.len());
    let (_, node) = safe.min_by_key(|&(cost, node)| (cost, node == observed.leader, Reverse(node)))?;
    Some(if node == observed.leader { Step::TransferLeadership } else { Step::Demote { node } })
}

/// Promotes the learner that would best replace a voter. A voter that is merely offline is probably rebooting, so only
/// ineligible voters are replaced until it returns. Mere improvements wait for a quiet period, since round trips vary
/// with load.
fn replace(voters: &[&RaftMember], learners: &[&RaftMember], is_settled: bool) -> Option<Step> {
    let current = Cost::of(voters);
    let swaps = learners.iter().flat_map(|learner| {
        voters.iter().map(move |voter| (Cost::of(&with(&without(voters, voter), learner)), learner.node))
    });
    let (cost, node) = swaps.min()?;
    (cost.ineligible < current.ineligible || (is_settled && current.offline == 0 && cost < current))
        .then_some(Step::Promote { node })
}

/// Moves leadership off a node in maintenance, provided that its successor will keep it.
fn leave_maintenance(observed: &Observation, voters: &[&RaftMember]) -> Option<Step> {
    let leader = voters.iter().find(|voter| voter.node == observed.leader && voter.mode == Mode::Maintenance)?;
    let mut online = without(voters, leader);
    online.retain(|voter| voter.matched.is_some());
    let is_stable = !online.is_empty() && online.iter().all(|voter| voter.mode == Mode::InService);
    is_stable.then_some(Step::TransferLeadership)
}

fn with<'a>(voters: &[&'a RaftMember], added: &'a RaftMember) -> Vec<&'a RaftMember> {
    voters.iter().copied().chain([added]).collect()
}

fn without<'a>(voters: &[&'a RaftMember], removed: &RaftMember) -> Vec<&'a RaftMember> {
    voters.iter().copied().filter(|voter| voter.node != removed.node).collect()
}

#[cfg(test)]
mod tests {
    use consensus::Vote;

    use super::super::plan::tests::{observed, raft_member};
    use super::*;

    /// Returns a cluster whose first `voters` nodes vote.
    fn cluster(nodes: u64, voters: u64) -> Observation {
        let member = |id| raft_member(id, if id <= voters { Vote::Voter } else { Vote::Learner }, 1000);
        observed(&[], (1..=nodes).map(member).collect())
    }

    /// Applies all steps, checking that a majority stays online, and returns the voters.
    fn settle(now: &mut Observation) -> Vec<u64> {
        for _ in 0..30 {
            let voters: Vec<_> = now.members.iter().filter(|member| member.is_voter()).cloned().collect();
            let online: Vec<_> =
                voters.iter().filter(|voter| voter.matched.is_some()).map(|voter| voter.node).collect();
            assert!(2 * online.len() > voters.len(), "{now:?}");
            let index = |node: types::NodeId| usize::try_from(node.0).unwrap() - 1;
            match next_step(now) {
                None => return voters.iter().map(|voter| voter.node.0).collect(),
                Some(Step::Promote { node }) => now.members[index(node)].vote = Vote::Voter,
                Some(Step::Demote { node }) => now.members[index(node)].vote = Vote::Learner,
                Some(_) => now.leader = *online.iter().rfind(|node| **node != now.leader).unwrap(),
            }
        }
        panic!("the voters do not converge: {now:?}");
    }

    #[test]
    fn voters_follow_the_size_of_the_cluster() {
        assert_eq!([1, 2, 3, 4, 5, 6, 7].map(|nodes| settle(&mut cluster(nodes, 1)).len()), [1, 1, 3, 3, 5, 5, 5]);
        let mut now = cluster(7, 5);
        let counts = [0, 1, 2, 3, 4, 5].map(|index| {
            now.members[index].mode = Mode::Draining;
            settle(&mut now).len()
        });
        assert_eq!((counts, settle(&mut now)), ([5, 5, 3, 3, 1, 1], vec![7]));
    }

    #[test]
    fn voter_is_replaced_when_out_but_not_when_down() {
        let mut now = cluster(4, 3);
        (now.members[1].health, now.members[1].matched) = (Health::Down, None);
        assert_eq!(settle(&mut now), [1, 2, 3]);
        now.members[1].health = Health::Out;
        now.members[3].matched = Some(10);
        assert_eq!(settle(&mut now), [1, 2, 3], "the learner is lagging");
        now.members[3].matched = Some(1000);
        assert_eq!(settle(&mut now), [1, 3, 4]);
    }

    #[test]
    fn single_voter_waits_for_two_learners() {
        let mut now = cluster(3, 1);
        now.members[2].matched = None;
        assert_eq!(settle(&mut now), [1]);
    }

    #[test]
    fn shrinking_keeps_a_majority_online() {
        let mut now = cluster(3, 3);
        (now.members[1].mode, now.members[2].matched) = (Mode::Draining, None);
        assert_eq!(settle(&mut now), [1]);
    }

    #[test]
    fn voters_spread_over_locations_and_avoid_distant_nodes() {
        let mut now = cluster(5, 3);
        for (member, location) in now.members.iter_mut().zip(["tokyo", "tokyo", "osaka", "orbit", "kyoto"]) {
            (member.location, member.is_distant) = (location.to_owned(), location == "orbit");
        }
        assert_eq!(settle(&mut now), [1, 3, 5]);
    }

    #[test]
    fn distant_voter_is_demoted_only_after_a_quiet_period() {
        let mut now = cluster(5, 5);
        (now.members[4].is_distant, now.is_settled) = (true, false);
        assert_eq!(settle(&mut now).len(), 5);
        now.is_settled = true;
        assert_eq!(settle(&mut now), [1, 2, 3]);
    }

    #[test]
    fn leader_in_maintenance_steps_down_but_keeps_its_vote() {
        let mut now = cluster(4, 3);
        now.members[0].mode = Mode::Maintenance;
        assert_eq!((settle(&mut now), now.leader.0), (vec![1, 2, 3], 3));
    }
}
