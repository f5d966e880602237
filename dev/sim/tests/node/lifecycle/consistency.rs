//! State consistency checks.

use namespace::{Family, damage};
use wire::v1;

use crate::harness::{Daemons, simulate};

/// Writes a bogus row into the state store of a stopped node.
fn corrupt_state(daemons: &Daemons, number: usize) {
    damage::put_row(&daemons.state_store(number), Family::Xattr, &[u8::MAX; 10], b"damage").unwrap();
}

/// Returns the indexes of the nodes reported as divergent.
fn divergent(status: &v1::ClusterStatus) -> Vec<usize> {
    (0..).zip(&status.nodes).filter(|(_, node)| node.diverged).map(|(number, _)| number).collect()
}

/// Waits until `count` nodes have completed a consistency check since they started.
async fn wait_for_check(daemons: &Daemons, count: usize) -> v1::ClusterStatus {
    let client = daemons.client(0).await;
    let checked = || async {
        let status = client.status().await.map_err(|error| error.to_string())?;
        // The second check carries the verdict of the first.
        let nodes = status.nodes.iter().filter(|node| node.state_samples.len() > 1).count();
        if nodes == count { Ok(status) } else { Err(format!("{status:?}")) }
    };
    daemons.until("a consistency check completes", checked).await
}

/// Waits until exactly these nodes are reported as divergent.
async fn wait_for_divergent(daemons: &Daemons, expected: &[usize]) -> v1::ClusterStatus {
    let client = daemons.client(0).await;
    let look = || async {
        let status = client.status().await.map_err(|error| error.to_string())?;
        if divergent(&status) == expected { Ok(status) } else { Err(format!("{status:?}")) }
    };
    daemons.until("the divergence is reported", look).await
}

#[test]
fn only_divergent_node_is_reported_until_it_is_replaced() {
    simulate(async || {
        let mut daemons = Daemons::prepare(4, "");
        (0..3).for_each(|number| daemons.spawn(number));
        daemons.form_of(3).await;
        let token = daemons.client(0).await.create_tokens(1).await.unwrap().remove(0);
        let untouched = wait_for_check(&daemons, 3).await;
        assert!(divergent(&untouched).is_empty(), "{untouched:?}");

        assert!(daemons.terminate(2).await.success());
        corrupt_state(&daemons, 2);
        daemons.spawn(2);
        let status = wait_for_divergent(&daemons, &[2]).await;
        let advice = format!("`holdfast node remove {}`", status.nodes[2].node.as_ref().unwrap().name);
        assert!(status.alerts.iter().any(|alert| alert.remedy.contains(&advice)), "{:?}", status.alerts);
        let counted = || async {
            let metrics = daemons.metrics(0).await?;
            if metrics.contains(r#"holdfast_alert{code="node_diverged""#) { Ok(()) } else { Err(metrics) }
        };
        daemons.until("the metric reports it", counted).await;

        assert!(!daemons.wait_for_exit(2).await.success());

        // The divergent node stays offline, so the verdict must come from the replicated state.
        for number in [0, 1] {
            daemons.terminate(number).await;
        }
        (0..2).for_each(|number| daemons.spawn(number));
        let restarted = wait_for_check(&daemons, 2).await;
        assert_eq!(divergent(&restarted), [2], "{restarted:?}");

        daemons.spawn(3);
        daemons.join(3, &token).await;
        crate::blocks::repair::drain_third(&daemons).await;
        wait_for_divergent(&daemons, &[]).await;
    });
}
