//! The administration of the domain, and the checks of exports.
//!
//! A secret is distributed before its record is committed. A crash in between leaves a secret that nothing refers to, which the
//! nodes delete.

use std::sync::Arc;
use std::time::Duration;

use cluster::accounts::changed;
use cluster::{ClusterError, ReplicatedState};
use control::secrets::{Distributor, SharedSecret, SiteSecrets};
use namespace::View;
use runtime::{Clock, Seed, blocking};
use serde::{Deserialize, Serialize};
use types::problem::Remedy;
use types::{Action, Condition, ErrorKind, Export, FloatingAddress, Principal, Record, RecordUpdate, SmbDomain};
use wire::{ErrorCode, Failure, v1};

use crate::process::{Order, Process, Reply, UNEXPECTED, check_prerequisites};
use crate::status::{self, DOMAIN, Progress};
use crate::{POLL_INTERVAL, Problem, Result, RunningServers, settings};

/// Each is a mount with a thread.
const SHARES_MAX: usize = 256;
/// In UTF-16 code units, as in Windows.
const PASSWORD_LENGTH_MAX: usize = 256;
/// How long a request waits for its effect on the servers.
const EFFECT_TIMEOUT: Duration = Duration::from_secs(8);
const CONTROLLER_TIMEOUT: Duration = Duration::from_secs(50);

/// The domain that the cluster has joined last. It keeps the users of another from inheriting files, since an ID follows from the
/// RID alone.
#[derive(Serialize, Deserialize)]
struct LastDomain {
    realm: String,
    sid: String,
}

impl Record for LastDomain {
    const KIND: &'static str = "last domain";
}

impl LastDomain {
    fn check_successor(&self, sid: &str) -> Result<(), Problem> {
        if self.sid == sid {
            return Ok(());
        }
        Err(format!(
            "the cluster has been a member of another domain, {} with the SID {}, and the users of this one would own its users' \
             files: change the owners of those files first",
            self.realm, self.sid
        ))
    }
}

/// The administration of SMB on one node.
#[derive(Clone)]
pub struct Smb {
    /// The state with the records.
    pub state: ReplicatedState,
    /// Sends secrets to the nodes.
    pub distributor: Arc<dyn Distributor>,
    /// This node's secrets.
    pub secrets: Arc<dyn SiteSecrets>,
    /// For timeouts.
    pub clock: Clock,
    /// For the IDs of secrets.
    pub seed: Seed,
    /// This node's servers.
    pub running: RunningServers,
}

impl Smb {
    /// Checks an export that is to become a share, or to change its address. Fails if no node can run Samba.
    pub async fn check_share(&self, export: &Export) -> Result<()> {
        let Some(ip) = export.smb_address else { return Ok(()) };
        settings::check_share_name(&export.name).map_err(invalid)?;
        let read = move |view: View| {
            if ip != Export::OWN_ADDRESS && view.record::<FloatingAddress>(&ip.to_string())?.is_none() {
                return Err(advised(format!("{ip} is not a floating address"), Remedy::create_address()));
            }
            status::shares(&view)
        };
        let mut others = self.state.read(read).await?;
        others.retain(|other| other.name != export.name);
        if let Some(other) = others.iter().find(|other| settings::folded(&other.name) == settings::folded(&export.name))
        {
            return Err(invalid(format!(
                "SMB ignores case and blanks, and the share {:?} exists: choose another name",
                other.name
            )));
        }
        if others.len() >= SHARES_MAX {
            return Err(invalid(format!("a cluster has at most {SHARES_MAX} SMB shares: delete one")));
        }
        // The nodes report only once the cluster has an address or a share, so this one may have to answer for itself.
        let reported = self.state.read_local(|view| status::obstacles(&view)).await?;
        let reasons: Option<Vec<_>> = match reported.as_slice() {
            [_] => blocking(|| check_prerequisites(false)).await.err().map(|problem| vec![problem]),
            _ => reported.into_iter().map(|report| report?.err()).collect(),
        };
        reasons.map_or(Ok(()), |reasons| Err(invalid(format!("no node can serve SMB: {}", reasons.join("; ")))))
    }

    /// Waits briefly until every server has applied the current records, or has failed.
    ///
    /// # Errors
    /// `Unavailable` if a server still follows earlier records. The request can be retried, which waits again.
    pub async fn settle(&self) -> Result<()> {
        let Progress::Outdated { ip, node } = self.wait_for_servers().await? else { return Ok(()) };
        let message = format!(
            "the change is saved, but the SMB server at {ip} on node {node} has not applied it, so clients keep their former \
             rights there: the server is restarted within a minute"
        );
        Err(Failure::new(ErrorKind::Unavailable, ErrorCode::SmbNotApplied, message)
            .remedy(Remedy::list_exports())
            .into())
    }

    async fn wait_for_servers(&self) -> Result<Progress> {
        let deadline = self.clock.now() + EFFECT_TIMEOUT;
        loop {
            let progress = self.state.read(|view| Progress::read(&view)).await?;
            if matches!(progress, Progress::Settled) || self.clock.now() >= deadline {
                return Ok(progress);
            }
            self.clock.sleep(POLL_INTERVAL).await;
        }
    }

