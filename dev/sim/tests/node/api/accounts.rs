//! Accounts and groups: their IDs, their memberships, and the users that release 0.2.0 has left.

use client::{Client, ClientError};
use namespace::{Family, damage};
use wire::v1::{IdChoice, UserRole};
use wire::{Endpoint, ErrorCode, RequestId, v1};

use crate::harness::{Daemons, simulate};

const PASSWORD: &str = "correct horse battery";

fn texts(names: &[&str]) -> Vec<String> {
    names.iter().map(|name| (*name).to_owned()).collect()
}

fn named(name: &str) -> v1::AccountName {
    v1::AccountName { name: name.to_owned() }
}

fn user(name: &str, groups: &[&str]) -> v1::CreateAccountRequest {
    let password = Some(PASSWORD.to_owned());
    v1::CreateAccountRequest { name: name.to_owned(), password, groups: texts(groups), ..Default::default() }
}

fn group(name: &str) -> v1::CreateGroupRequest {
    v1::CreateGroupRequest { name: name.to_owned(), ..Default::default() }
}

fn change(name: &str, add: &[&str], remove: &[&str]) -> v1::UpdateAccountRequest {
    let (add_groups, remove_groups) = (texts(add), texts(remove));
    v1::UpdateAccountRequest { name: name.to_owned(), add_groups, remove_groups, ..Default::default() }
}

fn groups_of(account: &v1::UserAccount) -> Vec<&str> {
    account.groups.iter().map(|group| group.name.as_str()).collect()
}

fn code<T: std::fmt::Debug>(result: Result<T, ClientError>) -> ErrorCode {
    result.unwrap_err().code()
}

#[test]
fn accounts_keep_their_ids_and_refusals_change_nothing() {
    simulate(async || {
        let daemons = Daemons::start(1);
        daemons.form().await;
        let client = daemons.client(0).await;
        Box::pin(check_memberships(&client)).await;
        Box::pin(check_refusals(&client)).await;
        Box::pin(check_former_ids(&client)).await;
        Box::pin(check_roles(&client)).await;
        Box::pin(check_retries(&daemons)).await;
        Box::pin(check_import(&client)).await;
        Box::pin(check_role_changes(&client)).await;
    });
}

async fn check_memberships(client: &Client) {
    assert_eq!(client.create_group(group("finance")).await.unwrap().gid, 70_000);
    let ann = client.create_account(user("ann", &["finance", "70001"])).await.unwrap();
    assert_eq!((ann.uid, groups_of(&ann)), (Some(70_000), vec!["users", "finance", "70001"]));
    assert_eq!(client.create_group(group("sales")).await.unwrap().gid, 70_002, "ann has 70001 as a bare number");

    let bob = v1::CreateAccountRequest { primary_group: Some("sales".to_owned()), ..user("bob", &["administrators"]) };
    assert!(client.create_account(bob).await.unwrap().file_admin);
    let bob = client.update_account(change("bob", &["finance"], &["sales", "administrators"])).await.unwrap();
    assert_eq!((groups_of(&bob), bob.file_admin), (vec!["users", "finance"], false));
    assert_eq!(client.all_groups("FIN").await.unwrap()[0].members, ["ann", "bob"]);
    assert_eq!(client.get_account(named("70001")).await.unwrap(), bob);
}

async fn check_refusals(client: &Client) {
    let before = (client.all_accounts("").await.unwrap(), client.all_groups("").await.unwrap());
    let with_uid = |uid| v1::CreateAccountRequest { uid: Some(uid), ..user("eve", &[]) };
    for (request, expected) in [
        (user("eve", &["finance", "fnance"]), ErrorCode::UnknownAccount),
        (user("eve", &["root"]), ErrorCode::InvalidSetting),
        (user("eve", &["system"]), ErrorCode::InvalidSetting),
        (user("ann", &[]), ErrorCode::RecordExists),
        (user("horse", &[]), ErrorCode::InvalidSetting),
        (with_uid(70_000), ErrorCode::InvalidSetting),
        (with_uid(100_000_500), ErrorCode::InvalidSetting),
    ] {
        assert_eq!(code(client.create_account(request.clone()).await), expected, "{request:?}");
    }
    for gid in [0, 100, 70_000, 99_999_544, 100_000_513] {
        let request = v1::CreateGroupRequest { gid: Some(gid), ..group("other") };
        assert_eq!(code(client.create_group(request).await), ErrorCode::InvalidSetting, "{gid}");
    }
    assert_eq!(code(client.update_account(change("ann", &["sales", "slaes"], &[])).await), ErrorCode::UnknownAccount);
    assert_eq!(code(client.delete_group(named("finance")).await), ErrorCode::InUse);
    assert_eq!(code(client.delete_group(named("users")).await), ErrorCode::InvalidSetting);
    assert_eq!(code(client.get_account(named("4242")).await), ErrorCode::UnknownAccount);
    assert_eq!((client.all_accounts("").await.unwrap(), client.all_groups("").await.unwrap()), before);
}

