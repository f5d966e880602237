//! The job that replaces the CA's key and root (docs/protocols/storage-cluster.md#ca-rotation).
//!
//! It only changes replicated records and waits. Each node follows the records by itself, also one that was down.

use std::sync::Arc;
use std::time::Duration;

use auth::{KeyFingerprint, NextRoot, Roots, is_under_current_root};
use cluster::net::Traffic;
use control::job::{JobError, JobKind, Progress};
use control::{By, StateError};
use namespace::View;
use runtime::blocking;
use serde::{Deserialize, Serialize};
use types::{Action, Condition, ErrorKind, Node, Principal, RecordUpdate, Stored};
use wire::peer::{ListKeysRequest, ListKeysResponse};
use wire::{ErrorCode, Failure, v1};

use crate::NodeError;
use crate::daemon::Member;

const POLL_INTERVAL: Duration = Duration::from_millis(200);
const PEER_TIMEOUT: Duration = Duration::from_secs(2);
/// For each wait. A node takes about a second.
const WAIT_TIMEOUT: Duration = Duration::from_mins(10);

/// A rotation of the CA.
#[derive(Serialize, Deserialize)]
pub struct Rotation {
    /// The value of [`Roots::rotations`] afterwards, by which a later attempt knows whether the switch has happened.
    number: u64,
}

/// Starts a rotation on this node, which must be a voter.
pub async fn start(member: &Member, principal: Principal) -> Result<v1::Job, Failure> {
    if !member.keyring.is_voter(member.node()) {
        return Err(NodeError::NotAuthority { node: member.node() }.into());
    }
    let number = replicated_roots(member).await?.rotations() + 1;
    member.jobs().start(principal, &Rotation { number }).await
}

impl JobKind for Rotation {
    const NAME: &'static str = "rotate-ca";
    const ACTION: Action = Action::RotateAuthority;

    type Context = Arc<Member>;
    type Report = ();

    fn subject(&self) -> String {
        "certificate authority".to_owned()
    }

    async fn run(&self, member: &Arc<Member>, progress: &Progress) -> Result<(), JobError> {
        let roots = replicated_roots(member).await?;
        if roots.rotations() < self.number {
            progress.begin("distributing the new key");
            // An earlier rotation may have been cancelled halfway.
            wait_for_certificates(member, &roots).await?;
            let next = prepare(member, &roots).await?;
            replace_roots(member, &roots, &roots.clone().switched_to(next.clone()), Some(&next)).await?;
        }
        progress.begin("renewing the nodes' certificates");
        let roots = replicated_roots(member).await?;
        wait_for_certificates(member, &roots).await?;
        progress.begin("retiring the old root");
        let retired = roots.clone().without_overlap();
        replace_roots(member, &roots, &retired, None).await?;
        wait_for_certificates(member, &retired).await
    }
}

/// Returns how far this node has followed the rotations.
pub async fn report(member: &Member) -> Result<ListKeysResponse, NodeError> {
    let keystore = member.keystore.clone();
    let next_key = blocking(move || keystore.next_authority_key()).await?;
    let trusted = member.pki.roots.borrow().trusted_pem();
    let is_certified = is_under_current_root(&member.pki.credentials.borrow().chain_pem, &trusted);
    Ok(ListKeysResponse {
        authority_pem: if is_certified { trusted } else { String::new() },
        next_authority_key: next_key.map(|key| key.fingerprint().to_string()).unwrap_or_default(),
        ..ListKeysResponse::default()
    })
}

async fn replicated_roots(member: &Member) -> Result<Roots, Failure> {
    // Read first: the record exists before a node's own roots change.
    let own = member.pki.roots.borrow().clone();
    let stored = member.shared_state().read(|view| view.record::<Roots>(Roots::NAME)).await?;
    Ok(stored.map_or(own, |stored| stored.value))
}

/// Creates the next root, and returns it once its key would survive the loss of any minority of the voters. Each attempt
/// creates its own, because the key of an earlier one may have been lost with its node.
async fn prepare(member: &Arc<Member>, roots: &Roots) -> Result<NextRoot, JobError> {
    let this = Arc::clone(member);
    let current = roots.clone();
    let created = blocking(move || {
        let authority = this.keystore.authority(this.identity.cluster)?.filter(|(_, own)| *own == current);
        let Some((authority, _)) = authority else { return Ok(None) };
        let (successor, next) = authority.successor(current.rotations() + 1, this.platform.wall())?;
        Ok::<_, NodeError>(Some((next, successor.key_pem())))
    });
    let lacks_key = || JobError::Interrupted("this node lacks the CA key".to_owned());
    let (next, key_pem) = created.await.map_err(Failure::from)?.ok_or_else(lacks_key)?;
    let announcement = RecordUpdate::default().put(Roots::NAME, &next, Condition::Any);
    member.shared_state().propose(announcement).await.map_err(Failure::from)?;
    // Not before the announcement: until then, this node would fetch the key of an earlier attempt over this one.
    let keystore = member.keystore.clone();
    let current = roots.clone();
    let stored = blocking(move || keystore.put_next_authority_key(&current, &key_pem)).await;
    stored.map_err(NodeError::from).map_err(Failure::from)?;
    wait_for_key(member, &next).await?;
    Ok(next)
}

