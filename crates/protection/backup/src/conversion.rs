//! Gives the records of releases up to 0.4.0 their present kinds and shapes.
//!
//! `upgrade` does so for every saved configuration that is decoded, which includes the copies that a standby keeps. It must
//! stay for as long as those releases' repositories do. [`convert_records`] applies it once to the state of a cluster of 0.4.0.
//!
//! The kinds are spelled out and the documents are edited as JSON, so that a later change of a type cannot alter this step.

use std::collections::BTreeMap;

use namespace::{StoreError, View};
use serde_json::Value;
use types::{AccountsVersion, Condition, RecordUpdate, RecordWrite};

use crate::saved_record::SavedRecord;

/// The former and the present name of each kind that has been renamed.
const RENAMED_KINDS: [(&str, &str); 5] = [
    ("SMB user", "local user"),
    ("SMB next UID", "next UID"),
    ("SMB last domain", "last domain"),
    ("SMB host", "SMB status"),
    ("SMB own server", "default SMB node"),
];
/// The kind of the records of roles, which has kept its name.
const USER: &str = "user";
/// The former kind of console passwords. Each is now the field of this name in the record of its user.
const LOGIN: &str = "login";
/// The kind of the console passwords of release 0.2.0. Those that release 0.3.0 has not converted belong to nobody.
const CONSOLE_PASSWORD: &str = "console password";

/// Returns the present name of a kind of record.
pub(crate) fn present_kind(kind: &str) -> &str {
    RENAMED_KINDS.iter().find(|(former, _)| *former == kind).map_or(kind, |(_, present)| *present)
}

/// Returns the records as this release stores them. Those that it has written itself are unchanged.
pub(crate) fn upgrade(records: Vec<SavedRecord>) -> Vec<SavedRecord> {
    let (logins, mut records): (Vec<_>, Vec<_>) = records.into_iter().partition(|record| record.kind == LOGIN);
    let mut logins = BTreeMap::from_iter(logins.into_iter().map(|login| (login.name, login.value)));
    records.retain(|record| record.kind != CONSOLE_PASSWORD);
    for record in &mut records {
        record.kind = present_kind(&record.kind).to_owned();
        if record.kind == USER
            && let Some(login) = logins.remove(&record.name)
        {
            attach_login(&mut record.value, login);
        }
    }
    records
}

/// Moves a console password into the document of a user, if it is that user's and still valid. A password that was set for
/// another generation or role of the same name is dropped, because it may be known to another person.
fn attach_login(user: &mut Value, login: Value) {
    let (Value::Object(user), Value::Object(mut login)) = (user, login) else { return };
    let is_own = ["generation", "role"].into_iter().all(|field| login.remove(field).as_ref() == user.get(field));
    if is_own && user.get("revoked") == Some(&Value::Bool(false)) {
        user.insert(LOGIN.to_owned(), Value::Object(login));
    }
}

/// Returns the unconditional writes that convert the records of a cluster of release 0.4.0. They depend only on `view`.
/// Performs blocking I/O.
///
/// Until a node has applied them, it sees no local users and no console passwords. It must not yet delete the secrets to
/// which no record refers.
///
/// # Errors
/// The state store cannot be read.
pub fn convert_records(view: &View) -> Result<RecordUpdate, StoreError> {
    let mut former = Vec::new();
    for kind in RENAMED_KINDS.into_iter().map(|(former, _)| former).chain([USER, LOGIN, CONSOLE_PASSWORD]) {
        for record in view.raw_records(kind, "") {
            let record = record?;
            former.extend(SavedRecord::new(kind, record.name, &record.value));
        }
    }
    let write = |record: &SavedRecord, json: Option<String>| RecordWrite {
        kind: record.kind.clone(),
        name: record.name.clone(),
        condition: Condition::Any,
        value: json.map(Into::into),
    };
    let mut writes = Vec::from_iter(former.iter().filter(|old| old.kind != USER).map(|old| write(old, None)));
    writes.extend(upgrade(former).iter().map(|new| write(new, Some(new.json()))));
    // A node may have cached the accounts while their records had the former kind.
    Ok(RecordUpdate { writes, audit: None }.put(AccountsVersion::NAME, &AccountsVersion, Condition::Any))
}
