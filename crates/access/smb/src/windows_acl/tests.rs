use types::{Acl, Credentials, Grant, Permissions, Protocol, Trustee};
use vfs::{FileAcls, Relay, Requester, WindowsAcls as _};

use super::ServerAcls;
use super::ndr::{Ace, Dacl, Descriptor};
use super::sid::{Identity, Sid};
use crate::settings::LOCAL_SID;

const ANN: u32 = 70_000;
const CARL: u32 = 70_001;
const FINANCE: u32 = 70_000;
const FULL: u32 = 0x001f_01ff;
const MODIFY: u32 = 0x0013_01bf;
/// *Modify*, and deleting the entries of a directory.
const WRITE: u32 = 0x0013_01ff;
const READ: u32 = 0x0012_00a9;
const CHANGES: u32 = 0x0001_0156;

/// `O:S-1-22-1-7G:S-1-22-2-8D:P(A;OICI;0x1200a9;;;WD)` in one of Samba's four versions, as its Python bindings pack it.
fn golden(version: usize) -> Vec<u8> {
    let zeros = |bytes: usize| "00".repeat(bytes);
    let headers = [
        "0100010000000200010004901c0000002c000000000000003c000000".to_owned(),
        format!("020002000000020004000200{}0100049030000000400000000000000050000000", zeros(16)),
        format!("0300030000000200040002000100{}0100049064000000740000000000000084000000", zeros(66)),
        format!(
            "0400040000000200040002000100{}706f7369785f61636c00{}01000490b4000000c400000000000000d4000000",
            zeros(64),
            zeros(72)
        ),
    ];
    let sids = "0102000000000016010000000700000001020000000000160200000008000000";
    let dacl = "04001c000100000000031400a9001200010100000000000100000000";
    hex::decode(format!("{}{sids}{dacl}", headers[version - 1])).unwrap()
}

fn server() -> ServerAcls {
    ServerAcls::new(Some("S-1-5-21-1-2-3"), [CARL].into())
}

fn sid(name: &str) -> Sid {
    let text = match name {
        "ann" => format!("{LOCAL_SID}-141000"),
        "carl" => format!("{LOCAL_SID}-141002"),
        "finance" => format!("{LOCAL_SID}-141001"),
        "users" => format!("{LOCAL_SID}-513"),
        "everyone" => "S-1-1-0".to_owned(),
        "creator" => "S-1-3-0".to_owned(),
        _ => name.to_owned(),
    };
    Sid::parse(&text).unwrap()
}

fn allow(name: &str, flags: u8, mask: u32) -> Ace {
    Ace { is_deny: false, flags, mask, sid: sid(name) }
}

fn deny(name: &str, flags: u8, mask: u32) -> Ace {
    Ace { is_deny: true, ..allow(name, flags, mask) }
}

fn value(aces: &[Ace]) -> Vec<u8> {
    let descriptor = Descriptor { control: 0x8004, dacl: Some(Dacl { revision: 2, aces: aces.to_vec() }), sacl: None };
    descriptor.encode(&sid("ann"), &sid("users")).unwrap()
}

fn acl(entries: &[(Trustee, &str)]) -> Acl {
    let grant = |(trustee, text): &(Trustee, &str)| Grant { trustee: *trustee, permissions: text.parse().unwrap() };
    Acl::from_grants(&entries.iter().map(grant).collect::<Vec<_>>())
}

fn plain(is_directory: bool, mode: u32) -> FileAcls {
    FileAcls { is_directory, mode, uid: ANN, gid: FINANCE, access: Acl::of_mode(mode), default: None, windows: None }
}

/// A directory of ann's in a share that finance may write and carl may read.
fn department() -> FileAcls {
    let access = acl(&[(Trustee::Owner, "rwx"), (Trustee::User(CARL), "r-x"), (Trustee::Group(FINANCE), "rwx")]);
    FileAcls { default: Some(access.clone()), access, ..plain(true, 0o2770) }
}

fn shown(file: &FileAcls) -> Vec<Ace> {
    Descriptor::decode(&server().show(file).unwrap()).unwrap().dacl.unwrap().aces
}

fn set(file: &FileAcls, aces: &[Ace], users: &[u32]) -> Result<FileAcls, String> {
    let value = value(aces);
    let Some(update) = server().translate(file, &value, users)? else { return Ok(file.clone()) };
    let mode = file.mode & !0o777 | update.access.mode();
    Ok(FileAcls { mode, access: update.access, default: update.default, windows: Some(value.into()), ..file.clone() })
}

fn granted(file: &FileAcls, trustee: Trustee) -> String {
    let grant = file.access.grants(file.mode).into_iter().find(|grant| grant.trustee == trustee);
    grant.map_or(Permissions::NONE, |grant| grant.permissions).to_string()
}

