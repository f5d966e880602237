//! Copies the domain's users and groups into records, so that resolving a name or a membership never waits for a controller.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use cluster::ClusterError;
use cluster::accounts::changed;
use control::secrets::SharedSecret;
use control::{By, State, StateError, Task};
use namespace::View;
use runtime::{Clock, blocking};
use types::problem::Remedy;
use types::{Condition, Credentials, DOMAIN_IDS, DomainAccount, FormerId, RecordUpdate, SmbDomain, Stored};

use crate::admin::{Smb, invalid};
use crate::process::{Order, Reply, UNEXPECTED};
use crate::status::{self, DOMAIN};
use crate::{NO_COMPUTER_ACCOUNT, Problem, Result};

/// Users, and security groups of any scope, by `sAMAccountType` (MS-SAMR 2.2.1.9).
pub const FILTER: &str = "(|(sAMAccountType=805306368)(sAMAccountType=268435456)(sAMAccountType=536870912))";
pub const ATTRIBUTES: [&str; 6] =
    ["distinguishedName", "sAMAccountName", "objectSid", "memberOf", "primaryGroupID", "userAccountControl"];
/// `ADS_UF_ACCOUNTDISABLE` in `userAccountControl` (MS-ADTS 2.2.16).
const DISABLED: i64 = 2;
/// Every node keeps all of them in memory.
const ACCOUNTS_MAX: usize = 20_000;
/// So many records fit into a log entry, even if each has the most groups.
const BATCH: usize = 500;
const SEARCH_ATTEMPTS: u32 = 3;
const REFRESH_INTERVAL: Duration = Duration::from_mins(5);
const RETRY_INTERVAL: Duration = Duration::from_mins(1);
/// While there is no domain, or another node copies it.
const IDLE_INTERVAL: Duration = Duration::from_secs(10);

/// The domain's users and groups, by ID.
pub type Accounts = BTreeMap<u32, DomainAccount>;

/// An object in the output of `net ads search`.
#[derive(Default)]
struct Entry<'a> {
    distinguished_name: &'a str,
    name: &'a str,
    sid: &'a str,
    member_of: Vec<&'a str>,
    /// Only users have one.
    primary_rid: Option<&'a str>,
    is_disabled: bool,
}

impl<'a> Entry<'a> {
    fn parse(text: &'a str) -> Self {
        let mut entry = Self::default();
        for (attribute, value) in text.lines().filter_map(|line| line.split_once(": ")) {
            // A long list has an option, as in `memberOf;range=0-1499`.
            match attribute.split(';').next().unwrap_or_default() {
                "distinguishedName" => entry.distinguished_name = value,
                "sAMAccountName" => entry.name = value,
                "objectSid" => entry.sid = value,
                "memberOf" => entry.member_of.push(value),
                "primaryGroupID" => entry.primary_rid = Some(value),
                "userAccountControl" => {
                    entry.is_disabled = value.parse::<i64>().is_ok_and(|flags| flags & DISABLED != 0)
                }
                _ => {}
            }
        }
        entry
    }

    /// Returns `None` for an account of another domain, such as BUILTIN.
    fn id(&self, domain_sid: &str) -> Option<u32> {
        id_of(self.sid.strip_prefix(domain_sid)?.strip_prefix('-')?)
    }
}

fn id_of(rid: &str) -> Option<u32> {
    DOMAIN_IDS.start().checked_add(rid.parse().ok()?).filter(|id| DOMAIN_IDS.contains(id))
}

