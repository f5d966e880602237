//! Files that were overwritten in small pieces.

use std::fs;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

use sim::cluster::{Cluster, Runtime, simulate};

use crate::support::write_random;

/// Overwrites pages of `/image` and of its local copy: first many, which share packed blocks, then one, as a patch.
fn overwrite_pages(socket: PathBuf, local: &Path) {
    let seed = testkit::seed();
    let local = fs::File::options().write(true).open(local).unwrap();
    let page = |number: u64| {
        let mut bytes = vec![0; 4096];
        seed.fill(&mut bytes);
        local.write_all_at(&bytes, number * 4096).unwrap();
        client::Piece { offset: number * 4096, bytes: bytes.into() }
    };
    Runtime::new().unwrap().block_on(async {
        let endpoints = vec![wire::Endpoint::Unix(socket)];
        let client =
            client::Client::connect(client::Options::new(endpoints, runtime::Tasks::new("test"))).await.unwrap();
        let session = client.open_session("test").await.unwrap();
        let path = client::FilePath::new("/image").unwrap();
        let lin = client.resolve(&path, client::LastLink::Keep, None).await.unwrap().lin;
        for ranges in [(0..300).map(|index| page(index * 5)).collect(), vec![page(7)]] {
            let mtime = types::Timestamp::default();
            let update = client::FileUpdate { lin, created_in: None, ranges, mtime, attributes: None };
            session.publish_update(session.stage(vec![update]).await.unwrap().remove(0)).await.unwrap();
        }
    });
}

#[test]
fn packed_blocks_and_patches_are_restored_and_recovered() {
    simulate(|| {
        let mut old_cluster = Cluster::formed(1).unwrap();
        let old = old_cluster.cli(1);
        write_random(&old.dir().join("image"), 6 << 20);
        fs::create_dir(old.dir().join("bucket")).unwrap();
        old.add_site("file://DIR/bucket");
        old.all_ok(&["fs put DIR/image /image", "policy create all --site cloud /", "backup run all"]);
        overwrite_pages(old_cluster.node(1).socket(), &old.dir().join("image"));
        old.ok("backup run all");
        old.ok("fsck");
        let expected = fs::read(old.dir().join("image")).unwrap();
        assert!(fs::read(old.download("restore --kit DIR/kit").join("image")).unwrap() == expected);
        for option in ["--no-adopt", "--instant"] {
            let cluster = Cluster::formed(1).unwrap();
            let new = cluster.cli(1).in_dir(old.dir());
            new.ok(&format!("cluster recover --kit DIR/kit {option}"));
            assert!(fs::read(new.download("fs get /image")).unwrap() == expected, "{option}");
            new.ok("fsck");
        }
    });
}
