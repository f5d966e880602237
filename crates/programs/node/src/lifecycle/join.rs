//! Joins an existing cluster with a token.
//!
//! The durable steps are: write the identity as *joining* and this node's key; enrol with the cluster; store the
//! certificate and secrets; create the Raft log; write the identity as *member*. Raft starts only after that, because
//! the node may be given a vote at any time. A member without a log has therefore lost it, and must not start with an
//! empty one (docs/protocols/storage-cluster.md#node-identity).
//!
//! After a crash before the last step, a retry with the same token reuses the key and receives the same node ID.
//!
//! The volumes may already have blocks of the cluster (docs/protocols/storage-cluster.md#returning-volumes).

use std::sync::Arc;
use std::time::Duration;

use auth::{Acquaintances, AuthorityCertificate, Credentials, Identity, MembershipState, NodeKey, Roots, Token};
use blockstore::volumes::{Claim, Claimed};
use cluster::ClusterError;
use cluster::format_level::{FLOOR, cluster_too_old};
use consensus::Status;
use types::{ClusterId, ErrorKind, Labels, NodeId, VolumeId};
use wire::peer::{JoinRequest, JoinResponse};
use wire::{Connection, ErrorCode, Failure, v1};

use super::{member, removal, shutdown};
use crate::daemon::{Daemon, Member, connect_to_issuer};
use crate::{NodeError, Result};

/// Allows for the transfer of a large Raft snapshot.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(120);
const ABANDON_TIMEOUT: Duration = Duration::from_secs(5);

/// Joins the cluster that issued the token, and returns once this node has caught up.
///
/// # Errors
/// The node is already a member, the token is rejected, or the cluster is unreachable. A failed attempt can be
/// repeated.
pub async fn join(daemon: &Arc<Daemon>, token: &str, labels: Labels) -> Result<v1::JoinClusterResponse> {
    // A removed node may join again, unless it has run as a member in this process.
    if daemon.started_member().is_some() {
        daemon.ensure_unjoined()?;
    }
    let token: Token = token.parse()?;
    let found = daemon.blocking(|daemon| daemon.identity_file().read()).await?;
    let former = found.filter(|identity| identity.state == MembershipState::Removed);
    let previous = if former.is_some() { None } else { daemon.blocking(clear_failed_attempt).await? };
    let previous_key = previous.filter(|previous| previous.cluster == token.cluster).map(|previous| previous.key);
    // Bind first, so that a port conflict is found before anything is written.
    let listener = runtime::net::listen(daemon.config.network.listen).await?;
    let authority = auth::fetch_authority(token.cluster, &token.address, token.authority_pin).await?;
    let mut claimed = daemon.volume_opener().claim(&daemon.config.volumes, claim(daemon, &token)).await?;
    let enrolling = async {
        if let Some(former) = former {
            label_volumes(&former, token.cluster, &mut claimed).await?;
            daemon.blocking(removal::set_aside).await?;
        }
        enrol(daemon, &token, authority, previous_key, &mut claimed, labels).await
    };
    let enrolled = Box::pin(enrolling).await;
    let volumes = claimed.volumes;
    let identity = match enrolled {
        Ok(identity) => identity,
        Err(error) => {
            volumes.close().await;
            return Err(error);
        }
    };
    let joined = v1::JoinClusterResponse { node: identity.node.0, cluster: identity.cluster.to_string() };
    let member = member::open(daemon, identity, volumes).await?;
    member::start(daemon, &member, listener);
    catch_up(&member).await?;
    Ok(joined)
}

fn claim(daemon: &Daemon, token: &Token) -> Claim {
    Claim { cluster: Some(token.cluster), reuses_others: daemon.reuse_volumes }
}

/// Labels the volumes that only the former identity proves to be of `cluster`: release 0.2.0 wrote no labels.
async fn label_volumes(former: &Identity, cluster: ClusterId, claimed: &mut Claimed) -> Result<()> {
    for volume in claimed.unlabelled.clone() {
        let was_its_own = former.volumes.contains(&volume) || former.added.iter().any(|added| added.id == volume);
        if was_its_own && former.cluster == cluster {
            claimed.volumes.set_owner(volume, cluster).await?;
            claimed.unlabelled.retain(|other| *other != volume);
        }
    }
    Ok(())
}