/// Waits until a majority of the voters has the key of `next`, and all that are online.
async fn wait_for_key(member: &Member, next: &NextRoot) -> Result<(), JobError> {
    let key = &KeyFingerprint::of_chain(&next.certificate).map_err(NodeError::from).map_err(Failure::from)?;
    let has_key = move |report: &ListKeysResponse| report.next_authority_key == key.as_str();
    // The voters fetch the key. Sending it would trust the certificate of the receiver, which the old key can forge.
    let laggards = move || async move {
        // A late announcement or key of an earlier attempt would leave the voters nothing to fetch.
        let announced = member.shared_state().read(|view| view.record::<NextRoot>(Roots::NAME)).await;
        let is_announced = announced.map_err(Failure::from)?.is_some_and(|stored| stored.value == *next);
        if !is_announced || !has_key(&report(member).await.map_err(Failure::from)?) {
            return Err(JobError::Interrupted("another attempt has replaced the new key".to_owned()));
        }
        let mut voters = member.peers.registry.nodes();
        voters.retain(|node| member.keyring.is_voter(node.id));
        let count = voters.len();
        let mut lacking = failing(member, voters, has_key).await;
        if lacking.len() * 2 < count {
            lacking.retain(|node| member.peers.is_online(node.id));
        }
        Ok(lacking)
    };
    wait(member, "fetched the new key", laggards).await
}

/// Changes the replicated roots from `old` to `new`, and deletes the record of `next`, unless another attempt has changed either.
async fn replace_roots(member: &Member, old: &Roots, new: &Roots, next: Option<&NextRoot>) -> Result<(), JobError> {
    let read = |view: &View| Ok::<_, StateError>((view.record(Roots::NAME)?, view.record(Roots::NAME)?));
    let plan = |(roots, announced): (Option<Stored<Roots>>, Option<Stored<NextRoot>>)| {
        let announced = announced.filter(|announced| Some(&announced.value) == next);
        if roots.as_ref().is_some_and(|roots| roots.value != *old) || announced.is_some() != next.is_some() {
            return Ok::<_, Failure>((RecordUpdate::default(), false));
        }
        let mut update = RecordUpdate::default().put(Roots::NAME, new, Condition::as_read(roots.as_ref()));
        if let Some(announced) = announced {
            update = update.delete::<NextRoot>(Roots::NAME, Condition::Unchanged(announced.modified));
        }
        Ok((update, true))
    };
    match member.shared_state().transact(By::NODE, read, plan).await? {
        true => Ok(()),
        false => Err(JobError::Interrupted("another attempt has changed the roots".to_owned())),
    }
}

/// Waits until every online node trusts `roots`, and has a certificate of the current one.
async fn wait_for_certificates(member: &Member, roots: &Roots) -> Result<(), JobError> {
    let trusted = &roots.trusted_pem();
    let laggards = move || async move {
        let online = member.peers.registry.nodes().into_iter().filter(|node| member.peers.is_online(node.id)).collect();
        Ok(failing(member, online, |report| report.authority_pem == *trusted).await)
    };
    wait(member, "adopted the root", laggards).await
}

async fn wait<F>(member: &Member, goal: &str, laggards: impl Fn() -> F) -> Result<(), JobError>
where
    F: Future<Output = Result<Vec<Node>, JobError>>,
{
    let clock = &member.platform.clock;
    let deadline = clock.now() + WAIT_TIMEOUT;
    loop {
        let names: Vec<_> = laggards().await?.into_iter().map(|node| node.name).collect();
        if names.is_empty() {
            return Ok(());
        }
        if clock.now() >= deadline {
            let message = format!("these nodes have not {goal}: {}; see their logs", names.join(", "));
            return Err(Failure::new(ErrorKind::Unavailable, ErrorCode::NoAnswer, message).into());
        }
        clock.sleep(POLL_INTERVAL).await;
    }
}

/// Returns the nodes that send no [`report`], or one that fails the test.
async fn failing(member: &Member, nodes: Vec<Node>, test: impl Fn(&ListKeysResponse) -> bool) -> Vec<Node> {
    let mut failing = Vec::new();
    for node in nodes {
        if !report_of(member, &node).await.is_some_and(|report| test(&report)) {
            failing.push(node);
        }
    }
    failing
}

async fn report_of(member: &Member, node: &Node) -> Option<ListKeysResponse> {
    if node.id == member.node() {
        return report(member).await.ok();
    }
    let mut client = member.peers.channel(node, Traffic::Urgent).ok()?.keys();
    member.peers.call(node.id, PEER_TIMEOUT, client.list(ListKeysRequest {})).await.ok()
}
