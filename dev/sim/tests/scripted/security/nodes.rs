//! Whoever has the credentials of a running node, such as its lender.

use std::fs;

use sim::cluster::{Cluster, Runtime, eventually, simulate};
use tonic::Code;
use wire::{Authority, ClientTls, Endpoint, Identity, peer, v1};

use crate::support::write_random;

#[test]
fn a_lent_node_reads_live_files_until_it_is_removed() {
    simulate(|| {
        wire::install_crypto_provider();
        let cluster = Cluster::start(2).unwrap();
        let cli = cluster.cli(1);
        cli.ok("cluster init --bootstrap-expect 1");
        cluster.join(2, 1).unwrap();
        cluster.wait_until_ready().unwrap();
        fs::create_dir(cluster.path("site")).unwrap();
        cli.add_site("file://DIR/site");
        write_random(&cluster.path("file"), 20_000);
        cli.ok("fs put DIR/file /file");
        cli.all_ok(&["policy create p --site cloud /", "backup run p", "fs tier /file --kit DIR/kit"]);
        let repository =
            cli.json("site show cloud")["repository"].as_str().unwrap().parse::<types::RepositoryId>().unwrap();
        let read = |name: &str| fs::read_to_string(cluster.path("n2/data/keystore").join(name)).unwrap();
        let tls = ClientTls {
            server_name: format!("{}.holdfast", cli.json("cluster status")["cluster"].as_str().unwrap()),
            authority: Authority(read("authority.crt")),
            identity: Some(Identity::new(read("node.crt"), read("node.key").into())),
        };
        let endpoint = Endpoint::Tcp { address: cluster.nodes()[0].address().to_string(), tls };
        let runtime = Runtime::on(cluster.nodes()[1].machine());
        let to = runtime.block_on(endpoint.connect()).unwrap();
        let fetch = |names: Vec<String>| {
            let fetched = runtime.block_on(to.keys().fetch(peer::FetchKeysRequest { names }));
            fetched
                .map(|fetched| fetched.into_inner().secrets.into_iter().map(|secret| secret.name).collect::<Vec<_>>())
        };
        fs::write(cluster.path("note"), "confidential").unwrap();
        cli.ok("fs put DIR/note /note");
        let lins = vec![cli.json("fs stat /note")["lin"].as_u64().unwrap()];
        let read_file = || {
            let request = v1::DescribeRequest { lins: lins.clone(), with_content: true, ..Default::default() };
            runtime.block_on(to.namespace().describe(request)).map(|described| format!("{:?}", described.get_ref()))
        };

        let metadata_keys = format!("repository/{repository}");
        let wanted = vec!["authority".to_owned(), format!("read-key/{repository}"), metadata_keys.clone()];
        assert_eq!(
            fetch(wanted.clone()).unwrap(),
            ["authority".to_owned(), metadata_keys],
            "the second of two nodes gets the CA's key, but not the site's private key"
        );
        assert!(read_file().unwrap().contains("confidential"));
        let denied = [
            runtime.block_on(to.users().create(v1::CreateUserRequest::default())).map(drop),
            runtime.block_on(to.sites().read_key_objects(v1::ReadKeyObjectsRequest::default())).map(drop),
            runtime.block_on(to.tiering().grant_keys(v1::GrantKeysRequest::default())).map(drop),
        ];
        assert_eq!(denied.map(|result| result.unwrap_err().code()), [Code::PermissionDenied; 3]);

        cli.all_ok(&["pool set default --replicas 1", "node remove n2"]);
        eventually("the removed node to be refused", || fetch(wanted.clone()).is_err() && read_file().is_err());
    });
}
