//! Bootstraps a new cluster with this node as its first member.
//!
//! The durable steps are: write the identity as *joining*, write the keystore, create the Raft log, initialize Raft and
//! register this node, write the identity as *member*. After a crash before the last step, nothing outside this node
//! knows the cluster, and the next attempt clears the directory.

use std::sync::Arc;

use auth::{Acquaintances, Authority, CERTIFICATE_LIFETIME_MAX, Credentials, Identity, NodeKey, Roots, Secret};
use blockstore::volumes::Claim;
use types::{Action, ClusterId, Condition, Labels, NewNode, NodeId, Principal, RecordUpdate, User, UserRole, VolumeId};
use wire::v1;

use super::{join, member};
use crate::daemon::{Daemon, Member};
use crate::{NodeError, Result};

/// The first node ID that the state machine assigns.
const FIRST_NODE: NodeId = NodeId(1);

/// The maximum length of a certificate's common name (RFC 5280, appendix A.1).
const ADMIN_NAME_MAX: usize = 64;

/// Creates a cluster, starts this node as its member, certifies the first administrator, and issues the join tokens.
///
/// # Errors
/// The node is already a member, an argument is invalid, or a step failed. A failed attempt can be repeated.
pub async fn bootstrap(
    daemon: &Arc<Daemon>,
    principal: Principal,
    bootstrap_expect: u32,
    admin: &str,
    labels: &Labels,
) -> Result<v1::InitializeResponse> {
    daemon.ensure_unjoined()?;
    let expected = u16::try_from(bootstrap_expect).ok().filter(|nodes| matches!(nodes, 1 | 3 | 5));
    let bootstrap_expect = expected.ok_or(NodeError::BootstrapExpect { bootstrap_expect })?;
    if admin.is_empty() || admin.len() > ADMIN_NAME_MAX {
        return Err(NodeError::AdminName { length: admin.len() });
    }
    let (member, authority) = Box::pin(found(daemon, &principal, bootstrap_expect, labels)).await?;
    let now = member.platform.wall();
    let credentials = authority.issue_admin(admin, member.platform.seed.bytes(), now)?;
    let mut user = User::new(admin.to_owned(), UserRole::Admin, CERTIFICATE_LIFETIME_MAX);
    user.certify(credentials.fingerprint()?.as_str(), now);
    let record = RecordUpdate::default().put(admin, &user, Condition::Absent).audited(Action::CertifyAdmin, admin);
    member.state.propose_for(principal.clone(), record.into()).await?;
    let others = member.identity.bootstrap_expect.saturating_sub(1);
    Ok(v1::InitializeResponse {
        cluster: member.identity.cluster.to_string(),
        address: member.config.network.advertise.clone(),
        authority_pem: authority.certificate().pem().to_owned(),
        admin_certificate_pem: credentials.chain_pem,
        admin_key_pem: credentials.key_pem.expose().to_owned(),
        tokens: member.issue_tokens(principal, None, others.into()).await?,
    })
}

/// Creates a cluster without users, and starts this node as its member. The node must not be a member yet.
pub async fn found(
    daemon: &Arc<Daemon>,
    principal: &Principal,
    bootstrap_expect: u16,
    labels: &Labels,
) -> Result<(Arc<Member>, Authority)> {
    daemon.blocking(join::clear_failed_attempt).await?;
    // Bind first, so that a port conflict is found before anything is written.
    let listener = runtime::net::listen(daemon.config.network.listen).await?;
    let claim = Claim { cluster: None, reuses_others: daemon.reuse_volumes };
    let volumes = daemon.volume_opener().claim(&daemon.config.volumes, claim).await?.volumes;
    let ids = volumes.ids();
    let (identity, authority) = daemon.blocking(move |daemon| prepare(daemon, bootstrap_expect, ids)).await?;
    let member = member::open(daemon, identity, volumes).await?;
    if let Err(error) = register(daemon, &member, principal, labels).await {
        join::abandon(&member).await;
        return Err(error);
    }
    member::start(daemon, &member, listener);
    Ok((member, authority))
}

/// Writes the identity as joining, then the keys and the empty Raft log. Blocks the calling thread.
fn prepare(daemon: &Daemon, bootstrap_expect: u16, volumes: Vec<VolumeId>) -> Result<(Identity, Authority)> {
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
    // Every chain of introductions ends here. This node must know that even if a crash has lost its applied state.
    let members = vec![(FIRST_NODE, key.fingerprint().to_string())];
    keystore.put_acquaintances(&Acquaintances { introductions_pem: String::new(), members })?;
    keystore.put_authority_key(&authority.key_pem())?;
    keystore.put_node(&Credentials::new(&certificate, authority.certificate(), &key)?)?;
    keystore.put_gear_seed(&Secret::new(platform.seed.bytes()))?;
    member::create_log(daemon, FIRST_NODE)?;
    Ok((identity, authority))
}

/// Initializes Raft, registers this node, and marks the identity as member.
async fn register(daemon: &Arc<Daemon>, member: &Member, principal: &Principal, labels: &Labels) -> Result<()> {
    let key = member.pki.credentials.borrow().fingerprint()?;
    member.state.consensus.initialize().await?;
    let node = NewNode {
        name: member.config.name.clone(),
        address: member.config.network.advertise.clone(),
        volumes: member.identity.volumes.clone(),
        key_fingerprint: key.to_string(),
    };
    let found = member.register(principal.clone(), node).await?.id;
    if found != FIRST_NODE {
        return Err(NodeError::FirstNodeId { found, expected: FIRST_NODE });
    }
    member.state.propose(RecordUpdate::default().put(&FIRST_NODE.to_string(), labels, Condition::Any)).await?;
    member.state.propose(cluster::format_level::initial(FIRST_NODE, crate::format_level())).await?;
    let identity = member.identity.clone().into_member();
    daemon.blocking(move |daemon| daemon.identity_file().write(&identity)).await?;
    Ok(member.peers.registry.refresh(&member.state).await?)
}
