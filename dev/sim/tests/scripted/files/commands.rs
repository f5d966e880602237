//! File operations across nodes.

use std::fs;

use sim::cluster::{Cluster, simulate};

#[test]
fn file_written_on_one_node_is_readable_on_the_others() {
    simulate(|| {
        let cluster = Cluster::formed(3).unwrap();
        let bytes: Vec<u8> = (0..3_000_000_u32).map(|number| (number % 251) as u8).collect();
        fs::write(cluster.path("file"), &bytes).unwrap();
        let local = cluster.path("file").display().to_string();

        cluster.cli(1).ok(&["fs", "put", &local, "/file"]);

        assert!(cluster.cli(2).bytes("fs cat /file") == bytes);
        assert!(cluster.cli(3).bytes("fs cat /file") == bytes);
    });
}

#[test]
fn put_over_quota_exits_with_the_quota_code() {
    simulate(|| {
        let cluster = Cluster::formed(1).unwrap();
        let cli = cluster.cli(1);
        let local = cluster.path("file").display().to_string();
        cli.ok(&["quota", "set", "--user", &rustix::process::geteuid().as_raw().to_string(), "--bytes", "10B"]);
        // Small files are batched; large ones are streamed.
        for size in [100, 3_000_000] {
            fs::write(&local, vec![7; size]).unwrap();
            let put = cli.run(&["fs", "put", &local, "/file"]);
            assert_eq!(put.code, Some(12), "{}", put.stderr);
        }
    });
}
