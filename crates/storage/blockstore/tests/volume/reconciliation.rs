//! When a volume requires reconciliation.

use blockstore::{BlockStore, ReconcileEvent};

use crate::support::{Dir, close, noisy_block};

const LENGTH: usize = 1000;

async fn put(store: &BlockStore, sequence: u64) {
    store.put(vec![noisy_block(sequence, LENGTH)]).await.unwrap();
}

#[tokio::test]
async fn rebuilt_index_requires_reconciliation() {
    let dir = Dir::new();
    let store = dir.open().await;
    assert!(store.is_reconciled().await.unwrap(), "a new volume is reconciled");
    put(&store, 1).await;
    close(store).await;
    dir.delete_index();
    let store = dir.open().await;
    assert!(!store.is_reconciled().await.unwrap() && !store.usage().await.unwrap().is_reconciled);
    store.record_reconciliation(ReconcileEvent::Started).await.unwrap();
    close(store).await;

    let store = dir.open().await;
    assert!(!store.is_reconciled().await.unwrap(), "reconciliation did not complete");
    store.record_reconciliation(ReconcileEvent::Started).await.unwrap();
    store.record_reconciliation(ReconcileEvent::Completed(7)).await.unwrap();
    assert!(store.usage().await.unwrap().is_reconciled);
    close(store).await;
}

#[tokio::test]
async fn loss_invalidates_running_reconciliation() {
    let dir = Dir::new();
    let store = dir.open().await;
    put(&store, 1).await;
    store.record_reconciliation(ReconcileEvent::Started).await.unwrap();
    close(store).await;
    dir.delete_index();
    let store = dir.open().await;
    store.record_reconciliation(ReconcileEvent::Completed(7)).await.unwrap();
    assert!(!store.is_reconciled().await.unwrap());
}

/// On power loss a disk may drop synced records. If the cut falls on a record boundary, the log looks intact.
#[tokio::test]
async fn unclean_shutdown_requires_reconciliation() {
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
        // A copy of an open volume is a crash image.
        let crashed = dir.copy();
        crashed.files.open_update(&crashed.last_segment()).unwrap().set_len(end).unwrap();
        let store = crashed.open().await;
        assert_eq!((store.recovery().truncated_bytes, store.recovery().damaged_bytes), (0, 0));
        assert_eq!(store.usage().await.unwrap().blocks, blocks);
        assert!(!store.is_reconciled().await.unwrap(), "{blocks} blocks are left");
        close(store).await;
    }
    close(store).await;
}

/// It may be an older copy, which looks just like the original.
#[tokio::test]
async fn cleanly_closed_volume_requires_reconciliation() {
    let dir = Dir::new();
    let store = dir.open().await;
    put(&store, 1).await;
    close(store).await;
    assert!(!dir.open().await.is_reconciled().await.unwrap());
}

#[tokio::test]
async fn reopened_volume_is_suspect_only_from_a_loss_until_it_is_reconciled() {
    let is_suspect = async |store: &BlockStore| store.usage().await.unwrap().is_suspect;
    let dir = Dir::new();
    let mut store = dir.open().await;
    put(&store, 1).await;
    for _ in 0..2 {
        close(store).await;
        store = dir.open().await;
        store.record_reconciliation(ReconcileEvent::Started).await.unwrap();
        assert!(!is_suspect(&store).await);
    }
    store.record_reconciliation(ReconcileEvent::LossFound).await.unwrap();
    assert!(is_suspect(&store).await);
    close(store).await;

    let store = dir.open().await;
    store.record_reconciliation(ReconcileEvent::Started).await.unwrap();
    store.record_reconciliation(ReconcileEvent::LossFound).await.unwrap();
    assert!(is_suspect(&store).await);
    store.record_reconciliation(ReconcileEvent::Completed(7)).await.unwrap();
    assert!(!is_suspect(&store).await && store.is_reconciled().await.unwrap());
}

#[tokio::test]
async fn reconciliation_time_survives_reopen() {
    let dir = Dir::new();
    let store = dir.open().await;
    assert_eq!(store.reconciled_seconds().await.unwrap(), None);
    store.record_reconciliation(ReconcileEvent::Completed(1_700_000_000)).await.unwrap();
    assert!(store.is_reconciled().await.unwrap());
    close(store).await;
    assert_eq!(dir.open().await.reconciled_seconds().await.unwrap(), Some(1_700_000_000));
}

#[tokio::test]
async fn require_reconciliation_invalidates_running_one() {
    let dir = Dir::new();
    let store = dir.open().await;
    store.record_reconciliation(ReconcileEvent::Started).await.unwrap();
    store.record_reconciliation(ReconcileEvent::Required).await.unwrap();
    store.record_reconciliation(ReconcileEvent::Completed(7)).await.unwrap();
    assert_eq!((store.is_reconciled().await.unwrap(), store.reconciled_seconds().await.unwrap()), (false, None));
    store.record_reconciliation(ReconcileEvent::Started).await.unwrap();
    store.record_reconciliation(ReconcileEvent::Completed(8)).await.unwrap();
    assert_eq!((store.is_reconciled().await.unwrap(), store.reconciled_seconds().await.unwrap()), (true, Some(8)));
}