/// Obtains and stores this node's ID, certificate and secrets.
async fn enrol(
    daemon: &Arc<Daemon>,
    token: &Token,
    authority: AuthorityCertificate,
    previous_key: Option<NodeKey>,
    claimed: &mut Claimed,
    labels: Labels,
) -> Result<Identity> {
    let joining = Identity::joining(token.cluster, NodeId(0), 0, claimed.volumes.ids());
    let key = daemon.blocking(move |daemon| prepare(daemon, &joining, previous_key)).await?;
    loop {
        let request = request(daemon, token, &key, claimed, labels.clone())?;
        let error = match send_request(token, &authority, request).await {
            Ok(response) => return store(daemon, token, key, response, claimed.volumes.ids()).await,
            Err(error) => error,
        };
        let Some(volume) = foreign_volume(&error, claimed).filter(|_| daemon.reuse_volumes) else { return Err(error) };
        Box::pin(daemon.volume_opener().set_aside(claimed, volume, claim(daemon, token))).await?;
    }
}

/// Returns the volume that the cluster has rejected as not its own. It does so only after it has accepted the token.
fn foreign_volume(error: &NodeError, claimed: &Claimed) -> Option<VolumeId> {
    let NodeError::Cluster(ClusterError::Rpc(failure)) = error else { return None };
    let volume = failure.fields.get("volume")?.parse::<VolumeId>().ok()?;
    (failure.code == ErrorCode::UnexplainedData && claimed.unlabelled.contains(&volume)).then_some(volume)
}

/// What a retry reuses from an interrupted join.
pub struct PreviousAttempt {
    cluster: ClusterId,
    /// May already be registered with the cluster.
    key: NodeKey,
}

/// Deletes what an interrupted bootstrap or join left behind, except the node's key. Blocks the calling thread.
///
/// # Errors
/// The directory holds a Raft log without an identity, or belongs to a member.
pub fn clear_failed_attempt(daemon: &Daemon) -> Result<Option<PreviousAttempt>> {
    let files = &daemon.platform.files;
    let dir = &daemon.dir;
    let Some(identity) = daemon.identity_file().read()? else {
        let has_log = files.exists(&dir.raft)? || files.exists(&dir.raft_marker)?;
        return if has_log { Err(NodeError::MissingIdentity { path: dir.raft.clone() }) } else { Ok(None) };
    };
    if identity.state == MembershipState::Member {
        return Err(NodeError::AlreadyMember { identity: identity.to_string() });
    }
    files.remove_dir_all(&dir.raft)?;
    files.remove_if_exists(&dir.raft_marker)?;
    files.remove_if_exists(&dir.tokens)?;
    let key = daemon.open_keystore()?.node_key()?.map(|pem| NodeKey::from_pem(&pem)).transpose()?;
    Ok(key.map(|key| PreviousAttempt { cluster: identity.cluster, key }))
}

/// Closes a member that was never started, so that the attempt can be repeated.
pub async fn abandon(member: &Member) {
    if let Err(error) = shutdown::close(member, ABANDON_TIMEOUT).await {
        tracing::warn!(%error, "failed to close the partially initialized member");
    }
}

/// Writes the identity as joining, and this node's key. Blocks the calling thread.
fn prepare(daemon: &Daemon, joining: &Identity, previous_key: Option<NodeKey>) -> Result<NodeKey> {
    daemon.identity_file().write(joining)?;
    let key = previous_key.map_or_else(NodeKey::generate, Ok)?;
    daemon.open_keystore()?.put_node_key(&key.to_pem())?;
    Ok(key)
}

