//! The administration of users and of the domain, and the checks of exports.
//!
//! A secret is distributed before its record is committed. A crash in between leaves a secret that nothing refers to, which the
//! nodes delete.

use std::sync::Arc;
use std::time::Duration;

use cluster::accounts::changed;
use cluster::{ClusterError, ReplicatedState};
use control::secrets::{Distributor, SharedSecret};
use control::{By, State};
use namespace::View;
use runtime::{Clock, Seed, blocking};
use serde::{Deserialize, Serialize};
use types::{
    Action, Condition, ConditionFault, Credentials, ErrorKind, Export, FloatingAddress, LocalUser, OperationError,
    Principal, Record, RecordUpdate, SmbDomain, USERS_GID,
};
use wire::{ErrorCode, Failure, v1};

use crate::process::{Order, Process, Reply, UNEXPECTED, check_prerequisites};
use crate::status::{self, DOMAIN, Host, Progress};
use crate::{POLL_INTERVAL, Problem, settings};

/// Each is a file in every keystore, and a line that Samba searches at every login.
const USERS_MAX: usize = 1000;
/// Each is a mount with a thread.
const SHARES_MAX: usize = 256;
/// In UTF-16 code units, as in Windows.
const PASSWORD_LENGTH_MAX: usize = 256;
/// Above the IDs of Debian's accounts.
const FIRST_UID: u32 = 70_000;
/// How long a request waits for the nodes' reports.
const REPORT_TIMEOUT: Duration = Duration::from_secs(4);
/// How long a request waits for its effect on the servers.
const EFFECT_TIMEOUT: Duration = Duration::from_secs(8);
const JOIN_TIMEOUT: Duration = Duration::from_secs(50);

/// Keeps a new user from inheriting the files of a deleted one. Every creation rewrites it, so two cannot choose the same UID.
#[derive(Serialize, Deserialize)]
struct NextUid(u32);

impl Record for NextUid {
    const KIND: &'static str = "SMB next UID";
}

/// The domain that the cluster has joined last. It keeps the users of another from inheriting files, since an ID follows from the
/// RID alone.
#[derive(Serialize, Deserialize)]
struct LastDomain {
    realm: String,
    sid: String,
}

impl Record for LastDomain {
    const KIND: &'static str = "SMB last domain";
}

impl LastDomain {
    fn check_successor(&self, sid: &str) -> Result<(), Problem> {
        if self.sid == sid {
            return Ok(());
        }
        Err(format!(
            "the cluster has been a member of another domain, {} with the SID {}, and the users of this one would own its users' \
             files: change the owners of those files, and add --replace-domain",
            self.realm, self.sid
        ))
    }
}

/// The administration of SMB on one node.
pub struct Smb {
    /// The state with the records.
    pub state: ReplicatedState,
    /// Sends secrets to the nodes.
    pub distributor: Arc<dyn Distributor>,
    /// For timeouts.
    pub clock: Clock,
    /// For the IDs of secrets.
    pub seed: Seed,
}

