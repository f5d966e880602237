//! Files with very large metadata.

use bytes::Bytes;
use client::SmallFile;
use types::NewInode;
use wire::ErrorCode;

use crate::cluster::{Cluster, content, small, target};

fn with_xattrs(file: SmallFile, count: usize) -> SmallFile {
    let xattr = |number| (Bytes::from(format!("user.{number:04}")), Bytes::from(vec![7; 65_536]));
    let inode = NewInode { xattrs: (0..count).map(xattr).collect(), ..file.inode };
    SmallFile { inode, ..file }
}

#[tokio::test]
async fn batch_is_split_to_fit_log_entries() {
    let cluster = Cluster::start();
    let session = cluster.session().await;
    let file = |number| with_xattrs(small(&format!("file-{number}"), content(number, 100)), 10);

    let results = session.create_small_files((0..40).map(file).collect()).await.unwrap();

    assert!(results.iter().all(Result::is_ok), "{results:?}");
    assert_eq!((results.len(), cluster.state().files.len()), (40, 40));
    let longest = cluster.state().longest_request;
    assert!(longest < 8 << 20, "a request of {longest} bytes exceeds a log entry");
}

#[tokio::test]
async fn oversized_file_is_rejected_and_others_are_created() {
    let cluster = Cluster::start();
    let session = cluster.session().await;
    let files = vec![
        small("before", content(1, 10_000)),
        with_xattrs(small("too large", content(2, 10_000)), 200),
        small("after", content(3, 10_000)),
    ];

    let results = session.create_small_files(files).await.unwrap();

    let codes: Vec<_> =
        results.iter().map(|result| result.as_ref().err().map(|failure| failure.code.clone())).collect();
    assert_eq!(codes, [None, Some(ErrorCode::TooLarge), None]);
    assert_eq!(cluster.state().files.len(), 2);
}

#[tokio::test]
async fn oversized_streamed_file_is_rejected() {
    let cluster = Cluster::start();
    let session = cluster.session().await;
    let large = with_xattrs(small("too large", Vec::new()), 200);
    let mut target = target("too large");
    target.inode = large.inode;
    let mut writer = session.write_file(target);
    writer.write(0, &content(1, 100_000)).await.unwrap();
    let error = writer.finish().await.unwrap_err();
    assert_eq!(error.code(), ErrorCode::TooLarge);
    assert!(cluster.state().files.is_empty());
}
