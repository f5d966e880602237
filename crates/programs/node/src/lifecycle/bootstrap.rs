//! Bootstraps a new cluster with this node as its first member.
//!
//! The durable steps are: write the identity as *joining*, write the keystore, create the Raft log, initialize Raft and
//! register this node, write the identity as *member*. After a crash before the last step, nothing outside this node
//! knows the cluster, and the next attempt clears the directory.

use std::sync::Arc;

use auth::{Acquaintances, Authority, CERTIFICATE_LIFETIME_MAX, Credentials, Identity, NodeKey, Roots, Secret};
use blockstore::volumes::Claim;
use cluster::ClusterError;
use types::{
    Action, ClusterId, Condition, Labels, NewNode, NodeId, Operation, Outcome, Principal, RecordUpdate, Registration,
    User, UserRole, VolumeId,
};
use wire::v1;

use super::{join, member};
use crate::NodeError;
use crate::daemon::{Daemon, Member};

/// The first node ID that the state machine assigns.
const FIRST_NODE: NodeId = NodeId(1);

/// The maximum length of a certificate's common name (RFC 5280, appendix A.1).
const ADMIN_NAME_MAX: usize = 64;

/// What is created before Raft starts.
pub struct Prepared {
    identity: Identity,
    authority: Authority,
    fingerprint: String,
}

/// Creates a cluster, starts this node as its member, and certifies the first administrator.
///
/// # Errors
/// The node is already a member, an argument is invalid, or a step failed. A failed attempt can be repeated.
pub async fn bootstrap(
    daemon: &Arc<Daemon>,
    principal: Principal,
    bootstrap_expect: u32,
    admin: &str,
    labels: &Labels,
) -> Result<v1::InitializeResponse, NodeError> {
    daemon.ensure_unjoined()?;
    let bootstrap_expect = u16::try_from(bootstrap_expect)
        .ok()
        .filter(|nodes| matches!(nodes, 1 | 3 | 5))
        .ok_or(NodeError::BootstrapExpect { bootstrap_expect })?;
    if admin.is_empty() || admin.len() > ADMIN_NAME_MAX {
        return Err(NodeError::AdminName { length: admin.len() });
    }
    let (member, prepared) = Box::pin(found(daemon, &principal, bootstrap_expect, labels)).await?;
    issue_credentials(daemon, &member, &prepared, principal, admin).await
}

/// Creates a cluster without users, and starts this node as its member. The node must not be a member yet.
pub async fn found(
    daemon: &Arc<Daemon>,
    principal: &Principal,
    bootstrap_expect: u16,
    labels: &Labels,
) -> Result<(Arc<Member>, Prepared), NodeError> {
    daemon.blocking(join::clear_failed_attempt).await?;
    // Bind first, so that a port conflict is found before anything is written.
    let listener = runtime::net::listen(daemon.config.network.listen).await?;
    let claim = Claim { cluster: None, reuses_others: daemon.reuse_volumes };
    let volumes = daemon.volume_opener().claim(&daemon.config.volumes, claim).await?.volumes;
    let ids = volumes.ids();
    let prepared = daemon.blocking(move |daemon| prepare(daemon, bootstrap_expect, ids)).await?;
    let member = member::open(daemon, prepared.identity.clone(), volumes).await?;
    if let Err(error) = register(daemon, &member, principal, &prepared, labels).await {
        join::abandon(&member).await;
        return Err(error);
    }
    member::start(daemon, &member, listener);
    Ok((member, prepared))
}