#[test]
fn values_of_samba_are_read_and_truncated_ones_are_not() {
    let dacl = Some(Dacl { revision: 4, aces: vec![allow("everyone", 3, READ)] });
    let expected = Descriptor { control: 0x9004, dacl, sacl: None };
    for value in (1..=4).map(golden) {
        assert_eq!(Descriptor::decode(&value).as_ref(), Some(&expected));
        assert!((0..value.len()).all(|length| Descriptor::decode(&value[..length]).is_none()));
    }
    assert_eq!(expected.encode(&sid("S-1-22-1-7"), &sid("S-1-22-2-8")), Some(golden(1)));
}

#[test]
fn ids_round_trip_through_sids() {
    let sids = server().sids;
    for id in [0, 1, 100, 65_534, 70_000, 99_999_018, 99_999_544, 99_999_545, 3_000_000_000] {
        for identity in [Identity::User(id), Identity::Group(id)] {
            assert_eq!(sids.identity(&sids.sid(identity)), Some(identity));
        }
    }
    assert_eq!(sids.sid(Identity::Group(100_000_513)).to_string(), "S-1-5-21-1-2-3-513");
    assert_eq!(sids.identity(&sid("S-1-5-21-1-2-3-4000000000")), None);
}

#[test]
fn posix_acls_are_shown_as_they_are_enforced() {
    let expected = [allow("ann", 0, FULL), allow("finance", 0, WRITE), allow("everyone", 0, READ)];
    assert_eq!(shown(&plain(false, 0o664)), expected);
    let expected = [allow("ann", 0, FULL), deny("finance", 0, 0x29), allow("everyone", 0, READ)];
    assert_eq!(shown(&plain(false, 0o604)), expected);
    let expected = [
        deny("carl", 3, CHANGES),
        allow("creator", 11, FULL),
        allow("ann", 0, FULL),
        allow("finance", 3, WRITE),
        allow("carl", 3, READ),
    ];
    assert_eq!(shown(&department()), expected);
}

#[test]
fn shown_acls_can_be_edited_without_changing_other_entries() {
    for mode in (0..0o100).map(|others| 0o700 | others) {
        let before = plain(true, mode);
        let mut aces = shown(&before);
        aces.insert(0, allow("carl", 0, WRITE));
        let after = set(&before, &aces, &[]).unwrap();
        assert_eq!(granted(&after, Trustee::User(CARL)), "rwx");
        assert_eq!(shown(&after), aces, "{mode:o}");
        let mut derived = shown(&FileAcls { windows: None, ..after });
        derived.retain(|ace| ace.sid != sid("carl"));
        assert_eq!(derived, shown(&before), "{mode:o}");
    }
}

#[test]
fn inheritance_by_samba_changes_nothing() {
    let file = FileAcls { access: department().access.with_mode(0o660), ..plain(false, 0o660) };
    let aces = [deny("carl", 0, CHANGES), allow("ann", 0, FULL), allow("finance", 0, WRITE), allow("carl", 0, READ)];
    assert!(server().translate(&file, &value(&aces), &[]).unwrap().is_none());
    let mut aces = shown(&department());
    aces.swap(1, 2);
    assert!(server().translate(&department(), &value(&aces), &[]).unwrap().is_none());
}

#[test]
fn empty_dacl_changes_nothing_but_a_missing_one_allows_everything() {
    let stored = set(&plain(false, 0o600), &[allow("users", 0, MODIFY)], &[]).unwrap();
    for file in [plain(false, 0o664), department(), stored] {
        assert!(server().translate(&file, &value(&[]), &[]).unwrap().is_none());
    }
    let missing = Descriptor { control: 0x8004, dacl: None, sacl: None }.encode(&sid("ann"), &sid("users")).unwrap();
    let update = server().translate(&plain(true, 0o700), &missing, &[]).unwrap().unwrap();
    assert_eq!(update.access.mode(), 0o777);
}

#[test]
fn stored_acl_is_shown_until_the_posix_acl_changes() {
    let aces = [allow("S-1-5-18", 0, FULL), allow("users", 0, MODIFY), allow("everyone", 0, READ)];
    let file = set(&plain(false, 0o600), &aces, &[]).unwrap();
    assert_eq!([Trustee::Owner, Trustee::Group(100)].map(|who| granted(&file, who)), ["rw-", "rw-"]);
    assert_eq!((file.mode, granted(&file, Trustee::OwningGroup)), (0o664, "r--".to_owned()));
    assert_eq!(shown(&file), aces);
    assert_eq!(shown(&FileAcls { mode: 0o600, ..file }), [allow("ann", 0, FULL)]);
    assert_eq!(set(&plain(false, 0o755), &aces, &[]).unwrap().mode, 0o775);
}

