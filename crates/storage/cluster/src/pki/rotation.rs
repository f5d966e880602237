//! The job that replaces the CA's key and root (docs/protocols/storage-cluster.md#ca-rotation).
//!
//! It only changes replicated records and waits. Each node follows the records by itself, also one that was down.

use std::time::Duration;

use auth::{KeyFingerprint, NextRoot, Roots, is_under_current_root};
use control::job::{JobError, JobKind, Progress};
use control::{By, StateError, wall_time};
use namespace::View;
use runtime::blocking;
use serde::{Deserialize, Serialize};
use types::{Action, Condition, ErrorKind, Node, RecordUpdate, Stored};
use wire::peer::{ListKeysRequest, ListKeysResponse};
use wire::{ErrorCode, Failure};

use super::PkiContext;
use crate::ClusterError;
use crate::net::Traffic;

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

impl Rotation {
    /// Returns the next rotation, to be started on this node.
    ///
    /// # Errors
    /// This node is not a voter, or there is no leader.
    pub async fn next(context: &PkiContext) -> Result<Self, Failure> {
        let node = context.state.node;
        if !context.keyring.is_voter(node) {
            return Err(ClusterError::NotAuthority { node }.into());
        }
        Ok(Self { number: replicated_roots(context).await?.rotations() + 1 })
    }
}

impl JobKind for Rotation {
    const NAME: &'static str = "rotate-ca";
    const ACTION: Action = Action::RotateAuthority;

    type Context = PkiContext;
    type Report = ();

    fn subject(&self) -> String {
        "certificate authority".to_owned()
    }

    async fn run(&self, context: &PkiContext, progress: &Progress) -> Result<(), JobError> {
        let roots = replicated_roots(context).await?;
        if roots.rotations() < self.number {
            progress.begin("distributing the new key");
            // An earlier rotation may have been cancelled halfway.
            wait_for_certificates(context, &roots).await?;
            let next = prepare(context, &roots).await?;
            replace_roots(context, &roots, &roots.clone().switched_to(next.clone()), Some(&next)).await?;
        }
        progress.begin("renewing the nodes' certificates");
        let roots = replicated_roots(context).await?;
        wait_for_certificates(context, &roots).await?;
        progress.begin("retiring the old root");
        let retired = roots.clone().without_overlap();
        replace_roots(context, &roots, &retired, None).await?;
        wait_for_certificates(context, &retired).await
    }
}

/// Returns how far this node has followed the rotations.
pub async fn report(context: &PkiContext) -> Result<ListKeysResponse, ClusterError> {
    let keystore = context.keystore.clone();
    let next_key = blocking(move || keystore.next_authority_key()).await?;
    let trusted = context.pki.roots.borrow().trusted_pem();
    let is_certified = is_under_current_root(&context.pki.credentials.borrow().chain_pem, &trusted);
    Ok(ListKeysResponse {
        authority_pem: if is_certified { trusted } else { String::new() },
        next_authority_key: next_key.map(|key| key.fingerprint().to_string()).unwrap_or_default(),
        ..ListKeysResponse::default()
    })
}

async fn replicated_roots(context: &PkiContext) -> Result<Roots, Failure> {
    // Read first: the record exists before a node's own roots change.
    let own = context.pki.roots.borrow().clone();
    let stored = context.shared_state().read(|view| view.record::<Roots>(Roots::NAME)).await?;
    Ok(stored.map_or(own, |stored| stored.value))
}