/// Parses the output of `net ads search`. An incomplete one is an error, since the missing accounts would count as deleted.
pub fn parse(output: &str, domain_sid: &str) -> Result<Accounts, Problem> {
    let announced =
        output.lines().find_map(|line| line.strip_prefix("Got ")?.strip_suffix(" replies")?.parse::<usize>().ok());
    let entries: Vec<_> = output.split("\n\n").map(Entry::parse).filter(|entry| !entry.sid.is_empty()).collect();
    let is_complete = announced == Some(entries.len()) && entries.iter().all(|entry| !entry.name.is_empty());
    let entries: BTreeMap<_, _> = entries.iter().filter_map(|entry| Some((entry.id(domain_sid)?, entry))).collect();
    if !is_complete || entries.is_empty() {
        return Err("the domain controller's list of accounts is incomplete: try again".to_owned());
    }
    if entries.len() > ACCOUNTS_MAX {
        return Err(format!(
            "the domain has {} users and groups, and the cluster can copy at most {ACCOUNTS_MAX}: name them by their IDs",
            entries.len()
        ));
    }
    let ids: BTreeMap<&str, u32> = entries.iter().map(|(id, entry)| (entry.distinguished_name, *id)).collect();
    let parents_of = |entry: &Entry<'_>| -> Vec<u32> {
        entry.member_of.iter().filter_map(|group| ids.get(*group).copied()).collect()
    };
    let parents: BTreeMap<u32, Vec<u32>> = entries.iter().map(|(id, entry)| (*id, parents_of(entry))).collect();
    let account = |id: u32, entry: &Entry<'_>| {
        let primary = entry.primary_rid.and_then(id_of);
        let groups = primary.map(|gid| other_groups(id, gid, &parents)).unwrap_or_default();
        let name = entry.name.to_owned();
        let gid = primary.unwrap_or(id);
        DomainAccount { name, is_group: primary.is_none(), gid, groups, is_disabled: entry.is_disabled }
    };
    Ok(entries.iter().map(|(id, entry)| (*id, account(*id, entry))).collect())
}

/// Follows nested groups, which may form cycles.
fn other_groups(uid: u32, primary: u32, parents: &BTreeMap<u32, Vec<u32>>) -> Vec<u32> {
    let mut found = BTreeSet::new();
    let mut pending = vec![uid, primary];
    while let Some(member) = pending.pop() {
        pending.extend(parents.get(&member).into_iter().flatten().copied().filter(|group| found.insert(*group)));
    }
    found.into_iter().filter(|group| *group != primary).take(Credentials::GROUPS_MAX).collect()
}

/// Returns all groups of each user who may log in, by UID.
pub fn enabled_users(view: &View) -> Result<BTreeMap<u32, BTreeSet<u32>>> {
    let mut users = BTreeMap::new();
    for Stored { name, value, .. } in view.records::<DomainAccount>()? {
        if let (Ok(uid), false) = (name.parse::<u32>(), value.is_group || value.is_disabled) {
            users.insert(uid, value.groups.into_iter().chain([value.gid]).collect());
        }
    }
    Ok(users)
}

/// Returns the first [`BATCH`] changes that make the records match `found`. Removals come first, since they take rights away.
fn differences(stored: &[Stored<DomainAccount>], found: &Accounts, workgroup: &str) -> RecordUpdate {
    let stored: BTreeMap<u32, &DomainAccount> =
        stored.iter().filter_map(|record| Some((record.name.parse().ok()?, &record.value))).collect();
    let mut update = RecordUpdate::default();
    for (id, vanished) in stored.iter().filter(|(id, _)| !found.contains_key(*id)).take(BATCH) {
        let key = if vanished.is_group { FormerId::group_key(*id) } else { FormerId::user_key(*id) };
        let former = FormerId { name: format!("{workgroup}\\{}", vanished.name) };
        update = update.delete::<DomainAccount>(&id.to_string(), Condition::Any).put(&key, &former, Condition::Any);
    }
    let room = BATCH.saturating_sub(update.writes.len());
    for (id, account) in found.iter().filter(|(id, account)| stored.get(*id) != Some(account)).take(room) {
        update = update.put(&id.to_string(), account, Condition::Any);
    }
    update
}