impl Smb {
    /// Checks an export that is to become a share, or to change its address. Fails if no node can run Samba.
    pub async fn check_share(&self, export: &Export) -> Result<(), ClusterError> {
        let Some(ip) = export.smb_address else { return Ok(()) };
        settings::check_share_name(&export.name).map_err(invalid)?;
        let read = move |view: View| {
            Ok::<_, ClusterError>((view.record::<FloatingAddress>(&ip.to_string())?, status::shares(&view)?))
        };
        let (address, mut others) = self.state.read(read).await?;
        if address.is_none() {
            return Err(invalid(format!("{ip} is not a floating address: see `holdfast address create`")));
        }
        others.retain(|other| other.name != export.name);
        if let Some(other) = others.iter().find(|other| other.name.eq_ignore_ascii_case(&export.name)) {
            return Err(invalid(format!(
                "SMB ignores case, and the share {:?} exists: choose another name",
                other.name
            )));
        }
        if others.len() >= SHARES_MAX {
            return Err(invalid(format!("a cluster has at most {SHARES_MAX} SMB shares: delete one")));
        }
        // The nodes report only once the cluster has an address.
        let deadline = self.clock.now() + REPORT_TIMEOUT;
        loop {
            let obstacles = self.state.read_local(|view| obstacles(&view)).await?;
            let is_complete = obstacles.iter().all(Option::is_some);
            let reported: Vec<_> = obstacles.into_iter().flatten().collect();
            if reported.iter().any(Result::is_ok) {
                return Ok(());
            }
            if is_complete || self.clock.now() >= deadline {
                let reasons: Vec<_> = reported.into_iter().filter_map(Result::err).collect();
                let refusal = format!("no node can serve SMB: {}", reasons.join("; "));
                return if reasons.is_empty() { Ok(()) } else { Err(invalid(refusal)) };
            }
            self.clock.sleep(POLL_INTERVAL).await;
        }
    }

    /// Waits briefly until every server has applied the current records, or has failed.
    ///
    /// # Errors
    /// `Unavailable` if a server still follows earlier records. The request can be retried, which waits again.
    pub async fn settle(&self) -> Result<(), ClusterError> {
        let Progress::Outdated { ip, node } = self.wait_for_servers().await? else { return Ok(()) };
        let message = format!(
            "the change is saved, but the SMB server at {ip} on node {node} has not applied it, so clients keep their former \
             rights there: the server is restarted within a minute; see `holdfast export list`"
        );
        Err(Failure::new(ErrorKind::Unavailable, ErrorCode::SmbNotApplied, message).into())
    }

    async fn wait_for_servers(&self) -> Result<Progress, ClusterError> {
        let deadline = self.clock.now() + EFFECT_TIMEOUT;
        loop {
            let progress = self.state.read(|view| Progress::read(&view)).await?;
            if matches!(progress, Progress::Settled) || self.clock.now() >= deadline {
                return Ok(progress);
            }
            self.clock.sleep(POLL_INTERVAL).await;
        }
    }

    /// Creates a local account.
    pub async fn create_user(
        &self,
        principal: Principal,
        request: v1::CreateSmbUserRequest,
    ) -> Result<v1::SmbUser, ClusterError> {
        let v1::CreateSmbUserRequest { name, password, run_as, admin } = request;
        settings::check_user_name(&name).map_err(invalid)?;
        let run_as: Option<Credentials> = run_as.map(|text| text.parse()).transpose().map_err(invalid)?;
        run_as.iter().try_for_each(settings::check_ids).map_err(invalid)?;
        let secret = self.distribute_password(&password).await?;
        let read = |view: &View| Ok::<_, ClusterError>((view.records::<LocalUser>()?, view.record::<NextUid>("next")?));
        let state: &dyn State = &self.state;
        let creating = state.transact(By::principal(principal.clone()), read, |(users, next)| {
            if users.len() >= USERS_MAX {
                return Err(invalid(format!(
                    "a cluster has at most {USERS_MAX} SMB users: delete one, or join a domain"
                )));
            }
            let owner = |uid| users.iter().find(|user| user.value.run_as.uid == uid && user.name != name);
            let mut free = next.as_ref().map_or(FIRST_UID, |next| next.value.0);
            while owner(free).is_some() {
                free += 1;
            }
            let run_as = run_as.clone().unwrap_or_else(|| Credentials::new(free, USERS_GID));
            if let Some(other) = owner(run_as.uid) {
                return Err(invalid(format!("the SMB user {} has the UID {}: choose another", other.name, run_as.uid)));
            }
            let event = format!("{name} as {run_as}{}", if admin { ", admin" } else { "" });
            let following = NextUid(free + u32::from(run_as.uid == free));
            let update = changed(RecordUpdate::default())
                .put(&name, &LocalUser { run_as, is_admin: admin, secret: Some(secret) }, Condition::Absent)
                .put("next", &following, Condition::as_read(next.as_ref()))
                .audited(Action::CreateSmbUser, event);
            let exists = users.iter().any(|user| user.name == name);
            Ok(if exists { (RecordUpdate::default(), Some(update)) } else { (update, None) })
        });
        if let Some(repeated) = creating.await? {
            // The state machine tells a retry of this request from a duplicate.
            self.state.propose_for(principal, repeated.into()).await?;
        }
        self.settle().await?;
        Ok(message(name.clone(), &self.user(name).await?.value))
    }

