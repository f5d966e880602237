//! Tells the TLS acceptor which clusters this one was recovered from
//! (docs/protocols/storage-cluster.md#former-clusters).

use std::io;
use std::sync::Arc;

use auth::{FormerClusters, FormerCredentials};
use cluster::ClusterError;
use control::secrets::FormerCluster;
use futures::future::BoxFuture;
use namespace::View;
use runtime::blocking;
use types::ClusterId;

use crate::daemon::Member;

/// The former clusters in a member's locally applied state.
pub struct Recorded(pub Arc<Member>);

impl FormerClusters for Recorded {
    fn find(&self, cluster: ClusterId) -> BoxFuture<'_, io::Result<Option<FormerCredentials>>> {
        let member = &self.0;
        Box::pin(async move {
            if cluster == member.identity.cluster {
                return Ok(None);
            }
            let read = move |view: View| {
                let is_recovering = view.is_recovering()? && view.role()?.is_none();
                Ok::<_, ClusterError>((view.record::<FormerCluster>(&cluster.to_string())?, is_recovering))
            };
            match member.state.read_local(read).await.map_err(io::Error::other)? {
                (_, true) => return Err(io::Error::other("a recovery is running")),
                (None, false) => return Ok(None),
                (Some(_), false) => {}
            }
            // The first client must find its user in the list.
            member.revocations.refresh().await.map_err(io::Error::other)?;
            let keystore = member.keystore.clone();
            let credentials = blocking(move || keystore.server(cluster)).await.map_err(io::Error::other)?;
            let mut credentials = credentials.ok_or_else(|| io::Error::other("this node lacks the certificate"))?;
            let roots = credentials.authorities().map_err(io::Error::other)?;
            // The end of the chain tells a client that was connected to the former cluster that this is another.
            credentials.chain_pem += member.pki.roots.borrow().first_pem();
            Ok(Some(FormerCredentials { credentials, roots }))
        })
    }
}