impl Smb {
    /// Copies the domain's users and groups from a controller, through this node.
    ///
    /// # Errors
    /// The cluster is in no domain, or the search fails. The copy then stays as it is.
    pub async fn refresh_domain(&self) -> Result<()> {
        for _ in 0..SEARCH_ATTEMPTS {
            let before = self.state.read(|view| domain_to_copy(&view)).await?;
            let found = self.search(before.value.clone()).await.map_err(invalid)?;
            // A search that has ended meanwhile may have begun later than this one.
            if self.state.read(|view| domain_to_copy(&view)).await? == before {
                return self.store(&before.value, &found).await;
            }
        }
        Err(StateError::Contended.into())
    }

    async fn search(&self, domain: SmbDomain) -> Result<Accounts, Problem> {
        let (keystore, id) = (Arc::clone(&self.secrets), domain.secret);
        let secrets = blocking(move || String::from_utf8(keystore.export(SharedSecret::Smb(id)).ok()??).ok()).await;
        let secrets = secrets.ok_or(NO_COMPUTER_ACCOUNT)?;
        match self.ask_controller(Order::Search { domain: Box::new(domain), secrets }).await? {
            Reply::Found(accounts) => Ok(accounts),
            _ => Err(UNEXPECTED.to_owned()),
        }
    }

    async fn store(&self, domain: &SmbDomain, found: &Accounts) -> Result<()> {
        let state: &dyn State = &self.state;
        let read = |view: &View| Ok::<_, ClusterError>((domain_to_copy(view)?, view.records::<DomainAccount>()?));
        // At worst every old account is removed, and every new one is added.
        for _ in 0..=2 * ACCOUNTS_MAX / BATCH {
            let storing = state.transact(By::NODE, read, |(current, stored)| {
                if current.value != *domain {
                    return Err(invalid("the cluster has left the domain"));
                }
                let update = differences(&stored, found, &domain.workgroup);
                let is_last = update.writes.len() < BATCH;
                if update.writes.is_empty() {
                    return Ok((update, is_last));
                }
                Ok((changed(update.put(DOMAIN, domain, Condition::Unchanged(current.modified))), is_last))
            });
            if storing.await? {
                return Ok(());
            }
        }
        Err(StateError::Contended.into())
    }

    /// Deletes the accounts of a domain that the cluster has left. In another domain, their IDs belong to other people.
    pub(crate) async fn forget_accounts(&self) -> Result<()> {
        let stored = self.state.read(|view| view.records::<DomainAccount>()).await?;
        for batch in stored.chunks(BATCH) {
            let mut update = RecordUpdate::default();
            for account in batch {
                update = update.delete::<DomainAccount>(&account.name, Condition::Any);
            }
            self.state.propose(changed(update)).await?;
        }
        Ok(())
    }
}

fn domain_to_copy(view: &View) -> Result<Stored<SmbDomain>> {
    view.record(DOMAIN)?.ok_or_else(|| crate::admin::advised("the cluster is in no domain", Remedy::join_domain()))
}

/// The task that refreshes the copy. It works on the node with the lowest address that has shares, or else on the leader.
pub struct DomainCopier(pub Smb);

impl Task for DomainCopier {
    type Error = ClusterError;

    async fn step(&mut self, _: &Clock) -> Result<Duration> {
        let (node, is_leader) = (self.0.state.node, self.0.state.consensus.is_leader());
        let is_responsible = move |view: View| -> Result<bool> {
            if domain_to_copy(&view).is_err() {
                return Ok(false);
            }
            let lowest = status::shares(&view)?.iter().filter_map(|share| share.smb_address).min();
            let server = lowest.map(|ip| status::server(&view, ip)).transpose()?.flatten();
            Ok(server.map_or(is_leader, |(holder, _)| holder.id == node))
        };
        if !self.0.state.read_local(is_responsible).await? {
            return Ok(IDLE_INTERVAL);
        }
        Box::pin(self.0.refresh_domain()).await?;
        Ok(REFRESH_INTERVAL)
    }