    /// Replaces the password of a local account.
    pub async fn set_password(
        &self,
        principal: Principal,
        name: String,
        password: &str,
    ) -> Result<v1::SmbUser, ClusterError> {
        let stored = self.user(name).await?;
        let user = LocalUser { secret: Some(self.distribute_password(password).await?), ..stored.value };
        let update = RecordUpdate::default().put(&stored.name, &user, Condition::Unchanged(stored.modified));
        self.commit(principal, update.audited(Action::SetSmbPassword, &stored.name)).await?;
        Ok(message(stored.name, &user))
    }

    /// Lists the local accounts by name.
    pub async fn users(&self) -> Result<Vec<v1::SmbUser>, ClusterError> {
        let users = self.state.read(|view| view.records::<LocalUser>()).await?;
        Ok(users.into_iter().map(|stored| message(stored.name, &stored.value)).collect())
    }

    /// Deletes a local account.
    pub async fn delete_user(&self, principal: Principal, name: String) -> Result<(), ClusterError> {
        settings::check_user_name(&name).map_err(invalid)?;
        let update = RecordUpdate::default().delete::<LocalUser>(&name, Condition::Present);
        self.commit(principal, update.audited(Action::DeleteSmbUser, name)).await
    }

    /// Creates a computer account from this node, and makes the servers use it.
    pub async fn join(
        &self,
        principal: Principal,
        request: v1::JoinDomainRequest,
    ) -> Result<v1::SmbDomain, ClusterError> {
        let v1::JoinDomainRequest { realm, computer, server, user, password, replace_domain } = request;
        let server = Some(server).filter(|server| !server.is_empty());
        settings::check_join(&realm, &computer, server.as_deref()).map_err(invalid)?;
        settings::check_domain_user(&user).and(check_password(&password)).map_err(invalid)?;
        let current = self.domain().await?.realm;
        if !current.is_empty() {
            let message = format!("the cluster is a member of {current}: run `holdfast smb leave` first");
            return Err(Failure::new(ErrorKind::AlreadyExists, ErrorCode::RecordExists, message).into());
        }
        blocking(|| check_prerequisites(true)).await.map_err(invalid)?;
        let domain = Box::new(SmbDomain {
            realm: realm.to_ascii_uppercase(),
            workgroup: "WORKGROUP".to_owned(),
            sid: String::new(),
            computer: computer.to_ascii_uppercase(),
            server,
            secret: self.seed.u64(),
        });
        let order = Order::Join { domain, user, password };
        let joining = async { Process::spawn()?.call(&order).await };
        let reply = self.clock.timeout(JOIN_TIMEOUT, Box::pin(joining)).await;
        let reply = reply.unwrap_or_else(|_| Err("the domain controller does not respond".to_owned()));
        let Reply::Joined(domain, secrets) = reply.map_err(invalid)? else { return Err(invalid(UNEXPECTED)) };
        let last = self.state.read(|view| view.record::<LastDomain>(DOMAIN)).await?;
        if let Some(last) = last.filter(|_| !replace_domain) {
            last.value.check_successor(&domain.sid).map_err(invalid)?;
        }
        self.distributor.distribute(SharedSecret::Smb(domain.secret), secrets.into_bytes()).await?;
        let last = LastDomain { realm: domain.realm.clone(), sid: domain.sid.clone() };
        let update =
            RecordUpdate::default().put(DOMAIN, &*domain, Condition::Absent).put(DOMAIN, &last, Condition::Any);
        let update = update.audited(Action::JoinDomain, format!("{} as {}", domain.realm, domain.computer));
        self.state.propose_for(principal, changed(update).into()).await?;
        // A slow server is no error here: joining takes nobody's rights away, and a retry would find the cluster joined.
        self.wait_for_servers().await?;
        self.domain().await
    }

