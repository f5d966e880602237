//! Handles the exports, quotas and placement rules whose directory has been removed: reattaches them when the directory
//! is restored, and raises an alert for such exports until then.

use cluster::ReplicatedState;
use cluster::leases::Holders;
use import::{Provenance, RestoredTree};
use namespace::View;
use types::problem::{Remedy, Span};
use types::{Export, Snapshot, Stored, text};
use wire::{AlertCode, v1};

use crate::Result;

/// Gives the restored directories at and beneath `path` the exports, quotas and placement rules that the originals had
/// when they were removed. `provenance` says which restored directory stands for which original.
///
/// Returns a message for the user about each setting. It is safe to call again.
pub async fn reattach(state: &ReplicatedState, provenance: Provenance, path: &[u8]) -> Result<Vec<String>> {
    let tree = RestoredTree { path: path.to_vec(), provenance };
    let messages = Box::pin(tree.reattach(state)).await?;
    if !messages.is_empty() {
        state.flush_holders(Holders::OnPaths(vec![tree.path])).await?;
    }
    Ok(messages)
}

/// Gives the directories of a tree that exist so far their access lists, and returns a message for each.
pub async fn attach_lists(state: &ReplicatedState, tree: &RestoredTree) -> Result<Vec<String>> {
    Ok(Box::pin(tree.attach_lists(state)).await?)
}

/// Returns an alert for each export whose directory has been removed. Performs blocking I/O.
pub fn missing_export_alerts(view: &View) -> Result<Vec<v1::Alert>> {
    let alert = |Stored { name, value, .. }: Stored<Export>| -> Result<v1::Alert> {
        let summary =
            text!("The directory of export {}, {}, has been removed.", Span::export(&name), Span::path(&value.path));
        let restore = restoration(view, &value)?.unwrap_or_else(Remedy::restore_missing_files);
        Ok(AlertCode::ExportMissing.alert(&name, summary).with_remedies([restore, Remedy::delete_export(&name)]))
    };
    import::orphaned_exports(view)?.into_iter().map(alert).collect()
}

/// Returns the restore of an export's directory from the newest snapshot that has it.
fn restoration(view: &View, export: &Export) -> Result<Option<Remedy>> {
    let restore = |snapshot: &Snapshot| {
        // The search skips snapshots that are being deleted, and those from before the directory's creation.
        let saved = view.at_covered(snapshot.id).ok().filter(|saved| matches!(saved.covers(export.root), Ok(true)))?;
        let path = saved.directory_path(export.root).ok()??;
        Some(Remedy::restore_directory(&snapshot.name, String::from_utf8_lossy(&path)))
    };
    // The snapshots of a journal last only seconds.
    let is_lasting = |snapshot: &&Snapshot| !snapshot.name.starts_with(Snapshot::JOURNAL_PREFIX);
    Ok(view.snapshots()?.iter().rev().filter(is_lasting).find_map(restore))
}
