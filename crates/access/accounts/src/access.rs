//! Lists every way in that a user has.

use namespace::{Failure, Need, View};
use policy::schedule::utc;
use types::{Credentials, Export, Principal, Subject, User, UserRole};
use wire::v1;

use crate::Result;
use crate::account::Account;
use crate::catalog::{Catalog, Who};
use crate::plan::is_pinned;
use crate::users::admitted_by;

/// The hex digits of a key's fingerprint that are shown.
const FINGERPRINT_LENGTH: usize = 16;

pub fn item(kind: &str, name: &str, detail: impl Into<String>, open: bool) -> v1::AccessItem {
    v1::AccessItem { kind: kind.to_owned(), name: name.to_owned(), detail: detail.into(), open }
}

/// Reports on a local or domain user, or on a revoked role. Performs blocking I/O.
pub fn report(view: &View, catalog: &Catalog, name: &str) -> Result<v1::AccountAccess> {
    let who = catalog.accounts.get(name).map_or_else(|| catalog.find(name), |account| Ok(Who::Local(account)))?;
    let (account, uid) = match who {
        Who::Local(account) => (Some(account), account.uid()),
        Who::Domain(uid) => (None, Some(uid)),
    };
    let mut report = Report { view, catalog, items: Vec::new(), principals: Vec::new() };
    if let Some(credentials) = uid.and_then(|uid| catalog.directory.credentials(uid)) {
        report.add_identity(&credentials)?;
    }
    if let Some(account) = account {
        report.add_credentials(account);
    }
    report.add_sessions()?;
    if let Some(account) = account {
        report.add_grants(&account.name)?;
    }
    let principals = report.principals.iter().map(Principal::to_string).collect();
    Ok(v1::AccountAccess { uid, principals, items: report.items })
}

struct Report<'a> {
    view: &'a View,
    catalog: &'a Catalog,
    items: Vec<v1::AccessItem>,
    /// The roles that have been listed.
    principals: Vec<Principal>,
}

impl Report<'_> {
    fn is_uid_open(&self, uid: u32) -> bool {
        self.catalog.blocklist.find(Some(uid), None).is_none() && !self.catalog.directory.retired_uids().contains(&uid)
    }

    fn is_role_open(&self, user: &User) -> bool {
        user.is_active(self.catalog.now)
            && !self.catalog.blocklist.has_name(&user.name)
            && user.run_as.as_ref().is_none_or(|pinned| self.is_uid_open(pinned.uid))
    }

    /// Adds a UID, the exports that admit it, and the other clients that run as it.
    fn add_identity(&mut self, credentials: &Credentials) -> Result<()> {
        let (catalog, uid) = (self.catalog, credentials.uid);
        let is_open = self.is_uid_open(uid);
        let name = catalog.directory.user_name(uid).unwrap_or_default();
        let group_name = |gid: &u32| catalog.directory.group_name(*gid).unwrap_or_else(|| gid.to_string());
        let groups = Vec::from_iter([&credentials.gid].into_iter().chain(&credentials.groups).map(group_name));
        self.items.push(item("account", &name, format!("UID {uid}, in {}", groups.join(",")), is_open));
        for export in self.view.records::<Export>()? {
            let detail = describe_export(self.view, &export.value, credentials)?;
            self.items.extend(detail.map(|detail| item("export", &export.name, detail, is_open)));
        }
        for client in catalog.active_roles().filter(|user| user.name != name && is_pinned(&user.value, uid)) {
            let detail = format!("runs as {name} in {}", client.value.exports.join(","));
            self.items.push(item("client", &client.name, detail, self.is_role_open(&client.value)));
            self.principals.push(Principal::Client(client.name.clone()));
        }
        Ok(())
    }

    /// Adds the passwords, the role and the certificates.
    fn add_credentials(&mut self, account: &Account) {
        if let Some(identity) = account.identity.as_ref().filter(|identity| identity.value.secret.is_some()) {
            self.items.push(item("password", "smb", "", self.is_uid_open(identity.value.run_as.uid)));
        }
        let Some(user) = account.role.as_ref().map(|stored| &stored.value) else { return };
        let is_open = self.is_role_open(user);
        self.items.extend(account.login().map(|_| item("password", "console", "", is_open)));
        self.items.push(item("role", user.role.name(), describe_role(user), is_open));
        self.principals.push(user.role.principal(user.name.clone()));
        for key in user.keys.iter().filter(|key| key.expires > self.catalog.now) {
            let fingerprint = key.fingerprint.get(..FINGERPRINT_LENGTH).unwrap_or(&key.fingerprint);
            self.items.push(item("certificate", fingerprint, format!("until {}", utc(key.expires)), is_open));
        }
    }

    fn add_sessions(&mut self) -> Result<()> {
        let is_own = |owner: &Principal| self.principals.contains(owner);
        for session in self.view.find_sessions(|session| session.owner.as_ref().is_some_and(is_own))? {
            self.items.push(item("session", &format!("session-{}", session.id), session.label, !session.has_expired));
        }
        Ok(())
    }

    /// Adds the users, nodes and accounts that an admin has let in.
    fn add_grants(&mut self, admin: &String) -> Result<()> {
        let (users, nodes) = admitted_by(self.view, admin, self.catalog.now)?;
        for user in users {
            let detail = format!("{} whose key or password {admin} may have kept", user.value.role);
            self.items.push(item("certified", &user.name, detail, self.is_role_open(&user.value)));
        }
        self.items
            .extend(nodes.iter().map(|node| item("invited", node, format!("node with a token of {admin}"), true)));
        self.items.extend(self.catalog.changed_by(admin));
        Ok(())
    }
}

fn describe_role(user: &User) -> String {
    let scope = match (user.role, &user.run_as) {
        _ if user.revoked => return "revoked".to_owned(),
        (UserRole::Admin, _) => "all files and settings".to_owned(),
        (UserRole::Client, Some(pinned)) => format!("{} as UID {}", user.exports.join(","), pinned.uid),
        (UserRole::Client, None) => format!("{} as any UID", user.exports.join(",")),
        (UserRole::Operator | UserRole::Viewer, _) => "no files".to_owned(),
    };
    scope + &user.ends.map(|ends| format!(", until {}", utc(ends))).unwrap_or_default()
}

/// Describes what a user may do in the directory of an export. Returns `None` if the user cannot enter it.
fn describe_export(view: &View, export: &Export, who: &Credentials) -> Result<Option<String>> {
    let is_share = export.smb_address.is_some();
    if is_share && !export.root_squash && who.is_in_group(types::ADMINISTRATORS_GID) {
        return Ok(Some(format!("{} as root, over SMB", export.path)));
    }
    let subject = export.subject(who.clone());
    if !may(view, &subject, Need::Search)? {
        return Ok(None);
    }
    let level = if may(view, &subject, Need::Write)? { "write" } else { "read" };
    let protocols = [is_share.then_some("SMB"), export.nfs.then_some("NFS"), Some("mounts")];
    Ok(Some(format!("{level} {}, over {}", export.path, Vec::from_iter(protocols.into_iter().flatten()).join(", "))))
}

/// Decides about the root of an export with the code that checks requests.
fn may(view: &View, subject: &Subject, need: Need) -> Result<bool> {
    match view.authorize(subject, subject.root, need) {
        Err(Failure::Store(error)) => Err(error.into()),
        result => Ok(result.is_ok()),
    }
}
