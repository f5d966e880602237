//! Authorization: a tower layer that identifies each caller and enforces the [`RolePolicy`].
//!
//! TLS verifies a client's certificate chain before any request is read. A client without a certificate, such as a
//! joining node, is [`Caller::Anonymous`] and may call only public methods.
//!
//! A certificate alone grants nothing: its key must be in the record of its node or user
//! (docs/protocols/storage-cluster.md#registered-keys). Removing a node deletes the record, which revokes its access. A
//! node that is newer than the local state could be the leader that delivers that state, so it is admitted if a
//! registered node has introduced it.
//!
//! A certificate is checked with every request, because connections outlive expiry and revocation. A connection is also
//! closed when its certificate stops being valid, which ends its streams.

mod delegation;
mod rejection_log;
mod revocations;
mod role_policy;

use std::future::{Ready, ready};
use std::net::IpAddr;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use futures::future::Either;
use runtime::Clock;
use runtime::net::PeerCredentials;
use tonic::Status;
use tonic::metadata::MetadataValue;
use tonic::transport::server::Connected as _;
use tower::{Layer, Service};
use types::{ClusterId, Issuance, NodeId, Timestamp, UserRole};

use self::delegation::DELEGATING_METHOD;
pub use self::delegation::Delegation;
use self::rejection_log::RejectionLog;
pub use self::revocations::Revocations;
use self::revocations::{Claim, Refusal};
pub use self::role_policy::{Access, RolePolicy, Rule};
use crate::{KeyFingerprint, PeerCertificate, Role, TlsConnection};

/// Marks the rejection of a node that has been removed.
const REMOVED_HEADER: &str = "holdfast-node-removed";
/// Marks the rejection of a user that a newer record of the user could lift.
const PROVISIONAL_HEADER: &str = "holdfast-refusal-provisional";
/// A connection is closed between one and two such intervals after this node has learnt that its certificate is invalid.
const RECHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Returns whether a peer rejected a request because the calling node has been removed from the cluster.
pub fn is_removal(status: &Status) -> bool {
    status.metadata().contains_key(REMOVED_HEADER)
}

/// The identity of a caller. Services find it in the request extensions.
#[derive(Clone, Debug, PartialEq, Eq, derive_more::Display)]
pub enum Caller {
    /// An admin connected through the node's Unix socket.
    #[display("user {uid} on this node")]
    Local {
        /// The peer's user ID, from the socket credentials.
        uid: u32,
    },
    /// A user with a certificate.
    #[display("{role} {name:?}")]
    User {
        /// The user's name.
        name: String,
        /// The role in the certificate.
        role: UserRole,
        /// The generation that the certificate counts as.
        generation: u64,
        /// The address that the user connected from.
        address: Option<IpAddr>,
    },
    /// A cluster node.
    #[display("node {node}")]
    Node {
        /// The node's ID.
        node: NodeId,
    },
    /// An unauthenticated peer.
    #[display("unauthenticated peer")]
    Anonymous,
}

impl Caller {
    /// Returns the caller's role. Whoever can open the Unix socket is an admin; nodes and anonymous peers have none.
    const fn role(&self) -> Option<UserRole> {
        match self {
            Self::User { role, .. } => Some(*role),
            Self::Local { .. } => Some(UserRole::Admin),
            Self::Node { .. } | Self::Anonymous => None,
        }
    }

    /// Returns the name under which the audit log lists the caller.
    pub fn principal(&self) -> types::Principal {
        match self {
            Self::Local { uid } => types::Principal::User(*uid),
            Self::User { name, role, .. } => role.principal(name.clone()),
            Self::Node { node } => types::Principal::Node(*node),
            Self::Anonymous => types::Principal::Anonymous,
        }
    }
}

/// The local view of cluster membership.
pub trait Membership: Send + Sync {
    /// Looks up a node's registered key.
    fn key_of(&self, node: NodeId) -> KnownKey;
}

/// The result of looking up a node's key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum KnownKey {
    /// The fingerprint of the registered key.
    Registered(String),
    /// The node may be registered in log entries that have not been applied locally, for example just after joining.
    Pending,
    /// The node has been removed from the cluster.
    Removed,
    /// The members are not known, because this node has not joined. Only for a listener that guards nothing.
    Any,
}

/// The listener that requests arrive on.
#[derive(Clone)]
pub enum Listener {
    /// The Unix socket, mode 0600.
    Local,
    /// The TCP port with mutual TLS.
    Network {
        /// The cluster whose certificates are accepted.
        cluster: ClusterId,
        /// The cluster's nodes.
        membership: Arc<dyn Membership>,
        /// The cluster's users.
        revocations: Revocations,
    },
    /// Calls within the process, each with a [`Delegation`].
    Delegated,
}