    fn on_error(&self, error: &ClusterError) -> Duration {
        tracing::warn!(%error, "cannot copy the domain's accounts");
        RETRY_INTERVAL
    }
}

#[cfg(test)]
mod tests {
    use types::Revision;

    use super::*;

    const SID: &str = "S-1-5-21-1-2-3";
    const ZOE: u32 = 100_001_103;
    const OUTPUT: &str = "Got 6 replies

primaryGroupID: 513
userAccountControl: 514
objectSid: S-1-5-21-1-2-3-1103
sAMAccountName: Zoë
memberOf;range=0-1499: CN=Payroll,DC=ad
memberOf;range=0-1499: CN=Newsletter,DC=ad
distinguishedName: CN=Zoë,DC=ad

objectSid: S-1-5-21-1-2-3-513
sAMAccountName: Domain Users
memberOf: CN=Users,CN=Builtin,DC=ad
memberOf: CN=Staff,DC=ad
distinguishedName: CN=Domain Users,DC=ad

objectSid: S-1-5-21-1-2-3-1200
sAMAccountName: payroll
memberOf: CN=Finance,DC=ad
distinguishedName: CN=Payroll,DC=ad

objectSid: S-1-5-21-1-2-3-1201
sAMAccountName: finance
memberOf: CN=Payroll,DC=ad
distinguishedName: CN=Finance,DC=ad

objectSid: S-1-5-21-1-2-3-1202
sAMAccountName: staff
distinguishedName: CN=Staff,DC=ad

objectSid: S-1-5-32-545
sAMAccountName: Users
distinguishedName: CN=Users,CN=Builtin,DC=ad

";

    #[test]
    fn nested_groups_are_flattened() {
        let accounts = parse(OUTPUT, SID).unwrap();
        let groups = vec![100_001_200, 100_001_201, 100_001_202];
        assert_eq!(
            accounts[&ZOE],
            DomainAccount { name: "Zoë".to_owned(), is_group: false, gid: 100_000_513, groups, is_disabled: true }
        );
        let payroll = DomainAccount {
            name: "payroll".to_owned(),
            is_group: true,
            gid: 100_001_200,
            groups: Vec::new(),
            is_disabled: false,
        };
        assert_eq!(accounts[&100_001_200], payroll);
        assert_eq!(accounts.len(), 5);
    }

    #[test]
    fn incomplete_or_foreign_output_is_refused() {
        for output in ["", "Got 0 replies\n\n", OUTPUT.split_once("objectSid: S-1-5-32").unwrap().0] {
            assert!(parse(output, SID).is_err(), "{output}");
        }
        assert!(parse(OUTPUT, "S-1-5-21-1-2-33").is_err());
    }

    #[test]
    fn only_differences_are_written_and_vanished_accounts_keep_their_names() {
        let mut found = parse(OUTPUT, SID).unwrap();
        let record = |(id, value): (u32, DomainAccount)| Stored {
            name: id.to_string(),
            created: Revision(1),
            modified: Revision(1),
            value,
        };
        let stored: Vec<_> = found.clone().into_iter().map(record).collect();
        assert!(differences(&stored, &found, "OFFICE").writes.is_empty());

        let zoe = found.remove(&ZOE).unwrap();
        found.get_mut(&100_001_202).unwrap().name = "crew".to_owned();
        let expected = RecordUpdate::default()
            .delete::<DomainAccount>("100001103", Condition::Any)
            .put("u100001103", &FormerId { name: "OFFICE\\Zoë".to_owned() }, Condition::Any)
            .put("100001202", &found[&100_001_202], Condition::Any);
        assert_eq!(differences(&stored, &found, "OFFICE"), expected);

        let many: Accounts = (0..2000).map(|offset| (ZOE + offset, zoe.clone())).collect();
        assert_eq!(differences(&[], &many, "OFFICE").writes.len(), BATCH);
    }
}
