//! Converts a data directory of release 0.4.0, before anything else uses it (docs/protocols/base.md#conversion).
//!
//! The identity file is written last. Until then every start comes here, and repeats what a crash has interrupted.

use std::sync::Arc;
use std::time::Duration;

use auth::{Identity, MembershipState};
use cluster::format_level::conversion::{self, ConversionError, ConvertRecords, Converter, Progress};
use consensus::{Conversion, Position};
use runtime::{OnError, blocking};

use super::{member, startup};
use crate::daemon::Daemon;
use crate::{NodeError, Result, rpc};

/// The conversions of the records whose shape has changed since release 0.4.0.
const RECORDS: &[ConvertRecords] =
    &[|view| Ok(backup::conversion::convert_records(view)?), |view| Ok(import::conversion::convert_records(view)?)];

const POLL_INTERVAL: Duration = Duration::from_millis(500);
const CLOSE_TIMEOUT: Duration = Duration::from_secs(5);

/// Converts the node's metadata together with the other members, for which it waits indefinitely. Returns the new identity,
/// which says so if the node has learnt that it was removed.
///
/// # Errors
/// The previous release has to finish something first, or a file cannot be read or written.
pub async fn run(daemon: &Arc<Daemon>, mut identity: Identity) -> Result<Identity> {
    if daemon.force_new_cluster {
        let reason = "the metadata has not been converted yet; force the new cluster with release 0.4.0".to_owned();
        return Err(NodeError::CannotForce { reason });
    }
    let options = member::raft_options(&daemon.config, &daemon.dir, identity.node);
    let files = daemon.platform.files.clone();
    let open = {
        let options = options.clone();
        move || -> Result<_, ConversionError> {
            let opened = Conversion::open(&options, &files)?;
            let view = opened.view()?;
            if conversion::is_converted(&view)? {
                return Ok(None);
            }
            conversion::replay(&opened).map(|log_end| Some((opened, log_end)))
        }
    };
    if let Some((opened, log_end)) = blocking(open).await?
        && Box::pin(convert_state(daemon, &identity, opened, log_end)).await? == Progress::Removed
    {
        identity.state = MembershipState::Removed;
        return Ok(identity);
    }
    let converted = identity.into_converted();
    let finish = daemon.blocking(move |daemon| -> Result<Identity> {
        Conversion::finish(&options, &daemon.platform.files)?;
        daemon.identity_file().write(&converted)?;
        Ok(converted)
    });
    let converted = finish.await?;
    tracing::info!("converted the metadata of release 0.4.0");
    Ok(converted)
}

/// Answers the other members, until this node has converted its state, fetched that of another, or learnt of its removal.
async fn convert_state(
    daemon: &Arc<Daemon>,
    identity: &Identity,
    opened: Conversion,
    log_end: Position,
) -> Result<Progress> {
    let (keys, peers) = member::connect(daemon, identity).await?;
    peers.registry.load(&opened.view()?)?;
    member::use_configured_addresses(daemon, &peers);
    let listener = runtime::net::listen(daemon.config.network.listen).await?;
    let tasks = daemon.listeners.child("conversion");
    let service = rpc::Unconverted { peers: peers.clone(), log_end };
    let serving = rpc::serve_unconverted(daemon, identity.cluster, &keys.pki, service, listener, tasks.clone())?;
    tasks.spawn("unconverted", OnError::Exit, serving);
    let converter = Converter {
        conversion: Arc::new(opened),
        log_end,
        node: identity.node,
        address: daemon.config.network.advertise.clone(),
        peers,
        clock: daemon.platform.clock.clone(),
        records: RECORDS,
    };
    let mut progress = converter.step().await?;
    while let Progress::Waiting(reason) = &progress {
        daemon.set_waiting(format!("this node waits for the conversion of the metadata from release 0.4.0: {reason}"));
        // The upgrade of this node's package must end, so that the administrator can go on to the next node.
        startup::notify_readiness();
        converter.clock.sleep(POLL_INTERVAL).await;
        progress = converter.step().await?;
    }
    // The member needs the port next. Clients would otherwise keep their connections open.
    drop(converter);
    if let Err(error) = tasks.close(CLOSE_TIMEOUT).await {
        tracing::warn!(%error, "a connection of the conversion is still open");
    }
    Ok(progress)
}