/// Wraps services in an [`Authorizer`].
#[derive(Clone)]
pub struct AuthorizerLayer {
    policy: Arc<RolePolicy>,
    listener: Listener,
    rejections: Arc<RejectionLog>,
    clock: Clock,
}

impl AuthorizerLayer {
    /// Creates the layer for one listener.
    pub fn new(policy: RolePolicy, listener: Listener, clock: Clock) -> Self {
        Self { policy: Arc::new(policy), listener, rejections: Arc::new(RejectionLog::new(clock.clone())), clock }
    }

    /// Identifies the caller and checks that it may call `method`.
    fn authorize(&self, method: &str, extensions: &http::Extensions) -> Result<Caller, Status> {
        let caller = self.caller(extensions)?;
        if self.policy.allows(method, &caller) {
            return Ok(caller);
        }
        let message = format!("{caller} may not call {method}");
        Err(match caller {
            Caller::Anonymous => {
                Status::unauthenticated(format!("{message}: present a client certificate issued by this cluster"))
            }
            _ => Status::permission_denied(format!("{message}: its role does not allow that, so ask an administrator")),
        })
    }

    fn caller(&self, extensions: &http::Extensions) -> Result<Caller, Status> {
        match &self.listener {
            Listener::Local => local_caller(extensions),
            Listener::Network { .. } => network_caller(&self.listener, extensions.get(), &self.clock),
            Listener::Delegated => match extensions.get::<Delegation>() {
                Some(delegation) => delegation.check(&self.clock).map(|()| delegation.caller().clone()),
                None => Ok(Caller::Anonymous),
            },
        }
    }
}

/// Identifies the owner of a certificate that was presented on `listener`, and checks that it is still valid.
fn network_caller(listener: &Listener, peer: Option<&PeerCertificate>, clock: &Clock) -> Result<Caller, Status> {
    let (Listener::Network { cluster, membership, revocations }, Some(peer)) = (listener, peer) else {
        return Ok(Caller::Anonymous);
    };
    let issuer = peer.former_cluster.unwrap_or(*cluster);
    let Some(principal) = peer.principal(issuer) else { return Ok(Caller::Anonymous) };
    let principal = principal.map_err(Status::permission_denied)?;
    let key = &principal.fingerprint;
    match &principal.role {
        Role::Node(node) if issuer != *cluster => Err(Status::permission_denied(format!(
            "node {node} is a member of cluster {issuer}, which this one replaces: erase it and join it again"
        ))),
        Role::Node(node) => node_caller(*node, key, || peer.introducers(issuer, principal), membership.as_ref()),
        Role::User { name, role, generation } => {
            let issued = Issuance { cluster: issuer, generation: *generation };
            let claim = Claim { name, role: *role, issued, key, not_after: principal.not_after };
            let wall = clock.wall();
            let now = Timestamp { seconds: wall.seconds, nanoseconds: wall.nanoseconds };
            let generation = revocations.check(&claim, *cluster, now).map_err(|refusal| {
                let mut status = Status::permission_denied(format!("the certificate of user {name:?} {refusal}"));
                if matches!(refusal, Refusal::Unregistered | Refusal::Ended | Refusal::NotRenewed) {
                    status.metadata_mut().insert(PROVISIONAL_HEADER, MetadataValue::from_static("true"));
                }
                status
            })?;
            Ok(Caller::User { name: name.clone(), role: *role, generation, address: peer.address })
        }
    }
}

impl Listener {
    /// Prepares a new connection, or returns `None` if it should be closed so that the client tries another node.
    ///
    /// A certificate may be newer than this node's copy of the records. If it is refused, `catch_up` brings that copy up
    /// to date, and returns whether it could. Requests can then be checked against the copy alone.
    pub async fn admit(
        &self,
        mut connection: TlsConnection,
        clock: Clock,
        catch_up: impl Future<Output = bool>,
    ) -> Option<TlsConnection> {
        let peer = connection.connect_info();
        let listener = self.clone();
        let timer = clock.clone();
        let check = move || network_caller(&listener, Some(&peer), &clock).map(drop);
        let is_provisional = |refusal: Status| refusal.metadata().contains_key(PROVISIONAL_HEADER);
        if check().is_err() && !catch_up.await && check().is_err_and(is_provisional) {
            return None;
        }
        let was_refused = check().is_err();
        connection.is_refused = was_refused;
        connection.close_after(Box::pin(async move {
            // A connection that has never had access stays open for a while, so that its requests are told the reason.
            while was_refused && check().is_err() {
                timer.sleep(RECHECK_INTERVAL).await;
            }
            while check().is_ok() {
                timer.sleep(RECHECK_INTERVAL).await;
            }
            // Lets the response reach an admin who has revoked their own account.
            timer.sleep(RECHECK_INTERVAL).await;
        }));
        Some(connection)
    }
}

