//! Directory leases between nodes, with a holder that is driven by hand.

use std::pin::pin;

use client::{ChangeResult, Client, Recalls, Session};
use types::{
    Account, Change, Create, FileKind, Headroom, LeaseMode, Limits, Lin, LogPosition, Name, NewInode, Outcome, Recall,
    Rename, RenameMode, Timestamp,
};
use wire::{Endpoint, ErrorCode};

use crate::api::listeners;
use crate::harness::{Daemons, new_file, simulate};

const FLUSH: Recall = Recall { directory: None, keep_shared: false };

/// A session with a lease on the root directory, by default an exclusive one.
struct Holder {
    session: Session,
    position: LogPosition,
}

impl Holder {
    async fn new(client: Client) -> Self {
        Self::with_mode(client, LeaseMode::Exclusive).await
    }

    async fn with_mode(client: Client, mode: LeaseMode) -> Self {
        let session = client.open_session("holder").await.unwrap();
        client.read_as(session.id());
        let mut holder = Self { session, position: LogPosition::default() };
        let acquire = Change::AcquireLeases { directories: vec![Lin::ROOT], mode };
        assert_eq!(holder.log(vec![acquire]).await, [Ok(Outcome::Leases(vec![Lin::ROOT]))]);
        holder
    }

    async fn log(&mut self, changes: Vec<Change>) -> Vec<ChangeResult> {
        let changes = changes.into_iter().map(|change| (now(), change)).collect();
        let results = self.session.apply_logged(Vec::new(), self.position, changes).await.unwrap();
        self.position.index += results.iter().flatten().count() as u64;
        results
    }

    /// Like [`Self::acknowledge`], and then completes the request.
    async fn answer<T>(&mut self, request: impl Future<Output = T>, recall: Recall, buffered: Vec<Change>) -> T {
        let mut request = pin!(request);
        self.acknowledge(&mut request, recall, buffered).await;
        request.await
    }

    /// Runs `request` until it causes `recall`. Then sends the `buffered` changes and the acknowledgement.
    async fn acknowledge(&mut self, request: impl Future, recall: Recall, mut buffered: Vec<Change>) {
        let recalled = async {
            loop {
                let Recalls { recalls, .. } = self.session.poll_recalls().await.unwrap();
                if !recalls.is_empty() {
                    return recalls;
                }
            }
        };
        tokio::select! {
            _ = request => panic!("the request did not wait for {recall:?}"),
            recalls = recalled => assert_eq!(recalls, [recall]),
        }
        buffered.push(Change::ReleaseLeases { recalls: vec![recall] });
        assert!(self.log(buffered).await.iter().all(Result::is_ok));
    }
}

fn now() -> Timestamp {
    Timestamp { seconds: runtime::Clock::real().wall().seconds, nanoseconds: 123 }
}

fn name(text: &str) -> Name {
    Name::new(text.to_owned()).unwrap()
}

fn create(parent: Lin, text: &str) -> Change {
    Change::Create(Create::new(parent, name(text), new_file()))
}

async fn names(client: &Client, snapshot: Option<types::SnapshotId>) -> Vec<String> {
    let (entries, _) = client.read_directory(Lin::ROOT, None, snapshot).await.unwrap();
    entries.iter().map(|entry| entry.name.to_string()).collect()
}

