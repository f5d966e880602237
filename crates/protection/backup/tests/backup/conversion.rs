//! The conversion of the records that release 0.4.0 has written, in a cluster and in a saved configuration.

use std::collections::BTreeMap;

use backup::conversion::convert_records;
use backup::{Configuration, NEXT_UID};
use control::LocalCluster;
use control::secrets::SharedSecret;
use serde_json::{Value, json};
use types::{Condition, LocalUser, Login, Record as _, RecordUpdate, RecordWrite, User};

/// The console password of Ann, who has another for SMB.
const ANN: Login = Login { secret: u64::MAX, has_code: true, last_step: 59 };

/// Returns the kind, name and document of records that release 0.4.0 has written.
fn released() -> Vec<(&'static str, &'static str, String)> {
    let user = |name: &'static str, revoked: bool| {
        let json = format!(
            r#"{{"name":"{name}","role":"admin","generation":2,"exports":[],"run_as":null,"lifetime_seconds":60,
                "expires":{{"seconds":0,"nanoseconds":0}},"revoked":{revoked},"keys":[]}}"#
        );
        ("user", name, json)
    };
    let login = |name: &'static str, secret: u64, generation: u64, role: &str| {
        let json = format!(
            r#"{{"secret":{secret},"generation":{generation},"role":"{role}","has_code":true,"last_step":59}}"#
        );
        ("login", name, json)
    };
    let identity = r#"{"run_as":{"uid":70000,"gid":100,"groups":[7]},"is_admin":false,"secret":9}"#;
    vec![
        user("ann", false),
        login("ann", u64::MAX, 2, "admin"),
        ("SMB user", "ann", identity.to_owned()),
        user("recreated", false),
        login("recreated", 1, 1, "admin"),
        user("recovered", false),
        login("recovered", 2, 2, "viewer"),
        user("revoked", true),
        login("revoked", 3, 2, "admin"),
        login("unknown", 4, 2, "admin"),
        ("SMB next UID", "next", "70001".to_owned()),
        ("SMB own server", "node", r#"{"node":1}"#.to_owned()),
        ("console password", "recreated", r#"{"generation":1,"role":"admin"}"#.to_owned()),
    ]
}

fn converted() -> LocalCluster {
    let cluster = LocalCluster::default();
    let write = |(kind, name, json): (&str, &str, String)| RecordWrite {
        kind: kind.to_owned(),
        name: name.to_owned(),
        condition: Condition::Absent,
        value: Some(json.into()),
    };
    let writes = released().into_iter().map(write).collect();
    cluster.apply(None, RecordUpdate { writes, audit: None }.into()).unwrap();
    cluster.apply(None, convert_records(&cluster.view()).unwrap().into()).unwrap();
    cluster
}

fn documents(of: &Configuration) -> BTreeMap<(String, String), String> {
    of.records.iter().map(|record| ((record.kind.clone(), record.name.clone()), record.json())).collect()
}

#[test]
fn console_password_goes_only_to_the_user_for_whom_it_was_set() {
    let cluster = converted();
    let view = cluster.view();
    let users = view.records::<User>().unwrap();
    let logins = Vec::from_iter(users.iter().map(|user| (user.name.as_str(), user.value.login)));
    assert_eq!(logins, [("ann", Some(ANN)), ("recovered", None), ("recreated", None), ("revoked", None)]);
    assert!(users.iter().all(|user| user.value.generation == 2 && user.value.revoked == (user.name == "revoked")));
    assert_eq!(view.record::<LocalUser>("ann").unwrap().unwrap().value.secret, Some(9));
    assert_eq!(SharedSecret::configured(&view).unwrap(), [SharedSecret::Smb(9), SharedSecret::Login(ANN.secret)]);
}

#[test]
fn no_record_keeps_a_former_kind() {
    let cluster = converted();
    let view = cluster.view();
    let count = |kind: &str| view.raw_records(kind, "").count();
    assert!(released().iter().all(|(kind, ..)| *kind == User::KIND || count(kind) == 0));
    assert_eq!([NEXT_UID, "default SMB node"].map(count), [1, 1]);
}

#[test]
fn saved_configuration_is_decoded_to_the_records_of_a_converted_cluster() {
    let save = |(kind, name, json): (&str, &str, String)| json!({ "kind": kind, "name": name, "value": json.parse::<Value>().unwrap() });
    let records = Vec::from_iter(released().into_iter().map(save));
    let saved = json!({
        "version": 4, "revision": 1, "sites": [], "policies": [], "snapshot_schedules": [], "records": records,
        "quotas": [], "quotas_left_out": 0, "records_left_out": { "SMB user": 3 },
    });
    let saved: Configuration = serde_json::from_value(saved).unwrap();
    assert_eq!(documents(&saved), documents(&Configuration::current(&converted().view()).unwrap()));
    assert_eq!(saved.records_left_out, BTreeMap::from([(LocalUser::KIND.to_owned(), 3)]));

    // A standby saves its copy again after each change.
    let again: Configuration = serde_json::from_value(json!(saved)).unwrap();
    assert_eq!(documents(&again), documents(&saved));
}
