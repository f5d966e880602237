//! Records which admins have given access to each account, and plans what the revocation of one of them ends.

use std::collections::{BTreeMap, BTreeSet};

use namespace::{StoreError, View};
use service::admission::denied;
use types::{
    AccountHistory, Action, AuditEvent, AuditRecord, BlockedUser, Condition, LocalUser, Principal, RecordUpdate,
    Revision, Stored, User,
};
use wire::v1;

use crate::Result;
use crate::access::item;
use crate::catalog::Catalog;
use crate::users::CERTIFIERS_MAX;

/// Audit records per read.
const PAGE: usize = 1024;
/// The most changes of exports and permissions that are listed.
const CHANGES_MAX: usize = 50;

/// What only the audit log says about an admin.
#[derive(Default)]
pub struct Recalled {
    /// By name, the users whom it was the last to unblock.
    unblocked: BTreeMap<String, BlockedUser>,
    /// Its last changes of exports and permissions, and the number of all.
    changes: Vec<AuditEvent>,
    change_count: usize,
}

impl Catalog {
    fn history(&self, uid: u32) -> AccountHistory {
        self.histories.get(&uid.to_string()).cloned().unwrap_or_default()
    }

    fn admins(&self) -> BTreeSet<String> {
        self.acting_admins.iter().cloned().collect()
    }

    /// Adds the write that notes who creates an account.
    pub fn note_creation(&self, update: RecordUpdate, uid: u32) -> RecordUpdate {
        put_history(update, uid, &AccountHistory { created_by: Some(self.admins()), ..Default::default() })
    }

    /// Adds the write that notes who sets or removes a password.
    pub fn note_password(&self, update: RecordUpdate, uid: u32) -> RecordUpdate {
        let history = AccountHistory { password_set_by: self.admins(), ..self.history(uid) };
        put_history(update, uid, &history)
    }

    /// Adds the write that notes who makes `request`, if that gives the account more rights.
    pub fn note_change(
        &self,
        update: RecordUpdate,
        uid: u32,
        request: &v1::UpdateAccountRequest,
    ) -> Result<RecordUpdate> {
        if request.add_groups.is_empty() && request.file_admin != Some(true) {
            return Ok(update);
        }
        let mut history = self.history(uid);
        history.promoted_by.extend(self.admins());
        if history.promoted_by.len() > CERTIFIERS_MAX {
            return Err(denied(format!(
                "over {CERTIFIERS_MAX} admins have changed this user: use the admin socket of a node"
            )));
        }
        Ok(put_history(update, uid, &history))
    }

    /// Returns the local accounts whose creator is unknown.
    pub fn without_history(&self) -> impl Iterator<Item = &Stored<LocalUser>> {
        self.identities().filter(|user| self.history(user.value.run_as.uid).created_by.is_none())
    }

    /// Adds what the audit log says that `admin` has unblocked, exported and permitted. Performs blocking I/O.
    pub fn recall(mut self, view: &View, admin: Option<&str>) -> Result<Self, StoreError> {
        let Some(admin) = admin.filter(|name| self.role(name).is_some()) else { return Ok(self) };
        // The admins whose keys or passwords it may have had by the time of a record.
        let mut aliases = BTreeSet::from([admin.to_owned()]);
        let mut position = Some(Revision::default());
        while let Some(after) = position {
            let page = view.audit_log_after(after, PAGE)?;
            position = page.last().map(|(revision, _)| *revision);
            for (_, AuditRecord { author, event, .. }) in page.into_iter().filter(|(_, record)| record.error.is_none())
            {
                let is_by_admin = match author.map(|author| author.principal) {
                    Some(Principal::Admin(name)) => aliases.contains(&name),
                    Some(Principal::User(_)) => false,
                    _ => continue,
                };
                let name = event.resource.split([' ', ':', ',']).next().unwrap_or_default();
                let is_certified = |role: &Stored<User>| role.value.certified_by.iter().any(|other| other == admin);
                if is_by_admin && self.role(name).is_some_and(is_certified) {
                    aliases.insert(name.to_owned());
                }
                self.recall_setting(&event, is_by_admin);
            }
        }
        Ok(self)
    }