/// Creates the next root, and returns it once its key would survive the loss of any minority of the voters. Each attempt
/// creates its own, because the key of an earlier one may have been lost with its node.
async fn prepare(context: &PkiContext, roots: &Roots) -> Result<NextRoot, JobError> {
    let this = context.clone();
    let current = roots.clone();
    let created = blocking(move || {
        let authority = this.keystore.authority(this.cluster)?.filter(|(_, own)| *own == current);
        let Some((authority, _)) = authority else { return Ok(None) };
        let (successor, next) = authority.successor(current.rotations() + 1, wall_time(&this.state.clock))?;
        Ok::<_, ClusterError>(Some((next, successor.key_pem())))
    });
    let lacks_key = || JobError::Interrupted("this node lacks the CA key".to_owned());
    let (next, key_pem) = created.await.map_err(Failure::from)?.ok_or_else(lacks_key)?;
    let announcement = RecordUpdate::default().put(Roots::NAME, &next, Condition::Any);
    context.shared_state().propose(announcement).await.map_err(Failure::from)?;
    // Not before the announcement: until then, this node would fetch the key of an earlier attempt over this one.
    let keystore = context.keystore.clone();
    let current = roots.clone();
    let stored = blocking(move || keystore.put_next_authority_key(&current, &key_pem)).await;
    stored.map_err(ClusterError::from).map_err(Failure::from)?;
    wait_for_key(context, &next).await?;
    Ok(next)
}

/// Waits until a majority of the voters has the key of `next`, and all that are online.
async fn wait_for_key(context: &PkiContext, next: &NextRoot) -> Result<(), JobError> {
    let key = &KeyFingerprint::of_chain(&next.certificate).map_err(ClusterError::from).map_err(Failure::from)?;
    let has_key = move |report: &ListKeysResponse| report.next_authority_key == key.as_str();
    // The voters fetch the key. Sending it would trust the certificate of the receiver, which the old key can forge.
    let laggards = move || async move {
        // A late announcement or key of an earlier attempt would leave the voters nothing to fetch.
        let announced = context.shared_state().read(|view| view.record::<NextRoot>(Roots::NAME)).await;
        let is_announced = announced.map_err(Failure::from)?.is_some_and(|stored| stored.value == *next);
        if !is_announced || !has_key(&report(context).await.map_err(Failure::from)?) {
            return Err(JobError::Interrupted("another attempt has replaced the new key".to_owned()));
        }
        let mut voters = context.peers.registry.nodes();
        voters.retain(|node| context.keyring.is_voter(node.id));
        let count = voters.len();
        let mut lacking = failing(context, voters, has_key).await;
        if lacking.len() * 2 < count {
            lacking.retain(|node| context.peers.is_online(node.id));
        }
        Ok(lacking)
    };
    wait(context, "fetched the new key", laggards).await
}

/// Changes the replicated roots from `old` to `new`, and deletes the record of `next`, unless another attempt has changed either.
async fn replace_roots(
    context: &PkiContext,
    old: &Roots,
    new: &Roots,
    next: Option<&NextRoot>,
) -> Result<(), JobError> {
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
    match context.shared_state().transact(By::NODE, read, plan).await? {
        true => Ok(()),
        false => Err(JobError::Interrupted("another attempt has changed the roots".to_owned())),
    }
}

/// Waits until every online node trusts `roots`, and has a certificate of the current one.
async fn wait_for_certificates(context: &PkiContext, roots: &Roots) -> Result<(), JobError> {
    let trusted = &roots.trusted_pem();
    let laggards = move || async move {
        let online =
            context.peers.registry.nodes().into_iter().filter(|node| context.peers.is_online(node.id)).collect();
        Ok(failing(context, online, |report| report.authority_pem == *trusted).await)
    };
    wait(context, "adopted the root", laggards).await
}

async fn wait<F>(context: &PkiContext, goal: &str, laggards: impl Fn() -> F) -> Result<(), JobError>
where
    F: Future<Output = Result<Vec<Node>, JobError>>,
{
    let clock = &context.state.clock;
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
async fn failing(context: &PkiContext, nodes: Vec<Node>, test: impl Fn(&ListKeysResponse) -> bool) -> Vec<Node> {
    let mut failing = Vec::new();
    for node in nodes {
        if !report_of(context, &node).await.is_some_and(|report| test(&report)) {
            failing.push(node);
        }
    }
    failing
}

async fn report_of(context: &PkiContext, node: &Node) -> Option<ListKeysResponse> {
    if node.id == context.state.node {
        return report(context).await.ok();
    }
    let mut client = context.peers.channel(node, Traffic::Urgent).ok()?.keys();
    context.peers.call(node.id, PEER_TIMEOUT, client.list(ListKeysRequest {})).await.ok()
}
