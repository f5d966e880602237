//! Measures another node by timing its workloads on this node's clock.

use cluster::ClusterError;
use runtime::Clock;
use types::{ClusterId, NodeId};
use wire::peer::{MeasureRequest, Measurement, ProbeRequest, Workload};
use wire::{ClientTls, Connection, Endpoint, Identity};

use crate::workloads::{PADDING_MAX, SYNCS, WORK_BYTES, padding};

const PINGS: usize = 4;
/// The first transfer, in bytes. Each further one is four times as long, until one takes [`TRANSFER_SECONDS`].
const TRANSFER_MIN: u32 = 64 << 10;
const TRANSFER_SECONDS: f64 = 1.0;
/// The least that a workload counts as having taken, in seconds.
const RESOLUTION: f64 = 1e-5;

/// Measures the target over a new connection, on which this node presents `identity`.
pub async fn measure(
    cluster: ClusterId,
    identity: Identity,
    clock: &Clock,
    target: MeasureRequest,
) -> Result<Measurement, ClusterError> {
    let server_name = auth::node_name(cluster, NodeId(target.node));
    let tls = ClientTls { server_name, authority: wire::Authority(target.authority_pem), identity: Some(identity) };
    let connection = Endpoint::Tcp { address: target.address, tls }.connect().await?;
    let mut timer = Timer { connection, clock: clock.clone(), round_trip: 0.0 };
    let mut round_trip = f64::MAX;
    for _ in 0..PINGS {
        round_trip = round_trip.min(timer.time(ProbeRequest::default()).await?);
    }
    timer.round_trip = round_trip;
    let upload = timer.bandwidth(|length| ProbeRequest { padding: padding(length), ..Default::default() }).await?;
    let download = timer.bandwidth(|response_length| ProbeRequest { response_length, ..Default::default() }).await?;
    Ok(Measurement {
        round_trip,
        bandwidth: upload.min(download),
        encode_rate: WORK_BYTES as f64 / timer.time(request(Workload::Encode)).await?,
        write_rate: WORK_BYTES as f64 / timer.time(request(Workload::Write)).await?,
        sync_latency: timer.time(request(Workload::Sync)).await? / f64::from(SYNCS),
        capacity_bytes: timer.connection.probes().run(request(Workload::Capacity)).await?.into_inner().capacity_bytes,
    })
}

fn request(workload: Workload) -> ProbeRequest {
    ProbeRequest { workload: workload.into(), ..Default::default() }
}

struct Timer {
    connection: Connection,
    clock: Clock,
    /// In seconds; subtracted from every time.
    round_trip: f64,
}

impl Timer {
    /// Returns the seconds that a request takes.
    async fn time(&self, request: ProbeRequest) -> Result<f64, ClusterError> {
        let started = self.clock.now();
        self.connection.probes().run(request).await?;
        Ok(((self.clock.now() - started).as_secs_f64() - self.round_trip).max(RESOLUTION))
    }

    /// Returns the bytes per second of the longest transfer.
    async fn bandwidth(&self, transfer: fn(u32) -> ProbeRequest) -> Result<f64, ClusterError> {
        let mut length = TRANSFER_MIN;
        loop {
            let seconds = self.time(transfer(length)).await?;
            if seconds >= TRANSFER_SECONDS || length >= PADDING_MAX {
                return Ok(f64::from(length) / seconds);
            }
            length *= 4;
        }
    }
}