    /// Creates a computer account from this node, and makes the servers use it.
    pub async fn join(&self, principal: Principal, request: v1::JoinDomainRequest) -> Result<v1::SmbDomain> {
        let v1::JoinDomainRequest { realm, computer, server, user, password, replace_domain } = request;
        let server = Some(server).filter(|server| !server.is_empty());
        settings::check_join(&realm, &computer, server.as_deref()).map_err(invalid)?;
        settings::check_domain_user(&user).and(check_password(&password)).map_err(invalid)?;
        let current = self.domain().await?.realm;
        if !current.is_empty() {
            let message = format!("the cluster is a member of {current}");
            return Err(Failure::new(ErrorKind::AlreadyExists, ErrorCode::RecordExists, message)
                .remedy(Remedy::leave_domain())
                .into());
        }
        let domain = Box::new(SmbDomain {
            realm: realm.to_ascii_uppercase(),
            workgroup: "WORKGROUP".to_owned(),
            sid: String::new(),
            computer: computer.to_ascii_uppercase(),
            server,
            secret: self.seed.u64(),
        });
        let reply = self.ask_controller(Order::Join { domain, user, password }).await;
        let Reply::Joined(domain, secrets) = reply.map_err(invalid)? else { return Err(invalid(UNEXPECTED)) };
        let last = self.state.read(|view| view.record::<LastDomain>(DOMAIN)).await?;
        if let Some(last) = last.filter(|_| !replace_domain) {
            last.value.check_successor(&domain.sid).map_err(|reason| advised(reason, Remedy::replace_domain()))?;
        }
        self.forget_accounts().await?;
        self.distributor.distribute(SharedSecret::Smb(domain.secret), secrets.into_bytes()).await?;
        let last = LastDomain { realm: domain.realm.clone(), sid: domain.sid.clone() };
        let update =
            RecordUpdate::default().put(DOMAIN, &*domain, Condition::Absent).put(DOMAIN, &last, Condition::Any);
        let update = update.audited(Action::JoinDomain, format!("{} as {}", domain.realm, domain.computer));
        self.state.propose_for(principal, changed(update).into()).await?;
        // Neither a failed copy nor a slow server is an error here: a retry would find the cluster joined. A task repeats the copy.
        if let Err(error) = Box::pin(self.refresh_domain()).await {
            tracing::warn!(%error, "cannot copy the domain's accounts");
        }
        self.wait_for_servers().await?;
        self.domain().await
    }

    /// Returns the domain, with empty fields if there is none.
    pub async fn domain(&self) -> Result<v1::SmbDomain> {
        let stored = self.state.read(|view| view.record::<SmbDomain>(DOMAIN)).await?;
        let Some(stored) = stored else { return Ok(v1::SmbDomain::default()) };
        let SmbDomain { realm, workgroup, computer, server, .. } = stored.value;
        Ok(v1::SmbDomain { realm, workgroup, computer, server: server.unwrap_or_default() })
    }

    /// Forgets the computer account.
    pub async fn leave(&self, principal: Principal) -> Result<()> {
        let update = RecordUpdate::default().delete::<SmbDomain>(DOMAIN, Condition::Present);
        let update = update.audited(Action::LeaveDomain, self.domain().await?.realm);
        self.state.propose_for(principal, changed(update).into()).await?;
        self.settle().await
    }

    /// Gives one order to a new child.
    pub(crate) async fn ask_controller(&self, order: Order) -> Result<Reply, Problem> {
        blocking(|| check_prerequisites(true)).await?;
        let asking = async { Process::spawn()?.call(&order).await };
        let reply = self.clock.timeout(CONTROLLER_TIMEOUT, Box::pin(asking)).await;
        reply.unwrap_or_else(|_| Err("the domain controller does not respond".to_owned()))
    }
}

fn check_password(password: &str) -> Result<(), Problem> {
    if (1..=PASSWORD_LENGTH_MAX).contains(&password.encode_utf16().count()) && !password.contains('\0') {
        return Ok(());
    }
    Err(format!("a password has 1 to {PASSWORD_LENGTH_MAX} characters, without NUL"))
}

pub fn invalid(reason: impl ToString) -> ClusterError {
    wire::invalid_setting(reason).into()
}

/// Like [`invalid`], with a remedy.
pub fn advised(reason: impl ToString, remedy: Remedy) -> ClusterError {
    wire::invalid_setting(reason).remedy(remedy).into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_same_domain_succeeds_the_last_one() {
        let last = LastDomain { realm: "AD.EXAMPLE.ORG".to_owned(), sid: "S-1-5-21-1-2-3".to_owned() };
        assert_eq!(last.check_successor("S-1-5-21-1-2-3"), Ok(()));
        assert!(last.check_successor("S-1-5-21-1-2-4").unwrap_err().contains("another domain"));
    }
}