/// Issues the first administrator's certificate and the join tokens.
async fn issue_credentials(
    daemon: &Daemon,
    member: &Arc<Member>,
    prepared: &Prepared,
    principal: Principal,
    admin: &str,
) -> Result<v1::InitializeResponse, NodeError> {
    let platform = &daemon.platform;
    let now = platform.wall();
    let credentials = prepared.authority.issue_admin(admin, platform.seed.bytes(), now)?;
    let mut user = User::new(admin.to_owned(), UserRole::Admin, CERTIFICATE_LIFETIME_MAX);
    user.certify(credentials.fingerprint()?.as_str(), now);
    let record = RecordUpdate::default().put(admin, &user, Condition::Absent).audited(Action::CertifyAdmin, admin);
    member.state.propose_for(principal.clone(), record.into()).await?;
    let others = prepared.identity.bootstrap_expect.saturating_sub(1);
    Ok(v1::InitializeResponse {
        cluster: prepared.identity.cluster.to_string(),
        address: daemon.config.network.advertise.clone(),
        authority_pem: prepared.authority.certificate().pem().to_owned(),
        admin_certificate_pem: credentials.chain_pem,
        admin_key_pem: credentials.key_pem.expose().to_owned(),
        tokens: member.issue_tokens(principal, None, others.into()).await?,
    })
}

/// Writes the identity as joining, then the keys and the empty Raft log. Blocks the calling thread.
fn prepare(daemon: &Daemon, bootstrap_expect: u16, volumes: Vec<VolumeId>) -> Result<Prepared, NodeError> {
    let platform = &daemon.platform;
    let cluster = ClusterId(platform.seed.uuid());
    let identity = Identity::joining(cluster, FIRST_NODE, bootstrap_expect, volumes);
    daemon.identity_file().write(&identity)?;
    let authority = Authority::create(cluster, platform.wall())?;
    let key = NodeKey::generate()?;
    let request = key.signing_request()?;
    let certificate = authority.sign_node(&request, FIRST_NODE, platform.seed.bytes(), platform.wall())?;
    let keystore = daemon.open_keystore()?;
    keystore.put_roots(&Roots::new(authority.certificate()))?;
    let fingerprint = key.fingerprint().as_str().to_owned();
    // Every chain of introductions ends here. This node must know that even if a crash has lost its applied state.
    let members = vec![(FIRST_NODE, fingerprint.clone())];
    keystore.put_acquaintances(&Acquaintances { introductions_pem: String::new(), members })?;
    keystore.put_authority_key(&authority.key_pem())?;
    keystore.put_node(&Credentials::new(&certificate, authority.certificate(), &key)?)?;
    keystore.put_gear_seed(&Secret::new(platform.seed.bytes()))?;
    member::create_log(daemon, FIRST_NODE)?;
    Ok(Prepared { identity, authority, fingerprint })
}

/// Initializes Raft, registers this node, and marks the identity as member.
async fn register(
    daemon: &Arc<Daemon>,
    member: &Member,
    principal: &Principal,
    prepared: &Prepared,
    labels: &Labels,
) -> Result<(), NodeError> {
    register_in_raft(member, principal.clone(), prepared.fingerprint.clone()).await?;
    member.state.propose(RecordUpdate::default().put(&FIRST_NODE.to_string(), labels, Condition::Any)).await?;
    member.state.propose(cluster::format_level::initial(FIRST_NODE, crate::FORMAT_LEVEL)).await?;
    let identity = prepared.identity.clone().into_member();
    daemon.blocking(move |daemon| daemon.identity_file().write(&identity)).await?;
    Ok(member.peers.registry.refresh(&member.state).await?)
}

async fn register_in_raft(member: &Member, principal: Principal, key_fingerprint: String) -> Result<(), NodeError> {
    member.state.consensus.initialize().await?;
    let node = NewNode {
        name: member.config.name.clone(),
        address: member.config.network.advertise.clone(),
        volumes: member.identity.volumes.clone(),
        key_fingerprint,
    };
    match member.state.propose_for(principal, Operation::Register(Registration::AddNode(node))).await? {
        Outcome::Node(node) if node.id == FIRST_NODE => Ok(()),
        Outcome::Node(node) => Err(NodeError::FirstNodeId { found: node.id, expected: FIRST_NODE }),
        other => Err(ClusterError::unexpected("AddNode", &other).into()),
    }
}