    /// Returns the domain, with empty fields if there is none.
    pub async fn domain(&self) -> Result<v1::SmbDomain, ClusterError> {
        let stored = self.state.read(|view| view.record::<SmbDomain>(DOMAIN)).await?;
        let message = |SmbDomain { realm, workgroup, computer, server, .. }| v1::SmbDomain {
            realm,
            workgroup,
            computer,
            server: server.unwrap_or_default(),
        };
        Ok(stored.map(|stored| message(stored.value)).unwrap_or_default())
    }

    /// Forgets the computer account.
    pub async fn leave(&self, principal: Principal) -> Result<(), ClusterError> {
        let update = RecordUpdate::default().delete::<SmbDomain>(DOMAIN, Condition::Present);
        self.commit(principal, update.audited(Action::LeaveDomain, self.domain().await?.realm)).await
    }

    async fn user(&self, name: String) -> Result<types::Stored<LocalUser>, ClusterError> {
        settings::check_user_name(&name).map_err(invalid)?;
        let missing = OperationError::ConditionFailed {
            kind: LocalUser::KIND.to_owned(),
            name: name.clone(),
            fault: ConditionFault::Missing,
        };
        Ok(self.state.read(move |view| view.record(&name)).await?.ok_or(missing)?)
    }

    async fn distribute_password(&self, password: &str) -> Result<u64, ClusterError> {
        check_password(password).map_err(invalid)?;
        let id = self.seed.u64();
        self.distributor.distribute(SharedSecret::Smb(id), settings::password_hash(password).into_bytes()).await?;
        Ok(id)
    }

    async fn commit(&self, principal: Principal, update: RecordUpdate) -> Result<(), ClusterError> {
        self.state.propose_for(principal, changed(update).into()).await?;
        self.settle().await
    }
}

fn check_password(password: &str) -> Result<(), Problem> {
    if (1..=PASSWORD_LENGTH_MAX).contains(&password.encode_utf16().count()) && !password.contains('\0') {
        return Ok(());
    }
    Err(format!("a password has 1 to {PASSWORD_LENGTH_MAX} characters, without NUL"))
}

/// Returns for each node whether it can run a server, if it has reported that.
fn obstacles(view: &View) -> Result<Vec<Option<Result<(), Problem>>>, ClusterError> {
    let of_node = |node: &types::Node| {
        let describe =
            |host: Host| host.obstacle.map_or(Ok(()), |obstacle| Err(format!("on node {}, {obstacle}", node.name)));
        Ok(Host::read(view, node.id)?.map(describe))
    };
    view.nodes()?.iter().map(of_node).collect()
}

fn message(name: String, user: &LocalUser) -> v1::SmbUser {
    v1::SmbUser { name, run_as: user.run_as.to_string(), admin: user.is_admin }
}

fn invalid(reason: impl ToString) -> ClusterError {
    Failure::new(ErrorKind::InvalidRequest, ErrorCode::InvalidSetting, reason.to_string()).into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_same_domain_succeeds_the_last_one() {
        let last = LastDomain { realm: "AD.EXAMPLE.ORG".to_owned(), sid: "S-1-5-21-1-2-3".to_owned() };
        assert_eq!(last.check_successor("S-1-5-21-1-2-3"), Ok(()));
        assert!(last.check_successor("S-1-5-21-1-2-4").unwrap_err().contains("--replace-domain"));
    }
}
