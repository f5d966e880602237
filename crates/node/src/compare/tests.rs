//! Who is found to differ.

use super::*;

/// What nodes found, by number: equal letters for equal states, a space for rows that cannot be read, and a dot for a node
/// that did not answer. All of them have replicas, and no other node has.
fn judged(before: &Suspects, found: &str, passes: u8) -> Suspects {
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
    let holders = (1..).zip(found.chars()).map(|(id, _)| NodeId(id)).collect();
    judge(before, &answers(&nodes, 7), &holders, passes)
}

fn suspects<const COUNT: usize>(nodes: [u64; COUNT], is_outvoted: bool) -> Suspects {
    nodes.map(|node| (NodeId(node), Suspicion { is_outvoted, passes: 0 })).into()
}

#[test]
fn right_is_what_more_than_half_of_those_have_that_answered() {
    let nobody = Suspects::new();
    for (found, expected) in [
        ("aaa", nobody.clone()),
        ("a..", nobody.clone()),
        ("aa.", nobody.clone()),
        ("aba", suspects([2], true)),
        ("a a", suspects([2], true)),
        ("baa..", suspects([1], true)),
        ("ab.", suspects([1, 2], false)),
        ("abc", suspects([1, 2, 3], false)),
        ("  a", suspects([1, 2, 3], false)),
        ("aabb", suspects([1, 2, 3, 4], false)),
    ] {
        assert_eq!(judged(&nobody, found, 0), expected, "{found:?}");
    }
}

#[test]
fn a_node_is_trusted_again_when_all_rows_were_compared_since() {
    let found = judged(&Suspects::new(), "aab", 0);
    let once = judged(&found, "aaa", 1);
    assert_eq!(once.keys().collect::<Vec<_>>(), [&NodeId(3)], "the rows before the difference are still to come");
    assert_eq!(judged(&once, "aab", 1), found, "it differs again");
    assert_eq!(judged(&once, "aaa", 0), once);
    assert_eq!(judged(&once, "aaa", 1), Suspects::new());
}

#[test]
fn a_node_that_is_away_is_not_trusted_again_for_that_and_one_that_was_replaced_is_forgotten() {
    let found = judged(&Suspects::new(), "aab", 0);
    assert_eq!(judged(&found, "aa.", PASSES), found);
    assert_eq!(judged(&found, "aa", PASSES), Suspects::new());
}

#[test]
fn the_next_majority_tells_who_was_right() {
    let unclear = judged(&Suspects::new(), "ab.", 0);
    assert_eq!(judged(&unclear, "aba", 0), suspects([2], true));
    assert_eq!(judged(&suspects([2], true), "ab.", 0)[&NodeId(2)], Suspicion { is_outvoted: true, passes: 0 });
}

#[test]
fn a_leader_that_is_outvoted_hands_over_once_each_time_that_it_leads() {
    let mut leading = Leading::new();
    assert!(!leading.hands_over(false));
    assert!(leading.hands_over(true));
    assert!(!leading.hands_over(true), "no other node could lead");
    assert!(Leading::new().hands_over(true), "it was known to be outvoted before it was elected");
}

#[test]
fn an_admin_is_told_what_to_do() {
    assert!(advice(&suspects([5], true)).concat().contains("`holdfast cluster replace 5`"));
    assert!(advice(&suspects([1, 5], false)).concat().contains("no majority says which one is right: 1, 5."));
    assert!(advice(&Suspects::new()).is_empty());
}
