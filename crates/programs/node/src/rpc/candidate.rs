//! The diagnosis of a node that has not joined yet.
//!
//! For its duration the candidate listens on its advertised address, so the members also find out whether they can
//! reach it. It accepts only their certificates. They recognize it by a certificate from a CA that it creates for the
//! occasion and sends along with the token. Nothing is stored, on either side.

use std::sync::Arc;
use std::time::Duration;

use auth::{Authority, Credentials, NodeKey, Token, fetch_authority};
use runtime::{OnError, Shutdown, blocking};
use types::{Labels, NodeId};
use wire::{peer, v1};

use super::server::serve_probes;
use crate::Result;
use crate::daemon::{Daemon, connect_to_issuer};

const CLOSE_TIMEOUT: Duration = Duration::from_secs(5);

/// Stops the listener even if the client disconnects.
struct StopOnDrop(Shutdown);

impl Drop for StopOnDrop {
    fn drop(&mut self) {
        self.0.cancel();
    }
}

/// Has the cluster that issued the token measure this node.
///
/// # Errors
/// The node is already a member, the token is rejected, or the nodes cannot reach each other.
pub async fn diagnose(daemon: &Arc<Daemon>, token: &str, labels: Labels) -> Result<v1::DiagnosisReport> {
    daemon.ensure_unjoined()?;
    let token: Token = token.parse()?;
    let listener = runtime::net::listen(daemon.config.network.listen).await?;
    let authority = fetch_authority(token.cluster, &token.address, token.authority_pin).await?;
    let issuer = connect_to_issuer(&token, &authority).await?;
    let files = daemon.platform.files.clone();
    let volumes = daemon.config.volumes.clone();
    blocking(move || volumes.iter().try_for_each(|volume| files.create_dirs(volume))).await?;

    let (credentials, authority_pem) = temporary_credentials(daemon, &token)?;
    let tasks = daemon.listeners.child("diagnosis");
    let _stop = StopOnDrop(tasks.shutdown());
    let serving = serve_probes(Arc::clone(daemon), token.cluster, (credentials, authority), listener, tasks.clone());
    tasks.spawn("probes", OnError::Log, serving);
    let request = peer::CandidateRequest {
        secret: token.secret.expose().to_vec().into(),
        address: daemon.config.network.advertise.clone(),
        authority_pem,
        labels: Some(labels.into()),
    };
    let report = issuer.enrolment().diagnose(request).await;
    // A join may follow at once, and needs the port.
    if let Err(error) = tasks.close(CLOSE_TIMEOUT).await {
        tracing::warn!(%error, "a probe is still running");
    }
    Ok(v1::DiagnosisReport { name: daemon.config.name.clone(), ..report?.into_inner() })
}

/// Returns a certificate for node 0, and the CA that signed it in PEM.
fn temporary_credentials(daemon: &Daemon, token: &Token) -> Result<(Credentials, String)> {
    let now = daemon.platform.wall();
    let serial = daemon.platform.seed.bytes();
    let authority = Authority::create(token.cluster, now)?;
    let key = NodeKey::generate()?;
    let certificate = authority.sign_node(&key.signing_request()?, NodeId(0), serial, now)?;
    Ok((Credentials::new(&certificate, authority.certificate(), &key)?, authority.certificate().pem().to_owned()))
}
