//! The audit log of a running cluster.

use std::fs;
use std::time::Duration;

use runtime::Clock;
use types::{Epoch, ErrorKind, JobPhase, PolicySpec, Shrinkage, Timestamp};
use wire::v1::edit_backup_request::Edit;
use wire::v1::principal::Principal;
use wire::{Failure, RequestId, v1};

use super::listeners::{admin, endpoint_at};
use crate::backup::jobs::until;
use crate::harness::{Daemons, simulate, site_request};

/// A time far in the future.
const FAR: Timestamp = Timestamp { seconds: 1 << 40, nanoseconds: 0 };

/// Returns the audit records of an action, oldest first.
async fn records(client: &client::Client, action: &str) -> Vec<v1::AuditRecord> {
    let request = v1::ListAuditRequest { page_size: 1024, ..Default::default() };
    let records = client.audit_log(request).await.unwrap().records;
    records.into_iter().rev().filter(|record| record.action == action).collect()
}

fn principal_of(record: &v1::AuditRecord) -> Principal {
    record.principal.clone().unwrap().principal.unwrap()
}

#[test]
fn retried_action_is_recorded_once_with_principal_and_node() {
    simulate(async || {
        let daemons = Daemons::start(3);
        let made = daemons.form().await;
        // The follower forwards the request on the administrator's behalf.
        let follower = (daemons.leader().await + 1) % 3;
        let port = endpoint_at(daemons.node(follower).port(), &made, Some(admin(&made)));
        let client = daemons.connect(vec![port]).await;
        let through = client.status().await.unwrap().answered_by;

        let name = RequestId::new(7 << 16, 1);
        for _ in 0..2 {
            name.clone().scope(client.accept_time(FAR)).await.unwrap();
        }
        let accepted = records(&client, "time.accept").await;
        assert_eq!(accepted.len(), 1, "{accepted:?}");
        assert_eq!((principal_of(&accepted[0]), accepted[0].node), (Principal::Admin("test".to_owned()), through));
        assert_eq!((accepted[0].request_id.as_str(), &accepted[0].error), (name.as_str(), &None));

        client.accept_time(FAR).await.unwrap();
        assert_eq!(records(&client, "time.accept").await.len(), 2, "a new request adds a record");
    });
}

#[test]
fn request_retried_on_another_node_takes_effect_once() {
    simulate(async || {
        let daemons = Daemons::start(3);
        daemons.form().await;
        // Simulates a client that lost the first node's response.
        let first = daemons.client(0).await;
        let second = daemons.client(1).await;
        let taking = RequestId::new(7 << 16, 1);
        let adding = RequestId::new(7 << 16, 2);
        let taken = taking.clone().scope(first.create_snapshot("monday")).await.unwrap();
        assert_eq!(taking.scope(second.create_snapshot("monday")).await.unwrap(), taken);
        let site = site_request(&daemons, "cloud", 7);
        let added = adding.clone().scope(first.add_site(site.clone())).await.unwrap();
        assert_eq!(adding.scope(second.add_site(site)).await.unwrap(), added);
        assert_eq!((first.snapshots().await.unwrap().len(), first.sites().await.unwrap().len()), (1, 1));
        assert_eq!((records(&first, "snapshot.create").await.len(), records(&first, "site.add").await.len()), (1, 1));

        let rejected = second.create_snapshot("monday").await.unwrap_err();
        assert_eq!(rejected.kind(), ErrorKind::AlreadyExists, "a new request is not deduplicated");
    });
}

#[test]
fn log_records_bootstrap_tokens_and_rejections() {
    simulate(async || {
        let daemons = Daemons::start(2);
        let made = daemons.form_of(1).await;
        let client = daemons.client(0).await;
        let token = client.create_tokens(1).await.unwrap().remove(0);
        daemons.join(1, &token).await;
        client.create_snapshot("monday").await.unwrap();
        let rejected = client.create_snapshot("monday").await.unwrap_err();
        assert_eq!(rejected.kind(), ErrorKind::AlreadyExists);

        let user = Principal::User(rustix::process::getuid().as_raw());
        let certified = &records(&client, "admin.certify").await[0];
        assert_eq!((principal_of(certified), certified.resource.as_str()), (user.clone(), "test"));
        let tokens = records(&client, "token.create").await;
        let nodes = records(&client, "node.add").await;
        assert_eq!((tokens.len(), nodes.len()), (1, 2), "{tokens:?} {nodes:?}");
        assert_eq!(
            (principal_of(&nodes[0]), principal_of(&nodes[1])),
            (user.clone(), Principal::Token(tokens[0].resource.clone()))
        );
        let [first, second] = &records(&client, "snapshot.create").await[..] else { panic!("expected two records") };
        assert_eq!(
            (principal_of(first), principal_of(second), second.resource.as_str()),
            (user.clone(), user, "monday")
        );
        let why = second.error.clone().map(|why| why.code);
        assert_eq!((&first.error, why.as_deref()), (&None, Some("record_exists")));

        let anonymous = endpoint_at(daemons.node(0).port(), &made, None).connect().await.unwrap();
        let rejected = anonymous.audit().list(v1::ListAuditRequest::default()).await.unwrap_err();
        assert_eq!(Failure::from(rejected).kind, ErrorKind::Denied);
    });
}

#[test]
fn change_to_a_repository_is_recorded_although_the_caller_hangs_up() {
    simulate(async || {
        let daemons = Daemons::start(1);
        daemons.form().await;
        let client = daemons.client(0).await;
        let site = client.add_site(site_request(&daemons, "cloud", 7)).await.unwrap();
        client.kit_exported(site.id).await.unwrap();
        let policy = client.create_policy(PolicySpec::new("daily", site.id, &["/"])).await.unwrap();
        let job = client.run_backup(policy.id, Shrinkage::Reject, false).await.unwrap();
        let job = until(&daemons, &client, job.id, |phase| matches!(phase, JobPhase::Succeeded(_))).await;

        let directory = format!("{}/commits", site.url.trim_start_matches("file://"));
        let commits = || fs::read_dir(&directory).unwrap().count();
        let before = commits();
        let committed = async {
            while commits() == before {
                Clock::real().sleep(Duration::from_micros(200)).await;
            }
        };
        let edit =
            |backup: Epoch, edit: Edit| v1::EditBackupRequest { site: site.id.0, backup: backup.0, edit: edit.into() };
        tokio::select! {
            biased;
            () = committed => {}
            result = client.edit_backup(edit(job.epoch, Edit::Hold)) => { result.unwrap(); }
        }
        let [held] = &records(&client, "backup.hold").await[..] else { panic!("expected one record") };
        assert_eq!((&held.resource, &held.error), (&format!("cloud: backup {}", job.epoch), &None));

        client.edit_backup(edit(Epoch(99), Edit::Delete)).await.unwrap_err();
        let deletions = records(&client, "backup.delete").await;
        assert!(deletions[0].error.is_none(), "the record precedes the attempt: {deletions:?}");
        assert!(deletions.last().unwrap().error.is_some(), "the failure adds one: {deletions:?}");

        let missing = v1::TestNotificationRequest { name: "missing".to_owned() };
        client.test_notification(missing).await.unwrap_err();
        assert!(records(&client, "notify.test").await[0].error.is_some());
    });
}
