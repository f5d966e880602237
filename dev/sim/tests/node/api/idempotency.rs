//! Creates that a plain gRPC client repeats with the same `request_id` (AIP-155).

use tonic::Code;
use types::{PolicySpec, SiteId};
use wire::{Connection, Endpoint, v1};

use crate::harness::{Daemons, simulate, site_request};

fn uuid(number: u128) -> String {
    uuid::Uuid::from_u128(number).to_string()
}

async fn connect(daemons: &Daemons, number: usize) -> Connection {
    Endpoint::Unix(daemons.node(number).socket()).connect().await.unwrap()
}

/// Creates one resource of each kind, always with the same request IDs.
async fn create_all(daemons: &Daemons, node: usize) -> (v1::Snapshot, u64, u64, u64) {
    let to = connect(daemons, node).await;
    let snapshot = v1::CreateSnapshotRequest { name: "monday".to_owned(), request_id: uuid(1), ..Default::default() };
    let snapshot = to.snapshots().create(snapshot).await.unwrap().into_inner();
    let site = v1::AddSiteRequest { request_id: uuid(2), ..site_request(daemons, "cloud", 7) };
    let site = to.sites().add(site).await.unwrap().into_inner().id;
    let spec = Some(PolicySpec::new("daily", SiteId(site), &["/"]).into());
    let policy = to.policies().create(v1::CreatePolicyRequest { spec, request_id: uuid(3) }).await.unwrap();
    let policy = policy.into_inner().id;
    let yearly = v1::ScheduleSpec { expression: Some("0 0 1 1 *".to_owned()), ..Default::default() };
    let retention = Some(v1::Retention { last: 1, ..Default::default() });
    let schedule = Some(v1::SnapshotSchedule {
        name: "yearly".to_owned(),
        schedule: Some(yearly),
        retention,
        ..Default::default()
    });
    to.schedules().create(v1::CreateScheduleRequest { schedule, request_id: uuid(4) }).await.unwrap();
    to.sites().kit_exported(v1::KitExportedRequest { site }).await.unwrap();
    let job = to.backups().run(v1::RunBackupRequest { policy, request_id: uuid(5), ..Default::default() }).await;
    (snapshot, site, policy, job.unwrap().into_inner().id)
}

#[test]
fn repeated_creates_return_the_first_result_on_any_node() {
    simulate(async || {
        let daemons = Daemons::start(3);
        daemons.form().await;
        assert_eq!(create_all(&daemons, 0).await, create_all(&daemons, 1).await);

        let mut snapshots = connect(&daemons, 0).await.snapshots();
        for (request_id, code) in [
            (uuid(6), Code::AlreadyExists),
            (String::new(), Code::AlreadyExists),
            ("x".to_owned(), Code::InvalidArgument),
        ] {
            let request = v1::CreateSnapshotRequest { name: "monday".to_owned(), request_id, ..Default::default() };
            assert_eq!(snapshots.create(request).await.unwrap_err().code(), code);
        }
    });
}