async fn check_former_ids(client: &Client) {
    for (choice, uid) in [(IdChoice::Reuse, 70_000), (IdChoice::New, 70_002)] {
        client.delete_account(named("ann")).await.unwrap();
        assert_eq!(code(client.create_account(user("ann", &[])).await), ErrorCode::FormerAccount);
        let request = v1::CreateAccountRequest { id_choice: choice.into(), ..user("ann", &[]) };
        assert_eq!(client.create_account(request).await.unwrap().uid, Some(uid));
    }
    let request = v1::ResolveRequest { uids: vec![70_000, 70_002, 5], ..Default::default() };
    let names = client.resolve_accounts(request).await.unwrap().users.into_iter().map(|user| user.name);
    assert_eq!(Vec::from_iter(names), ["ann (deleted)", "ann"]);

    client.delete_group(named("sales")).await.unwrap();
    assert_eq!(code(client.create_group(group("sales")).await), ErrorCode::FormerAccount);
    assert_ne!(client.create_group(group("design")).await.unwrap().gid, 70_002);
}

async fn check_roles(client: &Client) {
    let request = v1::CreateAccountRequest { role: UserRole::Viewer.into(), ..user("vera", &[]) };
    assert_eq!(client.create_account(request).await.unwrap().role(), UserRole::Viewer);
    let role = || client.get_user(v1::GetUserRequest { name: "vera".to_owned() });
    assert_eq!(role().await.unwrap().expires, None, "she has no certificate");

    client.delete_account(named("vera")).await.unwrap();
    assert!(role().await.unwrap().revoked);
}

async fn check_import(client: &Client) {
    let import = |accounts| client.import_accounts(v1::ImportAccountsRequest { accounts, validate_only: false });
    let jo = v1::CreateAccountRequest { full_name: "Jo Müller".to_owned(), ..user("jo", &["finance", "legal"]) };
    let before = (client.all_accounts("").await.unwrap(), client.all_groups("").await.unwrap());
    // Repeated, taken, deleted, in its password, in an invalid group, and in a deleted group.
    let faulty = [
        user("jo", &[]),
        user("bob", &[]),
        user("carl", &[]),
        user("horse", &[]),
        user("al", &["R&D"]),
        user("cy", &["sales"]),
    ];
    let problems = import([jo.clone()].into_iter().chain(faulty).collect()).await.unwrap().problems;
    assert_eq!(Vec::from_iter(problems.iter().map(|problem| problem.index)), [1, 2, 3, 4, 5, 6], "{problems:?}");
    assert!(problems[2].message.ends_with("whether it gets the former files"), "{problems:?}");
    assert_eq!((client.all_accounts("").await.unwrap(), client.all_groups("").await.unwrap()), before);

    assert_eq!(import(vec![jo, user("max", &["legal", "tax"])]).await.unwrap().new_groups, ["legal", "tax"]);
    assert_eq!(client.all_groups("legal").await.unwrap()[0].members, ["jo", "max"]);
    let jo = client.set_password(v1::SetPasswordRequest { name: "jo".to_owned(), password: None }).await.unwrap();
    assert_eq!(jo.full_name, "Jo Müller");
    let rename = |text: &str| v1::UpdateAccountRequest { full_name: Some(text.to_owned()), ..change("jo", &[], &[]) };
    assert_eq!(code(client.update_account(rename("two\nlines")).await), ErrorCode::InvalidSetting);
    assert_eq!(client.update_account(rename("Jo Lee")).await.unwrap().full_name, "Jo Lee");
}

