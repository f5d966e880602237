//! Whether a volume says that somebody has to look what it lacks.

use blockstore::BlockStore;

use crate::support::{Dir, close, noisy_block};

const LENGTH: usize = 1000;

async fn put(store: &BlockStore, sequence: u64) {
    store.put(vec![noisy_block(sequence, LENGTH)]).await.unwrap();
}

#[tokio::test]
async fn a_volume_whose_index_was_begun_anew_has_to_be_compared_until_that_is_done() {
    let dir = Dir::new();
    let store = dir.open().await;
    assert!(store.is_reconciled().await.unwrap(), "a new volume lacks nothing");
    put(&store, 1).await;
    close(store).await;
    dir.lose_index();
    let store = dir.open().await;
    assert!(!store.is_reconciled().await.unwrap() && !store.usage().await.unwrap().is_reconciled);
    store.begin_reconciliation().await.unwrap();
    close(store).await;

    let store = dir.open().await;
    assert!(!store.is_reconciled().await.unwrap(), "it was only begun");
    store.end_reconciliation(7).await.unwrap();
    assert!(store.usage().await.unwrap().is_reconciled);
    close(store).await;
    assert!(dir.open().await.is_reconciled().await.unwrap());
}

#[tokio::test]
async fn what_was_lost_since_a_comparison_began_has_the_last_word() {
    let dir = Dir::new();
    let store = dir.open().await;
    put(&store, 1).await;
    store.begin_reconciliation().await.unwrap();
    close(store).await;
    dir.lose_index();
    let store = dir.open().await;
    store.end_reconciliation(7).await.unwrap();
    assert!(!store.is_reconciled().await.unwrap());
}

/// A disk that loses its power may lose what it had told to be synced. Back to a place where a record ends, nothing on it
/// says so: the index that it has is from before.
#[tokio::test]
async fn a_volume_that_was_not_closed_has_to_be_compared_though_it_looks_whole() {
    let dir = Dir::new();
    let end = || dir.last_segment().metadata().unwrap().len();
    let store = dir.open().await;
    put(&store, 1).await;
    close(store).await;
    let mut ends = vec![end()];
    let store = dir.open().await;
    for sequence in [2, 3] {
        put(&store, sequence).await;
        ends.push(end());
    }
    for (blocks, end) in (1..).zip(ends) {
        // It is open, so this is what a loss of power leaves.
        let crashed = dir.copy();
        crashed.files.open_update(&crashed.last_segment()).unwrap().set_len(end).unwrap();
        let store = crashed.open().await;
        assert_eq!((store.recovery().cut_bytes, store.recovery().damaged_bytes), (0, 0));
        assert_eq!(store.usage().await.unwrap().blocks, blocks);
        assert!(!store.is_reconciled().await.unwrap(), "{blocks} blocks are left");
        close(store).await;
    }
    close(store).await;
    assert!(dir.open().await.is_reconciled().await.unwrap(), "nothing happened to the volume itself");
}

#[tokio::test]
async fn a_volume_whose_log_ends_elsewhere_than_when_it_was_closed_has_to_be_compared() {
    let older_index = Dir::new();
    let store = older_index.open().await;
    put(&store, 1).await;
    close(store).await;
    let earlier = older_index.copy();
    let first = older_index.last_segment().metadata().unwrap().len();
    let store = older_index.open().await;
    put(&store, 2).await;
    close(store).await;
    let lost_end = older_index.copy();
    older_index.put_back_index_of(&earlier);
    lost_end.files.open_update(&lost_end.last_segment()).unwrap().set_len(first).unwrap();

    for dir in [older_index, lost_end] {
        let store = dir.open().await;
        assert!(!store.is_reconciled().await.unwrap());
        close(store).await;
    }
}

#[tokio::test]
async fn when_a_volume_was_compared_is_known_after_it_was_opened_again() {
    let dir = Dir::new();
    let store = dir.open().await;
    assert_eq!(store.reconciled_seconds().await.unwrap(), None);
    store.end_reconciliation(1_700_000_000).await.unwrap();
    assert!(store.is_reconciled().await.unwrap());
    close(store).await;
    assert_eq!(dir.open().await.reconciled_seconds().await.unwrap(), Some(1_700_000_000));
}

#[tokio::test]
async fn a_comparison_does_not_count_if_another_one_was_required_meanwhile() {
    let dir = Dir::new();
    let store = dir.open().await;
    store.begin_reconciliation().await.unwrap();
    store.require_reconciliation().await.unwrap();
    store.end_reconciliation(7).await.unwrap();
    assert_eq!((store.is_reconciled().await.unwrap(), store.reconciled_seconds().await.unwrap()), (false, None));
    store.begin_reconciliation().await.unwrap();
    store.end_reconciliation(8).await.unwrap();
    assert_eq!((store.is_reconciled().await.unwrap(), store.reconciled_seconds().await.unwrap()), (true, Some(8)));
}