#[test]
fn reads_and_changes_of_others_wait_for_the_holders_log() {
    simulate(async || {
        let daemons = Daemons::start(3);
        daemons.form().await;
        let other = daemons.client(2).await.open_session("other").await.unwrap();
        let mkdir = Create::new(Lin::ROOT, name("free"), NewInode::new(FileKind::Directory, 0o755));
        let Outcome::Inode(free) = other.execute_one("mkdir", Change::Create(mkdir)).await.unwrap() else { panic!() };
        let mut holder = Holder::new(daemons.client(1).await).await;
        assert_eq!(names(holder.session.client(), None).await, ["free"]);
        other.execute_one("create", create(free.lin, "unaffected")).await.unwrap();
        assert_eq!(
            holder.session.poll_recalls().await.unwrap(),
            Recalls { epoch: 0, recalls: Vec::new(), access_version: 0 }
        );

        let downgrade = Recall { directory: Some(Lin::ROOT), keep_shared: true };
        let path = [name("a")];
        let lookup = other.client().lookup(Lin::ROOT, &path, None);
        let steps = holder.answer(lookup, downgrade, vec![create(Lin::ROOT, "a")]).await.unwrap();
        assert_eq!((steps[0].mtime.nanoseconds, steps[1].ctime.nanoseconds), (123, 123), "times are the holder's");
        let leases = other.client().leases().await.unwrap();
        let listed: Vec<_> =
            leases.iter().map(|it| (&it.path[..], it.mode(), it.label.as_str(), it.recalled)).collect();
        assert_eq!(listed, [(b"/".as_slice(), wire::v1::LeaseMode::Shared, "holder", false)]);

        // The last change conflicts with nothing, but would succeed if it overtook the rename.
        let rename = Rename {
            from_parent: Lin::ROOT,
            from_name: name("a"),
            to_parent: free.lin,
            to_name: name("moved"),
            mode: RenameMode::Replace,
        };
        let changes = other.execute(vec![create(free.lin, "first"), Change::Rename(rename), create(free.lin, "moved")]);
        let results = holder.answer(changes, Recall { keep_shared: false, ..downgrade }, Vec::new()).await.unwrap();
        let codes: Vec<_> = results.iter().map(|result| result.as_ref().err().map(|it| it.code.as_str())).collect();
        assert_eq!(codes, [None, None, Some("entry_exists")]);

        let again = Change::AcquireLeases { directories: vec![Lin::ROOT, free.lin], mode: LeaseMode::Exclusive };
        assert_eq!(holder.log(vec![again]).await, [Ok(Outcome::Leases(vec![free.lin]))], "the root is cooling down");
        assert_eq!(daemons.metric(2, "namespace_lease_recalls_total").await, Ok(2));
        assert_eq!(daemons.metric(2, "namespace_lease_revocations_total").await, Ok(0));
    });
}

#[test]
fn log_stops_at_a_rejection_and_ignores_repeats() {
    simulate(async || {
        let daemons = Daemons::start(1);
        daemons.form().await;
        let mut holder = Holder::new(daemons.client(0).await).await;
        let start = holder.position;
        let results = holder.log(["a", "a", "c"].map(|text| create(Lin::ROOT, text)).into()).await;
        assert!(
            matches!(&results[..], [Ok(Outcome::Inode(_)), Err(failure)] if failure.code.as_str() == "entry_exists")
        );
        assert_eq!(names(holder.session.client(), None).await, ["a"]);
        holder.position = start;
        let results = holder.log(["a", "b", "c"].map(|text| create(Lin::ROOT, text)).into()).await;
        assert!(
            matches!(&results[..], [Ok(Outcome::Done), Ok(Outcome::Inode(_)), Ok(Outcome::Inode(_))]),
            "{results:?}"
        );

        let connection = Endpoint::Unix(daemons.node(0).socket()).connect().await.unwrap();
        for _ in 0..2 {
            let reset = wire::v1::ResetLeasesRequest { session: holder.session.id().0, ..Default::default() };
            assert_eq!(connection.leases().reset(reset).await.unwrap().into_inner().epoch, 1);
        }
        assert_eq!(holder.session.client().leases().await.unwrap(), []);
        holder.session.clone().close().await.unwrap();
        let logged =
            holder.session.apply_logged(Vec::new(), holder.position, vec![(now(), create(Lin::ROOT, "d"))]).await;
        assert_eq!(logged.unwrap_err().code(), ErrorCode::NoSession);
        assert_eq!(holder.session.poll_recalls().await.unwrap_err().code(), ErrorCode::NoSession);
    });
}

#[test]
fn holder_gains_no_time_by_progress_or_by_further_leases() {
    simulate(async || {
        let daemons = Daemons::start(1);
        daemons.form().await;
        let other = daemons.client(0).await.open_session("other").await.unwrap();
        let mkdir = Create::new(Lin::ROOT, name("below"), NewInode::new(FileKind::Directory, 0o755));
        let below = other.execute_on_inode("mkdir", Change::Create(mkdir)).await.unwrap().lin;
        let mut holder = Holder::new(daemons.client(0).await).await;
        let acquire = Change::AcquireLeases { directories: vec![below], mode: LeaseMode::Exclusive };
        assert_eq!(holder.log(vec![acquire]).await, [Ok(Outcome::Leases(vec![below]))]);

        let stall = async {
            let mut records = 0;
            let mut most_recalls = 0;
            while holder.log(vec![Change::ReleaseLeases { recalls: Vec::new() }]).await[0].is_ok() {
                records += 1;
                most_recalls = most_recalls.max(holder.session.poll_recalls().await.unwrap().recalls.len());
                runtime::Clock::real().sleep(std::time::Duration::from_millis(250)).await;
            }
            (records, most_recalls)
        };
        let (listed, (records, most_recalls)) = tokio::join!(names(other.client(), None), stall);
        assert_eq!(listed, ["below"]);
        assert!(records <= 100, "the holder kept its lease for {records} records");
        assert_eq!(most_recalls, 2, "the lease that the reader would need next is recalled meanwhile");
    });
}

