//! Cloning a file while another client modifies it.

use client::Session;
use types::Lin;

use crate::cluster::{Cluster, content, read, target};

const EXTENT_LENGTH: u64 = 8192;

/// Creates a sparse file with the given number of blocks, and returns its LIN and content.
async fn sparse_file(session: &Session, (name, seed): (&str, u64), extents: u64) -> (Lin, Vec<u8>) {
    let mut writer = session.write_file(target(name));
    for index in 0..extents {
        let bytes = content(10 * seed + index, usize::try_from(EXTENT_LENGTH).unwrap());
        writer.write(2 * index * EXTENT_LENGTH, &bytes).await.unwrap();
    }
    let lin = writer.finish().await.unwrap().lin;
    (lin, read(session.client(), lin).await)
}

#[tokio::test]
async fn clone_is_a_point_in_time_copy() {
    // Swap in a longer or shorter file before each of the three clone operations.
    for (exchanged, extents) in [(0, 4), (0, 2), (1, 4), (1, 2), (2, 4), (2, 3)] {
        let cluster = Cluster::start();
        let session = cluster.session().await;
        let (file, _) = sparse_file(&session, ("file", 1), 3).await;
        let (other, expected) = sparse_file(&session, ("other", 2), extents).await;
        {
            let mut state = cluster.state();
            (state.extents_per_clone, state.exchanges) = (1, Some((exchanged..exchanged + 1, [file, other])));
        }

        let created = session.clone_file(file, None, target("clone")).await.unwrap();

        assert!(
            read(session.client(), created.lin).await == expected,
            "swapped before operation {exchanged}, {extents} extents"
        );
        assert_eq!(cluster.state().files.len(), 3, "partial clones are removed");
    }
}

#[tokio::test]
async fn single_step_clone_tolerates_concurrent_changes() {
    let cluster = Cluster::start();
    let session = cluster.session().await;
    let (file, _) = sparse_file(&session, ("file", 1), 3).await;
    let (other, bytes) = sparse_file(&session, ("other", 2), 3).await;
    cluster.state().exchanges = Some((0..usize::MAX, [file, other]));

    let created = session.clone_file(file, None, target("clone")).await.unwrap();

    assert!(read(session.client(), created.lin).await == bytes);
    assert_eq!(cluster.state().clones, 1);
}

#[tokio::test]
async fn clone_of_constantly_changing_file_fails() {
    let cluster = Cluster::start();
    let session = cluster.session().await;
    let (file, _) = sparse_file(&session, ("file", 1), 3).await;
    let (other, _) = sparse_file(&session, ("other", 2), 3).await;
    {
        let mut state = cluster.state();
        (state.extents_per_clone, state.exchanges) = (1, Some((0..usize::MAX, [file, other])));
    }

    let error = session.clone_file(file, None, target("clone")).await.unwrap_err();

    assert_eq!(error.code().as_str(), "clone_conflict", "{error}");
    assert_eq!(cluster.state().files.len(), 2, "partial clones are removed");
}