fn local_caller(extensions: &http::Extensions) -> Result<Caller, Status> {
    let credentials = extensions.get::<Option<PeerCredentials>>().copied().flatten();
    let uid =
        credentials.ok_or_else(|| Status::permission_denied("cannot read the Unix socket's peer credentials"))?.uid;
    Ok(Caller::Local { uid })
}

/// Rejects a node whose key is neither the registered one nor vouched for by a registered node.
fn node_caller<'a>(
    node: NodeId,
    fingerprint: &KeyFingerprint,
    introducers: impl FnOnce() -> &'a [(NodeId, KeyFingerprint)],
    membership: &dyn Membership,
) -> Result<Caller, Status> {
    // A removed node vouches for nobody, even though a registered one has introduced it.
    let verdict = |(introducer, key): &(NodeId, KeyFingerprint)| match membership.key_of(*introducer) {
        KnownKey::Pending => None,
        KnownKey::Registered(registered) => Some(registered == key.as_str()),
        KnownKey::Removed | KnownKey::Any => Some(false),
    };
    match membership.key_of(node) {
        KnownKey::Registered(key) if key != fingerprint.as_str() => {
            Err(Status::permission_denied(format!("node {node} is registered with a different key")))
        }
        KnownKey::Removed => {
            let mut status = Status::permission_denied(format!("node {node} has been removed from the cluster"));
            status.metadata_mut().insert(REMOVED_HEADER, MetadataValue::from_static("true"));
            Err(status)
        }
        KnownKey::Pending => match introducers().iter().find_map(verdict) {
            Some(true) => Ok(Caller::Node { node }),
            _ => Err(Status::permission_denied(format!("node {node} is not registered, and no member vouches for it"))),
        },
        KnownKey::Registered(_) | KnownKey::Any => Ok(Caller::Node { node }),
    }
}

impl<S> Layer<S> for AuthorizerLayer {
    type Service = Authorizer<S>;

    fn layer(&self, inner: S) -> Authorizer<S> {
        Authorizer { layer: self.clone(), inner }
    }
}

/// A service that authorizes each request before passing it on.
#[derive(Clone)]
pub struct Authorizer<S> {
    layer: AuthorizerLayer,
    inner: S,
}

