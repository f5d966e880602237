//! The records of accounts, groups and the domain. Their secrets are in the nodes' keystores.
//!
//! An account consists of a [`LocalUser`], which is its identity in the file system, and of the [`crate::User`] of the same
//! name, which has its role, certificates and console password. Either may exist alone.
//!
//! They are two records because each must be writable without regard to the other. A revocation overwrites the `User`
//! unconditionally, so that its holder cannot defeat it by renewing. A standby overwrites each `LocalUser` with the primary's,
//! but has roles of its own. In a shared record, either write could undo a withdrawal of access from the other part.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;

use serde::{Deserialize, Serialize};

use crate::{Credentials, Record};

/// The built-in group `users`, which is the default primary group.
pub const USERS_GID: u32 = 100;
/// The built-in group `authenticated`, of which every account is a member.
pub const AUTHENTICATED_GID: u32 = 99_999_545;
/// The built-in group `administrators`, whose members are the file admins.
pub const ADMINISTRATORS_GID: u32 = 99_999_544;
/// The built-in group `system`, which has no members. Windows ACLs name it.
pub const SYSTEM_GID: u32 = 99_999_018;
/// The names and GIDs of the groups that exist without a record.
pub const BUILT_IN_GROUPS: [(&str, u32); 4] = [
    ("administrators", ADMINISTRATORS_GID),
    ("authenticated", AUTHENTICATED_GID),
    ("system", SYSTEM_GID),
    ("users", USERS_GID),
];
/// A domain account has the first of these IDs plus its RID.
pub const DOMAIN_IDS: RangeInclusive<u32> = 100_000_000..=199_999_999;

/// The identity of a local account in the file system. Its record has the login name.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LocalUser {
    /// Its UID, primary group and memberships. Its SID follows from the UID.
    pub run_as: Credentials,
    /// Whether it is a file admin, which acts as root in SMB shares that do not squash root.
    pub is_admin: bool,
    /// The random ID of its password's NT hash.
    pub secret: Option<u64>,
    /// The person's name, for display; empty if it has none.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub full_name: String,
}

impl Record for LocalUser {
    const KIND: &'static str = "local user";
}

/// Which admins have given access to an account. The name of its record is the UID, in decimal.
///
/// Each set includes those who had certified the admin, since they may have acted with its key.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct AccountHistory {
    /// Who created it; `None` for an account of the domain, or one from a backup that has no histories.
    pub created_by: Option<BTreeSet<String>>,
    /// Who last set its password. A change by the user does not count, because they could have made that too.
    pub password_set_by: BTreeSet<String>,
    /// Who has added it to a group, or made it a file admin.
    pub promoted_by: BTreeSet<String>,
}

impl Record for AccountHistory {
    const KIND: &'static str = "account history";
}

/// A local group. Its record has its name, and each [`LocalUser`] lists its own memberships.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LocalGroup {
    /// Its ID.
    pub gid: u32,
}

impl Record for LocalGroup {
    const KIND: &'static str = "group";
}

/// The cluster's membership of an Active Directory domain, whose accounts SMB clients log in with.
/// There is at most one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SmbDomain {
    /// The domain's DNS name, in upper case.
    pub realm: String,
    /// Its NetBIOS name.
    pub workgroup: String,
    /// Its security identifier.
    pub sid: String,
    /// The name of the cluster's computer account.
    pub computer: String,
    /// The domain controller to use, instead of those that DNS names.
    pub server: Option<String>,
    /// The random ID of the computer account's secrets.
    pub secret: u64,
}

impl Record for SmbDomain {
    const KIND: &'static str = "SMB domain";
}

/// The copy of a user or group of the domain. The name of its record is its UID or GID, in decimal.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DomainAccount {
    /// Its `sAMAccountName`, without the domain.
    pub name: String,
    /// Whether it is a group.
    pub is_group: bool,
    /// The primary group of a user, or the ID of a group.
    pub gid: u32,
    /// The other groups of a user, including those reached through nested groups.
    pub groups: Vec<u32>,
    /// Whether the domain refuses the user's logins.
    #[serde(default)]
    pub is_disabled: bool,
}

impl Record for DomainAccount {
    const KIND: &'static str = "domain account";
}

/// The local groups of a user of the domain. The name of its record is the UID, in decimal.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DomainMember {
    /// The record is void in another domain, where the UID belongs to somebody else.
    pub domain_sid: String,
    /// The GIDs. [`ADMINISTRATORS_GID`] makes the user a file admin.
    pub groups: BTreeSet<u32>,
}

impl Record for DomainMember {
    const KIND: &'static str = "domain member";
}

/// The ID of a deleted user or group, which files may still have.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FormerId {
    /// The name that it had: `DOMAIN\name` for an account of the domain.
    pub name: String,
}

impl Record for FormerId {
    const KIND: &'static str = "former ID";
}

impl FormerId {
    /// Returns the name of the record of a user, such as `u70000`.
    pub fn user_key(uid: u32) -> String {
        format!("u{uid}")
    }

    /// Returns the name of the record of a group, such as `g70000`.
    pub fn group_key(gid: u32) -> String {
        format!("g{gid}")
    }

    /// Returns the UID in the name of a record, unless it is that of a group.
    pub fn uid(key: &str) -> Option<u32> {
        key.strip_prefix('u')?.parse().ok()
    }

    /// Returns the GID in the name of a record, unless it is that of a user.
    pub fn gid(key: &str) -> Option<u32> {
        key.strip_prefix('g')?.parse().ok()
    }
}

/// Rewritten with every change of the records that a [`crate::Directory`] is built from, so its revision validates a cache.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AccountsVersion;

impl Record for AccountsVersion {
    const KIND: &'static str = "accounts version";
}

impl AccountsVersion {
    /// The name of the only record.
    pub const NAME: &'static str = "cluster";
}

/// What the console demands at a sign-in.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SignInPolicy {
    /// Whether a user with a role needs a one-time code besides the password.
    pub requires_code: bool,
}

impl Record for SignInPolicy {
    const KIND: &'static str = "sign-in policy";
}

impl SignInPolicy {
    /// The name of the only record.
    pub const NAME: &'static str = "cluster";
}
