//! The states of the nodes are compared with one another.

use namespace::{Family, damage};
use types::NodeId;
use wire::v1;

use crate::daemons::Daemons;

/// Writes a row into the state of a node that does not run: no operation did, and nobody ever looks for it.
fn damage_the_state(daemons: &Daemons, number: usize) {
    damage::put_row(&daemons.state_store(number), Family::Xattr, &[u8::MAX; 10], b"damage").unwrap();
}

/// The numbers of the processes whose state is shown to differ.
fn differing(status: &v1::ClusterStatus) -> Vec<usize> {
    (0..).zip(&status.nodes).filter(|(_, node)| node.state_differs).map(|(number, _)| number).collect()
}

/// Waits until three nodes have been compared since they started.
async fn compared(daemons: &Daemons) -> v1::ClusterStatus {
    let client = daemons.client(0).await;
    let judged = || async {
        let status = client.status().await.map_err(|error| error.to_string())?;
        // With the second comparison, the first one has been judged.
        let nodes = status.nodes.iter().filter(|node| node.state_samples.len() > 1).count();
        if nodes == 3 { Ok(status) } else { Err(format!("{status:?}")) }
    };
    daemons.until("the states are compared", judged).await
}

/// Waits until just these processes are shown to differ.
async fn shown(daemons: &Daemons, expected: &[usize]) -> v1::ClusterStatus {
    let client = daemons.client(0).await;
    let look = || async {
        let status = client.status().await.map_err(|error| error.to_string())?;
        if differing(&status) == expected { Ok(status) } else { Err(format!("{status:?}")) }
    };
    daemons.until("what differs is shown", look).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_whose_state_went_wrong_on_its_disk_is_shown_and_no_other_is() {
    let mut daemons = Daemons::start(3);
    daemons.form().await;
    let untouched = compared(&daemons).await;
    assert!(differing(&untouched).is_empty(), "{untouched:?}");

    assert!(daemons.terminate(2).success(), "{}", daemons.logs());
    damage_the_state(&daemons, 2);
    daemons.spawn(2);
    let status = shown(&daemons, &[2]).await;
    let advice = format!("`holdfast cluster replace {}`", status.nodes[2].node.as_ref().unwrap().id);
    assert!(status.warnings.iter().any(|line| line.contains(&advice)), "{:?}", status.warnings);
    let counted = || async {
        let figures = daemons.figures(0).await?;
        if figures.contains("holdfast_cluster_differing_states 1\n") { Ok(()) } else { Err(figures) }
    };
    daemons.until("the figure tells it", counted).await;
}

/// Nobody can find the difference again: the node that has it stays away, until another one has taken its place.
#[tokio::test(flavor = "multi_thread")]
async fn a_difference_is_known_after_a_restart_of_all_nodes_until_the_node_is_replaced() {
    let mut daemons = Daemons::start(4);
    daemons.form_of(3).await;
    let token = daemons.client(0).await.create_tokens(1).await.unwrap().remove(0);
    daemons.join(3, &token).await;
    assert!(daemons.terminate(2).success(), "{}", daemons.logs());
    damage_the_state(&daemons, 2);
    daemons.spawn(2);
    shown(&daemons, &[2]).await;

    for number in [2, 0, 1, 3] {
        daemons.terminate(number);
    }
    [0, 1, 3].iter().for_each(|number| daemons.spawn(*number));
    let restarted = compared(&daemons).await;
    assert_eq!(differing(&restarted), [2], "{restarted:?}");

    let client = daemons.client(0).await;
    let lost = NodeId(restarted.nodes[2].node.as_ref().unwrap().id);
    let plan = client.plan_replacement(lost, None, &[]).await.unwrap();
    client.reassign_replicas(plan.replicas).await.unwrap();
    shown(&daemons, &[]).await;
}
