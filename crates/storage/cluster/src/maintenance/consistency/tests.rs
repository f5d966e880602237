//! Tests of the divergence verdict.

use super::*;

/// Evaluates one character per replica node: equal letters for equal states, a space for unreadable rows, a dot for no
/// response.
fn verdict(before: &Suspects, found: &str, passes: u8) -> Suspects {
    let sample = |state: char| {
        let rows = if state == ' ' { Bytes::new() } else { Bytes::from(state.to_string()) };
        v1::StateSample { index: 7, written: Bytes::from_static(b"written"), rows }
    };
    let node = |(id, state): (u64, char)| {
        let node = Some(v1::Node { id, ..v1::Node::default() });
        let state_samples = if state == '.' { Vec::new() } else { vec![sample(state)] };
        v1::NodeStatus { node, state_samples, ..v1::NodeStatus::default() }
    };
    let nodes: Vec<_> = (1..).zip(found.chars()).map(node).collect();
    let replica_nodes = (1..).zip(found.chars()).map(|(id, _)| NodeId(id)).collect();
    evaluate(before, &samples_at(&nodes, 7), &replica_nodes, passes)
}

fn suspects<const COUNT: usize>(nodes: [u64; COUNT], is_outvoted: bool) -> Suspects {
    nodes.map(|node| (NodeId(node), Divergence { is_outvoted, passes: 0 })).into()
}

#[test]
fn majority_of_responding_nodes_is_correct() {
    let none = Suspects::new();
    for (found, expected) in [
        ("aaa", none.clone()),
        ("a..", none.clone()),
        ("aa.", none.clone()),
        ("aba", suspects([2], true)),
        ("a a", suspects([2], true)),
        ("baa..", suspects([1], true)),
        ("ab.", suspects([1, 2], false)),
        ("abc", suspects([1, 2, 3], false)),
        ("  a", suspects([1, 2, 3], false)),
        ("aabb", suspects([1, 2, 3, 4], false)),
    ] {
        assert_eq!(verdict(&none, found, 0), expected, "{found:?}");
    }
}

#[test]
fn node_is_cleared_after_full_clean_scan() {
    let found = verdict(&Suspects::new(), "aab", 0);
    let once = verdict(&found, "aaa", 1);
    assert_eq!(once.keys().collect::<Vec<_>>(), [&NodeId(3)], "the first scan is only partial");
    assert_eq!(verdict(&once, "aab", 1), found, "it differs again");
    assert_eq!(verdict(&once, "aaa", 0), once);
    assert_eq!(verdict(&once, "aaa", 1), Suspects::new());
}

#[test]
fn offline_node_stays_divergent_and_replaced_node_is_dropped() {
    let found = verdict(&Suspects::new(), "aab", 0);
    assert_eq!(verdict(&found, "aa.", PASSES), found);
    assert_eq!(verdict(&found, "aa", PASSES), Suspects::new());
}

#[test]
fn later_majority_resolves_tie() {
    let undecided = verdict(&Suspects::new(), "ab.", 0);
    assert_eq!(verdict(&undecided, "aba", 0), suspects([2], true));
    assert_eq!(verdict(&suspects([2], true), "ab.", 0)[&NodeId(2)], Divergence { is_outvoted: true, passes: 0 });
}

#[test]
fn divergent_leader_transfers_leadership_once() {
    let mut leader = LeaderState::default();
    assert!(!leader.should_transfer(false));
    assert!(leader.should_transfer(true));
    assert!(!leader.should_transfer(true), "no other node took over");
    assert!(LeaderState::default().should_transfer(true), "it had diverged before it was elected");
}