impl<S, RequestBody, ResponseBody> Service<http::Request<RequestBody>> for Authorizer<S>
where
    S: Service<http::Request<RequestBody>, Response = http::Response<ResponseBody>>,
    ResponseBody: Default,
{
    type Response = S::Response;
    type Error = S::Error;
    /// The inner service's response, or an immediate rejection.
    type Future = Either<S::Future, Ready<Result<S::Response, S::Error>>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        self.inner.poll_ready(context)
    }

    fn call(&mut self, mut request: http::Request<RequestBody>) -> Self::Future {
        match self.layer.authorize(request.uri().path(), request.extensions()) {
            Ok(caller) => {
                if request.uri().path() == DELEGATING_METHOD && request.extensions().get::<Delegation>().is_none() {
                    let listener = self.layer.listener.clone();
                    let certificate = request.extensions().get().cloned();
                    request.extensions_mut().insert(Delegation::on_listener(caller.clone(), listener, certificate));
                }
                if Access::Viewer.admits(&caller) && !Access::Operator.admits(&caller) {
                    request.extensions_mut().insert(types::problem::HidesFileNames);
                }
                request.extensions_mut().insert(caller);
                Either::Left(self.inner.call(request))
            }
            Err(status) => {
                self.layer.rejections.log(status.message());
                Either::Right(ready(Ok(status.into_http())))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;

    use super::*;

    const CLUSTER: ClusterId = ClusterId(uuid::Uuid::from_u128(1));

    /// A membership with one registered node, and the nodes from 9 on pending.
    struct Registered(NodeId, KeyFingerprint);

    impl Membership for Registered {
        fn key_of(&self, node: NodeId) -> KnownKey {
            match node {
                node if node == self.0 => KnownKey::Registered(self.1.as_str().to_owned()),
                NodeId(9..) => KnownKey::Pending,
                _ => KnownKey::Removed,
            }
        }
    }

    fn fingerprint(number: u8) -> KeyFingerprint {
        KeyFingerprint::of_public_key(&[number])
    }

    struct Node {
        credentials: crate::Credentials,
        introductions: String,
    }

    #[test]
    fn node_needs_a_registered_key_or_the_introduction_of_a_registered_node() {
        use rustls::pki_types::CertificateDer;
        use rustls::pki_types::pem::PemObject as _;

        let authority = crate::Authority::create(CLUSTER, Timestamp::default()).unwrap();
        let node = |id, introducer: Option<&Node>| {
            let key = crate::NodeKey::generate().unwrap();
            let request = key.signing_request().unwrap();
            let leaf = authority.sign_node(&request, NodeId(id), [1; 16], Timestamp::default()).unwrap();
            let introduce =
                |by: &Node| crate::introduce(CLUSTER, NodeId(id), &request, &by.credentials, &by.introductions);
            Node {
                credentials: crate::Credentials::new(&leaf, authority.certificate(), &key).unwrap(),
                introductions: introducer.map(|by| introduce(by).unwrap()).unwrap_or_default(),
            }
        };
        let first = node(1, None);
        let membership = Arc::new(Registered(NodeId(1), first.credentials.fingerprint().unwrap()));
        let listener = Listener::Network { cluster: CLUSTER, membership, revocations: Revocations::default() };
        let is_admitted = |node: &Node| {
            let pem = [&*node.credentials.chain_pem, &node.introductions].concat();
            let chain: Vec<_> = CertificateDer::pem_slice_iter(pem.as_bytes()).map(Result::unwrap).collect();
            network_caller(&listener, Some(&PeerCertificate::new(Some(&chain))), &Clock::real()).is_ok()
        };
        let pending = node(9, Some(&first));
        let removed = node(2, Some(&first));
        assert!(is_admitted(&first));
        assert!(is_admitted(&pending));
        assert!(is_admitted(&node(10, Some(&pending))));

        let impostor = node(1, None);
        assert!(!is_admitted(&impostor));
        assert!(!is_admitted(&removed));
        assert!(!is_admitted(&node(9, None)));
        assert!(!is_admitted(&node(9, Some(&impostor))));
        assert!(!is_admitted(&node(9, Some(&removed))));
        let copied = Node { introductions: pending.introductions.clone(), ..node(9, None) };
        assert!(!is_admitted(&copied), "the introduction is for another key");
        assert!(!is_admitted(&node(10, Some(&copied))), "the introduced key has not signed this one");
    }

    async fn status_of(listener: Listener, path: &str) -> Option<tonic::Code> {
        let inner = tower::service_fn(|request: http::Request<()>| async move {
            assert!(request.extensions().get::<Caller>().is_some(), "request has no caller");
            Ok::<_, Infallible>(http::Response::new(()))
        });
        let mut request = http::Request::builder().uri(path).body(()).unwrap();
        if matches!(listener, Listener::Local) {
            request.extensions_mut().insert(Some(PeerCredentials { uid: 0, pid: None }));
        }
        let layer = AuthorizerLayer::new(RolePolicy::of_protocol(), listener, Clock::real()).layer(inner);
        let response = tower::ServiceExt::oneshot(layer, request).await.unwrap();
        Status::from_header_map(response.headers()).map(|status| status.code())
    }

    #[tokio::test]
    async fn unauthenticated_peer_may_only_join() {
        let network = || Listener::Network {
            cluster: CLUSTER,
            membership: Arc::new(Registered(NodeId(1), fingerprint(1))),
            revocations: Revocations::default(),
        };
        for rule in RolePolicy::rules() {
            let rejected = status_of(network(), rule.method).await == Some(tonic::Code::Unauthenticated);
            assert_eq!(rejected, !rule.method.starts_with("/holdfast.peer.v1.Enrolment/"), "{}", rule.method);
        }
    }

    #[tokio::test]
    async fn local_listener_grants_admin_role_only() {
        assert_eq!(status_of(Listener::Local, "/holdfast.v1.Cluster/Initialize").await, None);
        let rejected = Some(tonic::Code::PermissionDenied);
        assert_eq!(status_of(Listener::Local, "/holdfast.peer.v1.Raft/Exchange").await, rejected);
        assert_eq!(status_of(Listener::Local, "/holdfast.v1.Unheard/Of").await, rejected);
    }
}