async fn check_role_changes(client: &Client) {
    let set = |role: UserRole| v1::UpdateAccountRequest { role: Some(role.into()), ..change("max", &[], &[]) };
    for role in [UserRole::Admin, UserRole::Viewer, UserRole::Viewer, UserRole::Unspecified, UserRole::Operator] {
        let max = client.update_account(set(role)).await.unwrap();
        assert_eq!((max.role(), max.has_password), (role, true));
    }
    assert_eq!(code(client.update_account(set(UserRole::Client)).await), ErrorCode::InvalidSetting);
}

async fn check_retries(daemons: &Daemons) {
    let to = Endpoint::Unix(daemons.node(0).socket()).connect().await.unwrap();
    let mut accounts = to.accounts();
    for (number, succeeds) in [(1, true), (1, true), (2, false)] {
        let result = Box::pin(RequestId::new(7, number).scope(accounts.create_account(user("carl", &[])))).await;
        assert_eq!(result.is_ok(), succeeds, "{result:?}");
    }
    for (number, succeeds) in [(3, true), (3, true), (4, false)] {
        let result = Box::pin(RequestId::new(7, number).scope(accounts.delete_account(named("carl")))).await;
        assert_eq!(result.is_ok(), succeeds, "{result:?}");
    }
}

/// Writes keys and documents of less than 128 bytes to the store of the stopped node.
fn put_records(daemons: &Daemons, records: &[(&str, &str)]) {
    for (key, json) in records {
        // Row version 1, the mask of all three fields, two revisions, and the length of the document.
        let row = [&[1_u8, 0b111, 1, 1, u8::try_from(json.len()).unwrap()][..], json.as_bytes()].concat();
        damage::put_row(&daemons.state_store(0), Family::Record, key.as_bytes(), &row).unwrap();
    }
}

#[test]
fn user_of_the_domain_joins_and_leaves_local_groups() {
    simulate(async || {
        let mut daemons = Daemons::start(1);
        daemons.form().await;
        daemons.terminate(0).await;
        let domain =
            r#"{"realm":"AD","workgroup":"OFFICE","sid":"S-1-5-21-1-2-3","computer":"NAS","server":null,"secret":1}"#;
        put_records(
            &daemons,
            &[
                ("SMB domain\0membership\0", domain),
                ("domain account\x00100000513\0", r#"{"name":"staff","is_group":true,"gid":100000513,"groups":[]}"#),
                ("domain account\x00100001103\0", r#"{"name":"zoe","is_group":false,"gid":100000513,"groups":[]}"#),
            ],
        );
        daemons.spawn(0);
        daemons.ready(0).await;
        let client = daemons.client(0).await;

        client.create_group(group("finance")).await.unwrap();
        let zoe = client.update_account(change("zoe", &["finance", "administrators"], &[])).await.unwrap();
        assert_eq!((groups_of(&zoe), zoe.file_admin), (vec!["OFFICE\\staff", "finance"], true));
        assert_eq!(client.all_groups("finance").await.unwrap()[0].members, ["OFFICE\\zoe"]);
        assert_eq!(code(client.delete_group(named("finance")).await), ErrorCode::InUse);
        for request in [change("zoe", &[], &["staff"]), change("zoe", &["root"], &[])] {
            assert_eq!(code(client.update_account(request).await), ErrorCode::InvalidSetting);
        }
        let zoe = client.update_account(change("zoe", &[], &["finance", "administrators"])).await.unwrap();
        assert_eq!((groups_of(&zoe), zoe.file_admin), (vec!["OFFICE\\staff"], false));
        client.delete_group(named("finance")).await.unwrap();
    });
}

#[test]
fn uid_below_the_next_one_is_not_reused_even_without_a_former_id() {
    simulate(async || {
        let mut daemons = Daemons::start(1);
        daemons.form().await;
        daemons.terminate(0).await;
        put_records(
            &daemons,
            &[
                (
                    "local user\0old\0",
                    r#"{"run_as":{"uid":70003,"gid":100,"groups":[2000]},"is_admin":false,"secret":1}"#,
                ),
                ("next UID\0next\0", "70005"),
            ],
        );
        daemons.spawn(0);
        daemons.ready(0).await;
        let client = daemons.client(0).await;

        let old = client.get_account(named("old")).await.unwrap();
        assert_eq!((old.uid, groups_of(&old), old.has_password), (Some(70_003), vec!["users", "2000"], true));
        assert_eq!(client.create_account(user("ann", &[])).await.unwrap().uid, Some(70_005));
    });
}
