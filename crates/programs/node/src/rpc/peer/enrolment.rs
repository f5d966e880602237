//! The `Enrolment` service: admits nodes that present a join token, and renews their certificates. The only
//! service open to unauthenticated peers.

use std::sync::Arc;
use std::time::Duration;

use accounts::{Invitation, certifiers};
use auth::{Authority, KeyFingerprint, TokenStore, TokenStoreError, token_fingerprint};
use bytes::Bytes;
use cluster::membership::TakeBack;
use cluster::{ClusterError, format_level};
use namespace::View;
use runtime::blocking;
use tonic::{Request, Response};
use types::problem::Remedy;
use types::{Condition, ErrorKind, Labels, NewNode, Principal, RecordUpdate, Timestamp, User, VolumeId};
use wire::peer::enrolment_server::Enrolment;
use wire::{ErrorCode, Failure, InvalidMessage, RpcResult, peer, v1};

use super::PeerService;
use crate::daemon::Member;
use crate::rpc::check_address;
use crate::{NodeError, Result};

/// Small, because the sender is unauthenticated. A valid request has a few KiB.
pub const MESSAGE_LENGTH_MAX: usize = 64 << 10;
/// Matches the limit of the configuration.
const VOLUMES_MAX: usize = 64;

#[tonic::async_trait]
impl Enrolment for PeerService {
    /// Checks the token before parsing anything else, then redeems it, registers the node and signs its certificate.
    async fn join(&self, request: Request<peer::JoinRequest>) -> RpcResult<peer::JoinResponse> {
        let member = self.daemon.member()?;
        let request = request.into_inner();
        let invited_by = check_token(member, request.secret.clone(), TokenStore::check).await?;
        let new = new_node(&request)?;
        let take_back = TakeBack {
            state: &member.state,
            survey: &member.survey,
            volumes: new.volumes.clone(),
            unlabelled: volume_ids(&request.unlabelled_volumes)?,
            has_blocks: !request.returning_volumes.is_empty(),
        };
        let labels = request.labels.clone().unwrap_or_default().applied_to(Labels::default())?;
        // Checked before the token is used up, and again once a raise of the level must take the node into account.
        format_level::admit(member.state.read(|view| format_level::current(&view)).await?, request.format_level)?;
        let fingerprint = redeem(member, &request).await?;
        let invitation =
            Invitation { token: token_fingerprint(&request.secret), key: fingerprint.as_str().to_owned(), invited_by };
        refuse_outdated(member, &invitation).await?;
        let principal = Principal::Token(invitation.token.clone());
        let new = NewNode { key_fingerprint: fingerprint.as_str().to_owned(), ..new };
        Box::pin(take_back.admit(fingerprint.as_str())).await?;
        let node = member.register(principal, new).await?;
        Box::pin(take_back.complete(node.id)).await?;
        let id = node.id.to_string();
        let update = RecordUpdate::default().put(&id, &labels, Condition::Any).put(&id, &invitation, Condition::Any);
        member.state.propose(update).await?;
        let level = format_level::declare(&member.state, node.id, request.format_level).await.map_err(Failure::from)?;
        format_level::admit(level, request.format_level)?;
        let own = member.pki.credentials.borrow().clone();
        let cluster = member.identity.cluster;
        let request_pem = &request.certificate_request_pem;
        let introductions = auth::introduce(cluster, node.id, request_pem, &own, &member.pki.introductions_pem);
        let introductions_pem = introductions.map_err(NodeError::from)?;
        let certificate_pem =
            member.pki_context().certify(request_pem, node.id, auth::CERTIFICATE_LIFETIME_MAX).await?;
        let mut members = member.state.read(|view| view.nodes()).await?;
        members.retain(|node| !member.peers.registry.is_fenced(node.id));
        let roots_toml = member.pki.roots.borrow().to_toml();
        tracing::info!(node = %node.id, name = node.name, address = node.address, "node joined");
        Ok(Response::new(peer::JoinResponse {
            node: node.id.0,
            cluster: cluster.to_string(),
            certificate_pem,
            roots_toml,
            introductions_pem,
            members: members.into_iter().map(Into::into).collect(),
            gear_seed: member.files.gear_seed,
            bootstrap_expect: member.identity.bootstrap_expect.into(),
        }))
    }

    /// Reads the local state, so that it works without a leader. A stale read is harmless: a certificate grants nothing to
    /// a node that has been removed.
    async fn renew(&self, request: Request<peer::RenewRequest>) -> RpcResult<peer::RenewResponse> {
        let member = self.daemon.member()?;
        let peer::RenewRequest { certificate_request_pem: request, lifetime_seconds } = request.into_inner();
        let key = Authority::verify_request(&request).map_err(NodeError::from)?;
        let node = member.state.read_local(move |view| view.node_by_fingerprint(key.as_str())).await?;
        let unknown = || Failure::new(ErrorKind::Denied, ErrorCode::UnknownKey, "no node of this cluster has that key");
        let node = node.ok_or_else(unknown)?.id;
        let certificate_pem =
            member.pki_context().certify(&request, node, Duration::from_secs(lifetime_seconds)).await?;
        Ok(Response::new(peer::RenewResponse { certificate_pem }))
    }

