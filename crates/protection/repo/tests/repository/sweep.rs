//! What a sweep keeps when commits are forged with a node's keys.

use std::time::Duration;

use repo::{
    CommitKind, KeyObject, Manifest, NewCommit, Opened, PassphraseCost, Repository, SweepOptions, SweepReport, mirror,
};
use runtime::Seed;
use types::Timestamp;

use crate::fixture::{Fixture, PASSPHRASE, REPOSITORY};

const DAY: Duration = Duration::from_hours(24);

fn day(number: u32) -> Timestamp {
    Timestamp { seconds: 1_800_000_000, nanoseconds: 0 }.plus(DAY * number)
}

/// The site reports no upload times, so a commit's own time stands for that.
async fn commit(fixture: &Fixture, kind: CommitKind, on_day: u32, manifest: &Manifest) {
    let listed = fixture.open().await.list().await.unwrap();
    let writer = fixture.writer(2, (10 + u64::from(on_day)) << 32);
    let mut commit = NewCommit::after(listed.head_state(), REPOSITORY, writer, kind, day(on_day));
    commit.manifest = manifest.clone();
    fixture.publish(commit).await;
}

async fn sweep(repository: Repository<Opened>, grace: Duration, on_day: u32) -> SweepReport {
    let options = SweepOptions { grace, now: day(on_day), dry_run: false };
    repository.list().await.unwrap().sweep(options).await.unwrap()
}

async fn data_objects(fixture: &Fixture) -> usize {
    fixture.site.list("objects/", None, 1000).await.unwrap().len()
}

async fn with_backups() -> (Fixture, Manifest, usize) {
    let (fixture, _) = Fixture::with_two_backups_of(1, 6, &[5000]).await;
    let manifest = fixture.open().await.list().await.unwrap().manifest().clone();
    let objects = data_objects(&fixture).await;
    assert!(objects > 0);
    (fixture, manifest, objects)
}

#[tokio::test]
async fn backups_that_a_prune_dropped_and_a_later_commit_listed_get_a_whole_grace_period() {
    let (fixture, manifest, objects) = with_backups().await;
    commit(&fixture, CommitKind::Prune, 0, &Manifest::default()).await;
    commit(&fixture, CommitKind::Catalog, 1, &manifest).await;
    commit(&fixture, CommitKind::Catalog, 20, &Manifest::default()).await;
    commit(&fixture, CommitKind::Prune, 21, &Manifest::default()).await;

    sweep(fixture.open().await, 7 * DAY, 26).await;
    assert_eq!(data_objects(&fixture).await, objects);
    let listed = fixture.open().await.list_at(4).await.unwrap();
    assert_eq!(listed.backups().len(), 2);
    for name in listed.referenced().await.unwrap() {
        fixture.site.size(&name.to_string()).await.unwrap();
    }
    sweep(fixture.open().await, 7 * DAY, 27).await;
    assert_eq!(data_objects(&fixture).await, 0);
}

#[tokio::test]
async fn backups_that_a_commit_drops_early_are_kept_for_the_soft_delete_period() {
    for is_deleted_first in [false, true] {
        let (fixture, mut manifest, objects) = with_backups().await;
        manifest.soft_delete.set_period(7 * DAY, day(0));
        if is_deleted_first {
            (1..=2).for_each(|backup| manifest.delete(types::Epoch(backup), day(1)));
        }
        commit(&fixture, CommitKind::Catalog, 0, &manifest).await;
        for on_day in [1, 4, 7, 8] {
            commit(&fixture, CommitKind::Prune, on_day, &Manifest::default()).await;
            // Neither the grace period nor the clock of the sweep matters.
            sweep(fixture.open().await, Duration::ZERO, 1000).await;
            assert_eq!(data_objects(&fixture).await, if on_day < 8 { objects } else { 0 }, "day {on_day}");
        }
    }
}

/// A verification that began before the prune may upload again the mirror that the sweep has just deleted.
#[tokio::test]
async fn lone_mirror_is_damage_only_until_a_prune_has_released_its_commit() {
    let (fixture, manifest, _) = with_backups().await;
    let older = fixture.open().await.list().await.unwrap().head_state().unwrap().commit.name().to_string();
    commit(&fixture, CommitKind::Catalog, 0, &manifest).await;
    fixture.site.delete(&older).await.unwrap();
    let damage = async || fixture.open().await.list().await.unwrap().take_damage();
    assert_eq!(Vec::from_iter(damage().await.into_iter().map(|damage| damage.name)), [older.as_str()]);
    commit(&fixture, CommitKind::Prune, 1, &manifest).await;
    assert_eq!(damage().await, []);
    sweep(fixture.open().await, Duration::ZERO, 2).await;
    assert!(fixture.site.size(&mirror::names(&older)[1]).await.is_err());
}

#[tokio::test]
async fn sweep_with_other_keys_deletes_nothing() {
    let (fixture, _, objects) = with_backups().await;
    let keys = KeyObject::create(REPOSITORY, PASSPHRASE, PassphraseCost::MIN, &Seed::fixed(99)).unwrap().keys.writer;
    let writer = fixture.writer(9, 0);
    let prune = NewCommit::after(None, REPOSITORY, writer, CommitKind::Prune, day(0));
    let ticket = prune.prepare(&fixture.site, &keys, &fixture.seed).await.unwrap();
    mirror::put(&fixture.site, &ticket.commit.name, ticket.bytes).await.unwrap();

    let repository = Repository::with_keys(&fixture.site, REPOSITORY, &keys);
    let options = SweepOptions { grace: Duration::ZERO, now: Default::default(), dry_run: false };
    repository.sweep_without_commit(&[], writer, &std::collections::BTreeSet::new(), options).await.unwrap();
    let report = sweep(repository, Duration::ZERO, 1000).await;
    assert!(report.deferral.unwrap().contains("does not authenticate"));
    assert_eq!(data_objects(&fixture).await, objects);
}