/// The new leader starts the timeout again, so the request outlasts what a node waits for.
#[test]
fn silent_holder_is_revoked_and_fenced_across_a_leader_change() {
    simulate(async || {
        let mut daemons = Daemons::start(3);
        daemons.form().await;
        let leader = daemons.leader().await;
        let mut holder = Holder::new(daemons.client((leader + 1) % 3).await).await;
        let other = daemons.client((leader + 2) % 3).await;
        let kill_leader = async {
            while holder.session.poll_recalls().await.unwrap().recalls.is_empty() {}
            runtime::Clock::real().sleep(std::time::Duration::from_secs(3)).await;
            daemons.kill(leader).await;
        };
        let (listed, ()) = tokio::join!(names(&other, None), kill_leader);
        assert!(listed.is_empty());
        assert_eq!(
            holder.session.poll_recalls().await.unwrap(),
            Recalls { epoch: 1, recalls: Vec::new(), access_version: 0 }
        );
        let late = holder.log(vec![create(Lin::ROOT, "late")]).await;
        assert!(matches!(&late[..], [Err(failure)] if failure.code == ErrorCode::LogFenced), "{late:?}");
        holder.position = LogPosition { epoch: 1, index: 0 };
        assert!(holder.log(vec![create(Lin::ROOT, "again")]).await[0].is_ok());
    });
}

#[test]
fn snapshots_and_quotas_flush_holders_without_recalling_leases() {
    simulate(async || {
        let daemons = Daemons::start(1);
        daemons.form().await;
        let admin = daemons.client(0).await;
        let mut holder = Holder::new(daemons.client(0).await).await;
        admin.status().await.unwrap();
        let snapshot =
            holder.answer(admin.create_snapshot("monday"), FLUSH, vec![create(Lin::ROOT, "a")]).await.unwrap();
        assert_eq!(names(&admin, Some(snapshot.id)).await, ["a"]);

        let available = admin.stat_fs(None).await.unwrap().available_bytes;
        let unlimited = admin.headroom(Lin::ROOT, types::FileOwner { uid: 0, gid: 0 }).await.unwrap();
        assert!(
            unlimited.inodes == u64::MAX && (available / 2..available * 2).contains(&unlimited.bytes),
            "{unlimited:?}"
        );
        let limits = Limits { bytes: Some(1000), inodes: Some(10) };
        // One flush request precedes the change, and one follows it.
        let mut set = pin!(admin.set_quota(Account::User(0), limits));
        holder.acknowledge(&mut set, FLUSH, vec![create(Lin::ROOT, "b")]).await;
        assert_eq!(holder.answer(set, FLUSH, Vec::new()).await.unwrap().quota.used_inodes, 3);
        assert_eq!(
            admin.headroom(Lin::ROOT, types::FileOwner { uid: 0, gid: 0 }).await.unwrap(),
            Headroom { bytes: 1000, inodes: 7 }
        );
        assert_eq!(admin.leases().await.unwrap()[0].mode(), wire::v1::LeaseMode::Exclusive);
    });
}

#[test]
fn free_space_is_reported_without_asking_a_stopped_node() {
    simulate(async || {
        let daemons = Daemons::start(3);
        daemons.form().await;
        let leader = daemons.leader().await;
        let client = daemons.client(leader).await;
        let capacity = client.stat_fs(None).await.unwrap().capacity_bytes;
        let observer = (leader + 1) % 3;
        let surveys = async || {
            let metrics = daemons.metrics(observer).await.unwrap();
            let prefix = "holdfast_grpc_requests_total{method=\"/holdfast.v1.Cluster/Status\"} ";
            metrics.lines().find_map(|line| line.strip_prefix(prefix)).unwrap().parse::<u64>().unwrap()
        };
        daemons.node((leader + 2) % 3).pause();
        let before = surveys().await;
        for _ in 0..50 {
            assert_eq!(client.stat_fs(None).await.unwrap().capacity_bytes, capacity);
            assert!(client.headroom(Lin::ROOT, types::FileOwner { uid: 0, gid: 0 }).await.unwrap().bytes > 0);
        }
        let surveyed = surveys().await - before;
        assert!(surveyed < 50, "{surveyed} surveys: only background tasks may make them");
    });
}