    async fn diagnose(&self, request: Request<peer::CandidateRequest>) -> RpcResult<v1::DiagnosisReport> {
        let member = self.daemon.member()?;
        let peer::CandidateRequest { secret, address, authority_pem, labels } = request.into_inner();
        check_token(member, secret, TokenStore::check_unused).await?;
        check_address(&address)?;
        let labels = labels.unwrap_or_default().applied_to(Labels::default())?;
        let target = peer::MeasureRequest { node: 0, address, authority_pem };
        Ok(Response::new(
            diagnosis::diagnose(&member.state, &member.peers, &member.platform.clock, target, labels).await?,
        ))
    }
}

fn new_node(request: &peer::JoinRequest) -> Result<NewNode, InvalidMessage> {
    check_address(&request.address)?;
    let mut volumes = volume_ids(&request.volumes)?;
    volumes.extend(volume_ids(&request.returning_volumes)?);
    if volumes.is_empty() || volumes.len() > VOLUMES_MAX {
        return Err(InvalidMessage::Range { field: "volumes", value: volumes.len() as u64 });
    }
    let peer::JoinRequest { name, address, .. } = request;
    Ok(NewNode { name: name.clone(), address: address.clone(), volumes, key_fingerprint: String::new() })
}

fn volume_ids(texts: &[String]) -> Result<Vec<VolumeId>, InvalidMessage> {
    let invalid = |text: &String| InvalidMessage::Uuid { field: "volumes", text: text.clone() };
    texts.iter().map(|text| text.parse().map_err(|_| invalid(text))).collect()
}

type TokenCheck = fn(&TokenStore, &[u8], Timestamp) -> Result<(), TokenStoreError>;

/// Checks a token and the admin who created it, and returns [`Invitation::invited_by`].
async fn check_token(member: &Arc<Member>, secret: Bytes, check: TokenCheck) -> Result<Vec<String>> {
    let now = member.platform.wall();
    let issuer = Arc::clone(member);
    let inviter = blocking(move || {
        let store = issuer.pki.tokens.lock();
        check(&store, &secret, now).map(|()| store.inviter(&secret))
    });
    let Some(inviter) = inviter.await? else { return Ok(Vec::new()) };
    let read = move |view: View| match certifiers(&view, &inviter.name, inviter.generation, now) {
        Err(error) if error.kind() == ErrorKind::Denied => {
            Err(rejected("the admin who created the join token has been revoked, or the account has ended"))
        }
        Ok(_) if !has_credentials(&view, &inviter.name)? => {
            Err(rejected("the admin who created the join token no longer has a key or a password for this cluster"))
        }
        result => result,
    };
    Ok(member.state.read(read).await?)
}

/// Returns whether a user has a key or a console password. A former primary removes both without revoking the user.
fn has_credentials(view: &View, name: &str) -> Result<bool, ClusterError> {
    Ok(view.record::<User>(name)?.is_some_and(|user| !user.value.keys.is_empty() || user.value.login.is_some()))
}

/// Refuses a token from before a former primary began to follow, and that of a removed node: a redeemed token does not expire.
async fn refuse_outdated(member: &Member, invitation: &Invitation) -> Result<(), ClusterError> {
    let token = invitation.token.clone();
    let key = invitation.key.clone();
    let check = move |view: View| {
        if import::WithdrawnTokens::contains(&view, &token)? {
            return Err(rejected("the join token was created before this cluster became a standby"));
        }
        let earlier = view.records::<Invitation>()?;
        let has_joined = earlier.iter().any(|earlier| earlier.value.token == token && earlier.value.key == key);
        if has_joined && view.node_by_fingerprint(&key)?.is_none() {
            return Err(rejected("the node that used the join token has been removed"));
        }
        Ok(())
    };
    member.state.read(check).await
}

fn rejected(reason: &str) -> ClusterError {
    let message = format!("{reason}: create a new token");
    Failure::new(ErrorKind::Denied, ErrorCode::TokenRejected, message).remedy(Remedy::create_join_token()).into()
}

async fn redeem(member: &Arc<Member>, request: &peer::JoinRequest) -> Result<KeyFingerprint> {
    let member = Arc::clone(member);
    let secret = request.secret.clone();
    let certificate_request = request.certificate_request_pem.clone();
    blocking(move || {
        let fingerprint = Authority::verify_request(&certificate_request)?;
        member.pki.tokens.lock().redeem(&secret, &fingerprint, member.platform.wall())?;
        Ok(fingerprint)
    })
    .await
}
