//! The `Keys` service: exchanges shared secrets between nodes.

use cluster::ClusterError;
use control::secrets::SharedSecret;
use runtime::blocking;
use tonic::{Request, Response};
use wire::peer::keys_server::Keys;
use wire::{RpcResult, peer};

use super::PeerService;
use crate::rpc::calling_node;

#[tonic::async_trait]
impl Keys for PeerService {
    async fn install(&self, request: Request<peer::InstallKeysRequest>) -> RpcResult<peer::InstallKeysResponse> {
        calling_node(&request)?;
        self.daemon.member()?.keyring.install(request.into_inner().secrets).await?;
        Ok(Response::new(peer::InstallKeysResponse {}))
    }

    async fn fetch(&self, request: Request<peer::FetchKeysRequest>) -> RpcResult<peer::FetchKeysResponse> {
        let caller = calling_node(&request)?;
        let secrets = self.daemon.member()?.keyring.export(caller, request.into_inner().names).await?;
        Ok(Response::new(peer::FetchKeysResponse { secrets }))
    }

    async fn list(&self, request: Request<peer::ListKeysRequest>) -> RpcResult<peer::ListKeysResponse> {
        calling_node(&request)?;
        let member = self.daemon.member()?;
        let authority = crate::rotation::report(member).await?;
        let keystore = member.keystore.clone();
        let keys = blocking(move || {
            let mut keys = Vec::new();
            for repository in keystore.repositories()? {
                let name = SharedSecret::Repository(repository).to_string();
                let stored =
                    keystore.repository(repository)?.and_then(|keys| repo::WriterKeys::from_bytes(keys.expose()));
                keys.extend(
                    stored
                        .map(|stored| peer::KeyFingerprint { name, fingerprint: stored.fingerprint().to_vec().into() }),
                );
            }
            Ok::<_, ClusterError>(keys)
        });
        Ok(Response::new(peer::ListKeysResponse { keys: keys.await?, ..authority }))
    }
}