#[test]
fn named_user_is_shown_to_gain_nothing_from_groups() {
    let aces = [allow("carl", 3, READ), allow("finance", 3, MODIFY)];
    let directory = set(&plain(true, 0o755), &aces, &[]).unwrap();
    let expected = [vec![deny("carl", 3, CHANGES)], aces.to_vec()].concat();
    assert_eq!(shown(&directory), expected);
    assert_eq!(shown(&set(&directory, &expected, &[]).unwrap()), expected);
    let open = set(&directory, &[allow("carl", 0, READ), allow("S-1-5-11", 0, MODIFY)], &[]).unwrap();
    assert_eq!((granted(&open, Trustee::User(CARL)), open.default), ("rwx".to_owned(), Some(Acl::of_mode(0o700))));
}

#[test]
fn acls_that_samba_has_mapped_give_only_the_owner_control() {
    let aces = [allow("ann", 0, FULL), allow("users", 0, FULL), allow("everyone", 0, READ)];
    let dacl = &value(&aces)[84..];
    let mut mapped = golden(4);
    mapped.truncate(0xd4);
    mapped.extend(dacl);
    let file = |mode| FileAcls { gid: 100, windows: Some(mapped.clone().into()), ..plain(false, mode) };
    let expected = [allow("ann", 0, FULL), allow("users", 0, WRITE), allow("everyone", 0, READ)];
    assert_eq!(shown(&file(0o674)), expected);
    // The group was shown rights that it did not have.
    assert_eq!(shown(&file(0o654)), [allow("users", 0, READ), allow("ann", 0, FULL), allow("everyone", 0, READ)]);
}

#[test]
fn readers_may_execute_unless_a_client_has_set_otherwise() {
    let aces = [allow("ann", 0, FULL), allow("everyone", 0, READ & !0x20)];
    let file = set(&plain(false, 0o644), &aces, &[]).unwrap();
    assert_eq!(shown(&file), aces);
    let mapped = [&golden(4)[..0xd4], &value(&aces)[84..]].concat();
    let file = FileAcls { windows: Some(mapped.into()), ..file };
    assert_eq!(shown(&file), [allow("ann", 0, FULL), allow("everyone", 0, READ)]);
}

#[test]
fn only_a_current_windows_acl_gives_control_to_others() {
    let controls = |file: &FileAcls| super::grants_control(file, None, &Credentials::new(CARL, FINANCE));
    let with = |aces: &[Ace]| set(&plain(true, 0o700), aces, &[]).unwrap();
    assert!(!controls(&plain(true, 0o777)));
    assert!(!controls(&with(&[allow("finance", 3, MODIFY), allow("finance", 11, FULL), allow("users", 0, FULL)])));
    assert!(!controls(&with(&[deny("carl", 0, 0x000c_0000), allow("finance", 0, FULL)])));
    let full = with(&[allow("finance", 0, FULL)]);
    assert!(controls(&full));
    assert!(!controls(&FileAcls { mode: 0o750, ..full }));
}

#[test]
fn builtin_administrators_become_the_group_of_the_cluster() {
    let file = set(&plain(false, 0o600), &[allow("S-1-5-32-544", 0, MODIFY)], &[]).unwrap();
    assert_eq!(shown(&file), [allow(&format!("{LOCAL_SID}-200000089"), 0, MODIFY)]);
}

#[test]
fn accounts_of_the_domain_become_users_or_groups() {
    let aces = [allow("S-1-5-21-1-2-3-1103", 0, MODIFY), allow("S-1-5-21-1-2-3-513", 0, READ)];
    assert_eq!(server().ambiguous_ids(&plain(false, 0o600), &value(&aces)), [100_001_103, 100_000_513]);
    let file = set(&plain(false, 0o600), &aces, &[100_001_103]).unwrap();
    assert_eq!(
        [Trustee::User(100_001_103), Trustee::Group(100_000_513)].map(|who| granted(&file, who)),
        ["rw-", "r--"]
    );
    assert_eq!(shown(&file), aces);
    assert!(server().ambiguous_ids(&file, &value(&aces)).is_empty());
}

#[test]
fn acls_that_cannot_be_enforced_are_refused() {
    let directory = plain(true, 0o755);
    for (aces, reason) in [
        (vec![deny("users", 0, 2), allow("finance", 0, MODIFY)], "denies the group"),
        (vec![deny("users", 0, 1), allow("carl", 0, READ)], "denies the group"),
        (vec![deny("users", 0, 1), allow("everyone", 0, READ)], "denies the group"),
    ] {
        let refusal = set(&directory, &aces, &[]).unwrap_err();
        assert!(refusal.contains(reason), "{refusal}");
    }
    let mut conditional = golden(1);
    conditional[68] = 9;
    assert!(server().translate(&directory, &conditional, &[]).unwrap_err().contains("conditional"));
    for aces in [
        vec![deny("users", 0, 0x0001_0000), allow("finance", 0, MODIFY)],
        vec![allow("users", 2, READ), allow("users", 9, 0x8000_0000), allow("creator", 5, 2)],
    ] {
        assert_eq!(shown(&set(&directory, &aces, &[]).unwrap()), aces);
    }
}

