//! The exports, quotas and placement rules of removed directories.

use cluster::leases::Holders;
use cluster::{ClusterError, ReplicatedState};
use control::State;
use import::{Provenance, RestoredTree};
use namespace::View;
use types::{Export, Stored};
use wire::{AlertCode, v1};

/// Gives the restored directories at and beneath `path` the settings that they had when they were removed. Returns a message for
/// each. It may be repeated.
pub async fn reattach(
    state: &ReplicatedState,
    provenance: Provenance,
    path: &[u8],
) -> Result<Vec<String>, ClusterError> {
    let tree = RestoredTree { path: path.to_vec(), provenance };
    let records: &(dyn State + 'static) = state;
    let messages = Box::pin(tree.reattach(records)).await?;
    if !messages.is_empty() {
        state.flush_holders(Holders::OnPaths(vec![tree.path])).await?;
    }
    Ok(messages)
}

/// Returns an alert for each export whose directory has been removed. Blocks.
pub fn missing_export_alerts(view: &View) -> Result<Vec<v1::Alert>, ClusterError> {
    let alert = |Stored { name, value, .. }: Stored<Export>| {
        AlertCode::ExportMissing
            .alert(&name, format!("The directory of export {name}, {}, has been removed.", value.path))
    };
    Ok(import::orphaned_exports(view)?.into_iter().map(alert).collect())
}