#[test]
fn update_of_an_export_waits_for_the_holders_of_shared_leases() {
    simulate(async || {
        let daemons = Daemons::start(1);
        daemons.form().await;
        let admin = daemons.client(0).await;
        let name = "all".to_owned();
        let path = "/".to_owned();
        let request =
            wire::v1::CreateExportRequest { name: name.clone(), root: Lin::ROOT.0, path, ..Default::default() };
        admin.create_export(request).await.unwrap();
        let mut holder = Holder::with_mode(daemons.client(0).await, LeaseMode::Shared).await;
        let export = Some(wire::v1::Export { name, read_only: true, ..Default::default() });
        let update_mask = Some(wire::mask(&["read_only"]));
        let update = admin.update_export(wire::v1::UpdateExportRequest { export, update_mask, validate_only: false });
        let recall = Recall { directory: Some(Lin::ROOT), keep_shared: false };
        assert!(holder.answer(update, recall, Vec::new()).await.unwrap().read_only);
    });
}

#[test]
fn update_of_a_user_waits_for_its_shared_leases() {
    simulate(async || {
        let daemons = Daemons::start(1);
        let cluster = daemons.form().await;
        let admin = daemons.client(0).await;
        let endpoint = listeners::endpoint_at(daemons.node(0).port(), &cluster, Some(listeners::admin(&cluster)));
        let mut holder = Holder::with_mode(daemons.connect(vec![endpoint]).await, LeaseMode::Shared).await;
        let user = admin.users().await.unwrap().pop();
        let update_mask = Some(wire::mask(&["run_as"]));
        let update = admin.update_user(wire::v1::UpdateUserRequest { user, update_mask });
        let recall = Recall { directory: Some(Lin::ROOT), keep_shared: false };
        holder.answer(update, recall, Vec::new()).await.unwrap();
    });
}

#[test]
fn allowance_outlasts_its_export_for_the_log_only() {
    simulate(async || {
        let daemons = Daemons::start(1);
        daemons.form().await;
        let admin = daemons.client(0).await;
        let export = "all".to_owned();
        let request = wire::v1::CreateExportRequest {
            name: export.clone(),
            root: Lin::ROOT.0,
            path: "/".to_owned(),
            no_root_squash: true,
            ..Default::default()
        };
        admin.create_export(request).await.unwrap();
        let client = daemons.client(0).await;
        client
            .attach(wire::Requester {
                export: export.clone(),
                credentials: types::Credentials::ROOT,
                relay: None,
                caller: None,
            })
            .await
            .unwrap();
        let mut holder = Holder::new(client).await;
        assert!(holder.session.request_allowance(1, None).await.unwrap().grant.unwrap().open);
        let delete = admin.delete_export(wire::v1::DeleteExportRequest { name: export });
        holder.answer(delete, FLUSH, Vec::new()).await.unwrap();

        let Ok(Outcome::Inode(file)) = holder.log(vec![create(Lin::ROOT, "late")]).await.remove(0) else { panic!() };
        let ranges = vec![client::Piece { offset: 0, bytes: crate::harness::content(1, 100_000).into() }];
        let update = client::FileUpdate { lin: file.lin, created_in: None, ranges, mtime: now(), attributes: None };
        let staged = holder.session.stage(vec![update]).await.unwrap().remove(0);
        assert!(holder.log(vec![staged.change()]).await[0].is_ok());
        assert!(holder.session.request_allowance(2, None).await.is_err());
        assert!(holder.session.execute_one("create", create(Lin::ROOT, "synchronous")).await.is_err());
    });
}

#[test]
fn client_gets_no_share_of_the_quota_of_a_user_that_it_cannot_act_as() {
    simulate(async || {
        let daemons = Daemons::start(1);
        daemons.form().await;
        let admin = daemons.client(0).await;
        let export = "squashed".to_owned();
        let request = wire::v1::CreateExportRequest {
            name: export.clone(),
            root: Lin::ROOT.0,
            path: "/".to_owned(),
            ..Default::default()
        };
        admin.create_export(request).await.unwrap();
        for uid in [0, 1] {
            admin.set_quota(Account::User(uid), Limits { bytes: Some(1000), inodes: None }).await.unwrap();
        }
        let client = daemons.client(0).await;
        client
            .attach(wire::Requester { export, credentials: types::Credentials::ROOT, relay: None, caller: None })
            .await
            .unwrap();
        let session = client.open_session("squashed").await.unwrap();
        for (uid, shares) in [(0, 0), (1, 1)] {
            let place =
                types::Place { lin: Lin::ROOT, owner: types::FileOwner { uid, gid: 0 }, wanted: Headroom::default() };
            let grant = session.request_allowance(1, Some(place)).await.unwrap().grant.unwrap();
            assert_eq!(
                (grant.open, grant.reserved, grant.reservations.len()),
                (true, shares > 0, shares),
                "user {uid}"
            );
        }
    });
}
