//! Issues join tokens, and connects to the node that has issued one.

use std::sync::Arc;
use std::time::Duration;

use auth::{AuthorityCertificate, Inviter, Token, cluster_name, token_fingerprint};
use runtime::blocking;
use types::{Action, AuditEvent, Operation, Principal};
use wire::{ClientTls, Connection, Endpoint};

use super::Member;
use crate::NodeError;

const TOKEN_LIFETIME: Duration = Duration::from_hours(24);

impl Member {
    /// Issues join tokens and returns them once the audit log records them.
    ///
    /// # Errors
    /// This node lacks the CA key that it needs to redeem them, or they could not be stored or audited.
    pub async fn issue_tokens(
        self: &Arc<Self>,
        principal: Principal,
        inviter: Option<Inviter>,
        count: u32,
    ) -> Result<Vec<String>, NodeError> {
        let member = Arc::clone(self);
        let tokens = blocking(move || member.create_tokens(inviter.as_ref(), count)).await?;
        if !tokens.is_empty() {
            let fingerprints: Vec<_> = tokens.iter().map(|token| token_fingerprint(token.secret.expose())).collect();
            let event = AuditEvent { action: Action::CreateTokens, resource: fingerprints.join(", ") };
            self.state.propose_for(principal, Operation::Audit(event)).await?;
        }
        Ok(tokens.iter().map(Token::encode).collect())
    }

    fn create_tokens(&self, inviter: Option<&Inviter>, count: u32) -> Result<Vec<Token>, NodeError> {
        let cluster = self.identity.cluster;
        let address = &self.config.network.advertise;
        let (authority, _) = self.keystore.authority(cluster)?.ok_or(NodeError::NotAuthority { node: self.node() })?;
        let now = self.platform.wall();
        let mut store = self.pki.tokens.lock();
        // Otherwise a revoked admin could leave the store full.
        let is_gone = |admin: &Inviter| self.revocations.list.has_lost_access(&admin.name, admin.generation, now);
        store.withdraw(|inviter| inviter.is_some_and(is_gone))?;
        let mut tokens = Vec::new();
        for _ in 0..count {
            let secret = store.issue(now, TOKEN_LIFETIME, inviter.cloned(), &self.platform.seed)?;
            tokens.push(Token {
                cluster,
                address: address.clone(),
                authority_pin: authority.certificate().pin(),
                secret,
            });
        }
        Ok(tokens)
    }
}

/// Connects to the node that issued a token, without a client certificate.
pub async fn connect_to_issuer(token: &Token, authority: &AuthorityCertificate) -> Result<Connection, NodeError> {
    let tls = ClientTls {
        server_name: cluster_name(token.cluster),
        authority: wire::Authority(authority.pem().to_owned()),
        identity: None,
    };
    Ok(Endpoint::Tcp { address: token.address.clone(), tls }.connect().await?)
}
