//! Shared secrets reach exactly the nodes that need them (docs/protocols/storage-cluster.md#secrets).

use wire::v1;

use crate::harness::{Daemons, simulate, site_request};

fn has(daemons: &Daemons, number: usize, file: &str) -> bool {
    runtime::Files::real().exists(&daemons.home(number).join("disk/data/keystore").join(file)).expect("stat")
}

async fn wait_for_secrets(daemons: &Daemons) {
    let client = daemons.client(0).await;
    let poll = || async {
        let status = client.status().await.map_err(|error| error.to_string())?;
        let complete = status.nodes.iter().all(|node| node.reachable && node.missing_secrets.is_empty());
        if complete { Ok(()) } else { Err(format!("{status:?}")) }
    };
    daemons.until("every node has its secrets", poll).await;
}

#[test]
fn offline_node_fetches_site_keys_on_return() {
    simulate(async || {
        let mut daemons = Daemons::start(3);
        daemons.form().await;
        daemons.kill(2).await;
        let client = daemons.client(0).await;
        let site = client.add_site(site_request(&daemons, "cloud", 7)).await.unwrap();
        let file = format!("repository-{}.keys", site.repository);
        assert!(has(&daemons, 0, &file) && has(&daemons, 1, &file) && !has(&daemons, 2, &file));

        let again = client.add_site(site_request(&daemons, "cloud", 7)).await.unwrap_err();
        assert_eq!(again.kind(), types::ErrorKind::AlreadyExists, "{again}");

        daemons.spawn(2);
        // Poll the file: until the node applies the site, it reports no missing secret.
        let poll = || async { if has(&daemons, 2, &file) { Ok(()) } else { Err(String::new()) } };
        daemons.until("the node has the keys", poll).await;
        wait_for_secrets(&daemons).await;
        let tests = client.test_site(site.id).await.unwrap();
        assert_eq!(tests.len(), 3);
        assert!(tests.iter().all(|test| test.problem.is_none() && test.has_keys), "{tests:?}");
    });
}

#[test]
fn only_voters_receive_ca_key() {
    simulate(async || {
        let daemons = Daemons::start(4);
        daemons.form_of(3).await;
        wait_for_secrets(&daemons).await;
        assert!((0..3).all(|number| has(&daemons, number, "authority.key")));

        let tokens = daemons.client(2).await.create_tokens(1).await.unwrap();
        daemons.join(3, &tokens[0]).await;
        wait_for_secrets(&daemons).await;
        assert!(has(&daemons, 3, "gear.seed") && !has(&daemons, 3, "authority.key"));
        let rejected = daemons.client(3).await.create_tokens(1).await.unwrap_err();
        assert!(rejected.to_string().contains("authority"), "{rejected}");
    });
}

#[test]
fn site_with_mismatched_keys_leaves_nothing_behind() {
    simulate(async || {
        let daemons = Daemons::start(1);
        daemons.form().await;
        let client = daemons.client(0).await;
        let wrong = v1::AddSiteRequest { digest_key: vec![9; 32].into(), ..site_request(&daemons, "cloud", 7) };
        let rejected = client.add_site(wrong).await.unwrap_err();
        assert_eq!(rejected.kind(), types::ErrorKind::InvalidRequest, "{rejected}");
        assert!(client.sites().await.unwrap().is_empty());
        assert!(runtime::Files::real().list(&daemons.home(0).with_file_name("cloud")).unwrap().is_empty());
    });
}