    fn recall_setting(&mut self, event: &AuditEvent, is_by_admin: bool) {
        if event.action == Action::UnblockUser
            && let Ok(user) = self.blocked_user(&event.resource)
        {
            self.recalled.unblocked.remove(&user.name);
            self.recalled.unblocked.extend(is_by_admin.then(|| (user.name.clone(), user)));
        } else if is_by_admin && matches!(event.action, Action::CreateExport | Action::UpdateExport | Action::SetAcl) {
            let Recalled { changes, change_count, .. } = &mut self.recalled;
            *change_count += 1;
            changes.push(event.clone());
            changes.drain(..changes.len().saturating_sub(CHANGES_MAX));
        }
    }

    fn recalled_items(&self, admin: &str) -> Vec<v1::AccessItem> {
        let Recalled { unblocked, changes, change_count } = &self.recalled;
        let mut items = Vec::new();
        for BlockedUser { name, uid, .. } in unblocked.values() {
            let is_open = self.blocklist.find(*uid, Some(name)).is_none();
            let state = if is_open { "it is still valid" } else { "it is blocked again" };
            items.push(item("unblocked", name, format!("unblocked by {admin}; {state}"), is_open));
        }
        let setting =
            |name: &str, what: &str| item("setting", name, format!("{what}; not reverted: see the audit log"), true);
        items.extend(changes.iter().map(|event| setting(event.action.name(), &event.resource)));
        let earlier = change_count - changes.len();
        items.extend((earlier > 0).then(|| setting("others", &format!("{earlier} earlier changes"))));
        items
    }

    /// Lists the present accounts that `admin` has created or changed, and what has been recalled of it.
    pub fn changed_by(&self, admin: &str) -> Vec<v1::AccessItem> {
        let mut items = Vec::new();
        let uids = self.histories.keys().filter_map(|key| key.parse::<u32>().ok());
        for uid in uids.filter(|uid| !self.directory.retired_uids().contains(uid)) {
            let Some(name) = self.directory.user_name(uid) else { continue };
            let history = self.history(uid);
            let is_open = self.blocklist.find(Some(uid), None).is_none();
            if history.created_by.is_some_and(|admins| admins.contains(admin)) {
                let state = if is_open { "it is still valid" } else { "it is blocked" };
                items.push(item("created", &name, format!("created by {admin}; {state}"), is_open));
            }
            if history.password_set_by.contains(admin) {
                let is_set = self.identity(&name).is_ok_and(|user| user.value.secret.is_some());
                let state = if is_set { "it is still valid" } else { "it is removed: set a new one" };
                items.push(item("set-password", &name, format!("password set by {admin}; {state}"), is_open && is_set));
            }
            if history.promoted_by.contains(admin) {
                let detail = format!("added to groups by {admin}; check them");
                items.push(item("promoted", &name, detail, is_open));
            }
        }
        items.extend(self.recalled_items(admin));
        items
    }

    /// Returns the writes that block the account of `admin` and those that it has created or unblocked, and remove each SMB password
    /// that it may know. The account `spared` is left alone.
    pub fn cascade(&self, admin: &str, spared: Option<&str>) -> RecordUpdate {
        let mut update = RecordUpdate::default();
        // The limit of the list is ignored, because the admin may have filled it. The number of accounts has a limit too.
        let mut list = self.blocklist.clone();
        let others = self.identities().filter(|user| Some(user.name.as_str()) != spared);
        for Stored { name, value: user, modified, .. } in others {
            let uid = user.run_as.uid;
            let history = self.history(uid);
            let is_owned = name == admin || history.created_by.is_some_and(|admins| admins.contains(admin));
            if user.secret.is_some() && (is_owned || history.password_set_by.contains(admin)) {
                update = update.put(name, &LocalUser { secret: None, ..user.clone() }, Condition::Unchanged(*modified));
            }
            if is_owned && list.find(Some(uid), None).is_none() {
                // A role that is still valid is one that the admin has never had access to.
                let name = if self.active_role(name).is_some() { uid.to_string() } else { name.clone() };
                list.users.push(BlockedUser { name, uid: Some(uid), since: self.now });
            }
        }
        for user in self.recalled.unblocked.values().filter(|user| Some(user.name.as_str()) != spared) {
            list.add(user.clone());
        }
        self.put_blocklist(update, &list)
            .audited(Action::BlockUser, format!("{admin}: with the accounts that it has created"))
    }
}

fn put_history(update: RecordUpdate, uid: u32, history: &AccountHistory) -> RecordUpdate {
    update.put(&uid.to_string(), history, Condition::Any)
}
