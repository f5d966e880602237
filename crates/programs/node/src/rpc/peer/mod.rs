//! Services that nodes call on each other. The `Work` service is in the `backup` crate.

pub mod enrolment;
mod replicas;

use std::sync::Arc;

use cluster::ClusterError;
use cluster::format_level::conversion;
use cluster::net::Eviction;
use consensus::ConsensusError;
use control::secrets::SharedSecret;
use diagnosis::{prober, workloads};
use runtime::blocking;
use tonic::{Request, Response};
use types::ErrorKind;
use wire::peer::keys_server::Keys;
use wire::peer::liveness_server::Liveness;
use wire::peer::probes_server::Probes;
use wire::peer::raft_server::Raft;
use wire::{ErrorCode, Failure, RpcResult, peer};

use crate::config::mebibytes;
use crate::daemon::{Daemon, client_identity};
use crate::rpc::{calling_node, check_address, invalid_setting};

/// Implements all of these services.
pub struct PeerService {
    pub daemon: Arc<Daemon>,
}

/// Receives Raft messages from peers.
#[tonic::async_trait]
impl Raft for PeerService {
    async fn exchange(&self, request: Request<peer::RaftMessage>) -> RpcResult<peer::RaftReply> {
        let caller = calling_node(&request)?;
        let message = request.into_inner();
        if message.from != caller.0 || message.group != 0 {
            let text = format!("node {caller} sent a message as node {} of group {}", message.from, message.group);
            return Err(Failure::new(ErrorKind::Denied, ErrorCode::FalseSender, text).into());
        }
        let member = self.daemon.member()?;
        if let Err(refusal) = member.peers.admit(caller, message.stamp.as_ref()).await {
            return Ok(Response::new(peer::RaftReply { stamp: Some(refusal), ..Default::default() }));
        }
        let served = member.state.consensus.serve(message.payload).await;
        if matches!(served, Err(ConsensusError::Expelled)) {
            member.peers.processes.evict(Eviction::Diverged);
        }
        let payload = served.map_err(ClusterError::from)?;
        Ok(Response::new(peer::RaftReply { payload, stamp: Some(member.peers.processes.stamp(caller)) }))
    }
}

/// Heartbeats between nodes.
#[tonic::async_trait]
impl Liveness for PeerService {
    async fn announce(&self, request: Request<peer::AnnounceRequest>) -> RpcResult<peer::AnnounceResponse> {
        let caller = calling_node(&request)?;
        let peer::AnnounceRequest { address, stamp, probe } = request.into_inner();
        let member = self.daemon.member()?;
        let peers = &member.peers;
        if probe {
            // A running member's probe has a stamp, and must get its answer even if the state cannot be read.
            let converted_log_end = match stamp {
                Some(_) => None,
                None => member.state.read_local(|view| conversion::converted_log_end(&view)).await?,
            };
            let stamp = Some(peers.processes.answer_probe(caller, stamp.as_ref()));
            let applied_index = member.state.consensus.status().applied.unwrap_or_default();
            return Ok(Response::new(peer::AnnounceResponse {
                stamp,
                applied_index,
                format_level: crate::format_level(),
                converted_log_end,
                ..Default::default()
            }));
        }
        check_address(&address)?;
        if let Err(refusal) = peers.admit(caller, stamp.as_ref()).await {
            return Ok(Response::new(peer::AnnounceResponse { stamp: Some(refusal), ..Default::default() }));
        }
        peers.registry.announce(caller, &address);
        peers.liveness.record_contact(caller);
        let unreachable = peers.unreachable().into_iter().map(types::NodeId::get).collect();
        let data_dir_full = member.files.metadata_space.check_growth().is_err();
        let stamp = Some(peers.processes.stamp(caller));
        Ok(Response::new(peer::AnnounceResponse { unreachable, data_dir_full, stamp, ..Default::default() }))
    }
}

/// Exchanges shared secrets between nodes.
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
        let authority = cluster::pki::rotation::report(&member.pki_context()).await?;
        let keystore = member.keystore.clone();
        let keys = blocking(move || {
            let mut keys = Vec::new();
            for repository in keystore.repositories()? {
                let name = SharedSecret::Repository(repository).to_string();
                let Some(stored) = keystore.repository(repository)? else { continue };
                let Some(writer) = repo::WriterKeys::from_bytes(stored.expose()) else { continue };
                keys.push(peer::KeyFingerprint { name, fingerprint: writer.fingerprint().to_vec().into() });
            }
            Ok::<_, ClusterError>(keys)
        });
        Ok(Response::new(peer::ListKeysResponse { keys: keys.await?, ..authority }))
    }
}

/// Both sides of the measurements of a diagnosis, and the check of a new floating address.
#[tonic::async_trait]
impl Probes for PeerService {
    async fn run(&self, request: Request<peer::ProbeRequest>) -> RpcResult<peer::ProbeResponse> {
        Ok(Response::new(workloads::run(&probe_subject(&self.daemon), request.into_inner()).await?))
    }

    async fn measure(&self, request: Request<peer::MeasureRequest>) -> RpcResult<peer::Measurement> {
        let target = request.into_inner();
        check_address(&target.address)?;
        let member = self.daemon.member()?;
        let identity = client_identity(&member.pki.credentials.borrow(), &member.pki.introductions_pem);
        Ok(Response::new(prober::measure(member.identity.cluster, identity, &member.platform.clock, target).await?))
    }

    async fn check_address(
        &self,
        request: Request<peer::CheckAddressRequest>,
    ) -> RpcResult<peer::CheckAddressResponse> {
        let peer::CheckAddressRequest { address, interface } = request.into_inner();
        let address = types::FloatingAddress::new(&address, &interface).map_err(invalid_setting)?;
        Ok(Response::new(self.daemon.member()?.addresses().check(address).await?))
    }
}

/// Returns what the workloads of a diagnosis run on. A candidate has only the volumes of its configuration.
fn probe_subject(daemon: &Daemon) -> workloads::Subject {
    let volumes = match daemon.member() {
        Ok(member) => member.volumes.dirs().into_iter().map(|(_, dir)| dir).collect(),
        Err(_) => daemon.config.volumes.clone(),
    };
    workloads::Subject {
        files: daemon.platform.files.clone(),
        seed: daemon.platform.seed.clone(),
        volumes,
        volume_bytes_max: daemon.config.blocks.capacity_mib.map(mebibytes),
    }
}