fn request(daemon: &Daemon, token: &Token, key: &NodeKey, claimed: &Claimed, labels: Labels) -> Result<JoinRequest> {
    let all: Vec<String> = claimed.volumes.ids().iter().map(VolumeId::to_string).collect();
    let (volumes, returning_volumes) = if claimed.has_blocks { (Vec::new(), all) } else { (all, Vec::new()) };
    Ok(JoinRequest {
        secret: token.secret.expose().to_vec().into(),
        certificate_request_pem: key.signing_request()?,
        name: daemon.config.name.clone(),
        address: daemon.config.network.advertise.clone(),
        volumes,
        returning_volumes,
        unlabelled_volumes: claimed.unlabelled.iter().map(VolumeId::to_string).collect(),
        labels: Some(labels.into()),
        format_level: crate::format_level(),
    })
}

/// Sends the enrolment request to the node that issued the token.
async fn send_request(token: &Token, authority: &AuthorityCertificate, request: JoinRequest) -> Result<JoinResponse> {
    Box::pin(check_cluster_level(connect_to_issuer(token, authority).await?, request.clone())).await?;
    let connection = connect_to_issuer(token, authority).await?;
    Ok(connection.enrolment().join(request).await?.into_inner())
}

/// Fails if the cluster is below the oldest format level that this release supports. The token stays unused.
///
/// Earlier releases tell a candidate their level only by refusing it. So this asks to join at the level below the floor,
/// and without a signing request, which a cluster at that level rejects before it registers anything.
async fn check_cluster_level(connection: Connection, request: JoinRequest) -> Result<(), ClusterError> {
    let probe = JoinRequest { format_level: FLOOR - 1, certificate_request_pem: String::new(), ..request };
    let Err(status) = connection.enrolment().join(probe).await else { return Ok(()) };
    let failure = Failure::from(status);
    match (failure.kind, &failure.code) {
        (_, ErrorCode::ReleaseTooOld) => Ok(()),
        (ErrorKind::InvalidRequest, ErrorCode::Node) => Err(cluster_too_old().into()),
        _ => Err(failure.into()),
    }
}

/// Stores the response, creates the Raft log, and marks the identity as member.
async fn store(
    daemon: &Arc<Daemon>,
    token: &Token,
    key: NodeKey,
    response: JoinResponse,
    volumes: Vec<VolumeId>,
) -> Result<Identity> {
    let invalid =
        |reason: String| NodeError::from(ClusterError::InvalidResponse { peer: token.address.clone(), reason });
    if response.cluster != token.cluster.to_string() {
        return Err(invalid(format!("node belongs to cluster {}, expected {}", response.cluster, token.cluster)));
    }
    let bootstrap_expect = u16::try_from(response.bootstrap_expect).map_err(|error| invalid(error.to_string()))?;
    let cluster = token.cluster;
    let storing = daemon.blocking(move |daemon| {
        let keystore = daemon.open_keystore()?;
        keystore.put_roots(&Roots::from_toml(&response.roots_toml)?)?;
        keystore.put_node(&Credentials::of_chain(response.certificate_pem, &key)?)?;
        let members = response.members.into_iter().map(|member| (NodeId(member.id), member.key_fingerprint)).collect();
        keystore.put_acquaintances(&Acquaintances { introductions_pem: response.introductions_pem, members })?;
        keystore.put_gear_seed(&auth::Secret::new(response.gear_seed.to_be_bytes()))?;
        member::create_log(daemon, NodeId(response.node))?;
        let identity = Identity::joining(cluster, NodeId(response.node), bootstrap_expect, volumes).into_member();
        daemon.identity_file().write(&identity)?;
        Ok::<_, NodeError>(identity)
    });
    storing.await
}

/// Waits until this node is in the Raft group and has applied everything committed so far.
async fn catch_up(member: &Member) -> Result<()> {
    let node = member.node();
    let is_member =
        move |status: &Status| status.leader.is_some() && status.members.iter().any(|member| member.node == node);
    let clock = &member.platform.clock;
    let timed_out = |_| NodeError::CatchUpTimeout { node, limit: CATCH_UP_TIMEOUT };
    clock.timeout(CATCH_UP_TIMEOUT, member.state.consensus.wait_status(is_member)).await.map_err(timed_out)??;
    // A linearizable read waits for all earlier commits to be applied.
    clock.timeout(CATCH_UP_TIMEOUT, member.state.latest()).await.map_err(timed_out)??;
    Ok(member.peers.registry.refresh(&member.state).await?)
}
