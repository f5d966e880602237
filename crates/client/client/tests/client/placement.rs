//! Block placement.

use std::collections::BTreeSet;

use client::SmallFile;
use types::{Create, Lin, PgId};

use crate::cluster::{Cluster, content, small, target};

fn groups(cluster: &Cluster, name: &str) -> BTreeSet<PgId> {
    let extents = cluster.state().extents(name);
    assert!(!extents.is_empty(), "{name} has blocks");
    extents.iter().map(|new| new.extent.pg).collect()
}

#[tokio::test]
async fn small_files_of_a_directory_share_a_group() {
    let cluster = Cluster::start();
    let session = cluster.session().await;
    let mut used = BTreeSet::new();
    // Together they stay below the 16 MiB after which a session moves on to further groups.
    for number in 100..107 {
        let parent = Lin(number);
        let [one, other, streamed] = ["one", "other", "streamed"].map(|name| format!("{name} in {number}"));
        let files = [&one, &other].map(|name| SmallFile { parent, ..small(name, content(number, 700_000)) });
        session.create_small_files(files.into()).await.unwrap();
        let mut writer = session.write_file(Create { parent, ..target(&streamed) });
        writer.write(0, &content(number, 900_000)).await.unwrap();
        writer.finish().await.unwrap();

        let of_directory = groups(&cluster, &one);
        assert_eq!(of_directory.len(), 1);
        for name in [other, streamed] {
            assert_eq!(groups(&cluster, &name), of_directory, "{name}");
        }
        used.extend(of_directory);
    }
    assert!(used.len() > 1, "directories are spread across groups");
}