fn inherited(directory: &FileAcls, trustee: Trustee) -> String {
    let default = directory.default.clone().unwrap();
    granted(&FileAcls { mode: default.mode(), access: default, ..directory.clone() }, trustee)
}

#[test]
fn default_acl_of_windows_server_lets_users_only_read() {
    let aces = [
        allow("S-1-5-18", 3, FULL),
        allow("S-1-5-32-544", 3, FULL),
        allow("creator", 11, 0x1000_0000),
        allow("S-1-5-32-545", 3, READ),
        allow("S-1-5-32-545", 2, 4),
        allow("S-1-5-32-545", 2, 2),
    ];
    let directory = set(&plain(true, 0o777), &aces, &[]).unwrap();
    let users = Trustee::Group(types::AUTHENTICATED_GID);
    assert_eq!([granted(&directory, users), inherited(&directory, users)], ["r-x", "r-x"]);
    assert_eq!(granted(&directory, Trustee::Everyone), "---");
}

#[test]
fn descendants_inherit_only_what_windows_gives_to_all_of_them() {
    for (aces, expected) in [
        (vec![allow("carl", 1, READ)], "---"),
        (vec![allow("carl", 2, READ)], "--x"),
        (vec![allow("carl", 2, MODIFY), allow("carl", 1, READ)], "r-x"),
        (vec![allow("carl", 7, READ)], "---"),
        (vec![deny("carl", 5, CHANGES), allow("carl", 3, MODIFY)], "r-x"),
    ] {
        let directory = set(&plain(true, 0o777), &aces, &[]).unwrap();
        assert_eq!(inherited(&directory, Trustee::User(CARL)), expected, "{aces:?}");
    }
}

#[test]
fn unknown_account_is_shown_but_admits_nobody() {
    let aces = [allow("S-1-5-21-9-9-9-1000", 0, FULL)];
    let file = set(&plain(false, 0o666), &aces, &[]).unwrap();
    assert_eq!(file.mode, 0o600);
    assert_eq!(shown(&file), aces);
    let directory = set(&department(), &[allow("S-1-5-21-9-9-9-1000", 3, FULL)], &[]).unwrap();
    assert_eq!(directory.mode, 0o2700);
}

#[test]
fn empty_dacl_without_inheritance_leaves_only_the_owner() {
    let empty = Descriptor { control: 0x9404, dacl: Some(Dacl { revision: 2, aces: Vec::new() }), sacl: None };
    let value = empty.encode(&sid("ann"), &sid("users")).unwrap();
    let update = server().translate(&department(), &value, &[]).unwrap().unwrap();
    assert_eq!(update.access, Acl::of_mode(0o700));
}

#[test]
fn empty_dacl_of_a_file_admin_leaves_only_the_owner() {
    for (uid, expected) in [(ANN, None), (CARL, Some(Acl::of_mode(0o700)))] {
        let relay = Relay { protocol: Protocol::Smb, uid: Some(uid), address: None, is_confined: false };
        let translate = || server().translate(&department(), &value(&[]), &[]).unwrap();
        let update = Requester::scope_sync(Some(Requester::attributed(relay)), translate);
        assert_eq!(update.map(|update| update.access), expected);
    }
}

#[test]
fn denial_for_an_unknown_account_binds_everyone() {
    let aces = |denied| [deny(denied, 3, CHANGES), allow("finance", 3, MODIFY)];
    let directory = set(&department(), &aces("S-1-5-21-9-9-9-1000"), &[]).unwrap();
    let finance = Trustee::Group(FINANCE);
    assert_eq!([granted(&directory, finance), inherited(&directory, finance)], ["r-x", "r-x"]);
    assert_eq!(shown(&directory), aces("everyone"));
    assert_eq!(granted(&set(&department(), &aces("S-1-5-7"), &[]).unwrap(), finance), "rwx");
}

#[test]
fn denial_for_a_deleted_account_of_the_domain_binds_nobody_else() {
    let answer = "S-1-5-21-1-2-3-1200 -> <none>\\Team 8 2\nS-1-5-21-1-2-3-9999 -> <none>\\0000270F 8\n";
    let users = server().parse_users(answer);
    assert_eq!(users, [100_009_999]);
    let aces = [deny("S-1-5-21-1-2-3-9999", 3, FULL), allow("finance", 3, MODIFY)];
    let directory = set(&department(), &aces, &users).unwrap();
    assert_eq!(granted(&directory, Trustee::Group(FINANCE)), "rwx");
    assert_eq!(shown(&directory), aces);
}
