//! Recognizes the removals and renames that an NFS client repeats at another node, or after a restart.
//!
//! These calls release lock files. By the time of the repetition another client may have taken the lock, whose file a second
//! execution would remove or publish. The reply caches of the NFS server end with its process, so the state machine keeps one too
//! (docs/protocols/access.md#repeated-removals).

use std::time::Duration;

use types::{Author, Change, Protocol, Request};

use crate::error::Result;
use crate::schema::keys::RemovalKey;
use crate::schema::rows::RemovalRow;
use crate::schema::tables::Removals;
use crate::storage::{Read as _, Transaction};

/// Outlasts the reboot of a server. A version 3 client that restarts may use its transaction IDs again, so there must be a limit.
const LIFETIME: Duration = Duration::from_secs(3600);
/// The slots for one client. It makes no further calls while it waits for its server, so only its concurrent ones compete.
const SLOTS: u32 = 1024;

/// Returns whether `request` is a removal or rename that has succeeded before. Otherwise records it, so the caller must roll
/// back if it is rejected.
pub fn is_repeated(tx: &mut Transaction<'_>, request: &Request) -> Result<bool> {
    let Some(Change::Remove { .. } | Change::Rename(_)) = request.operation.change() else { return Ok(false) };
    let Some(Author { request_id: Some(id), origin: Some(origin), .. }) = &request.author else { return Ok(false) };
    if origin.protocol != Protocol::Nfs {
        return Ok(false);
    }
    let [client, ..] = *blake3::hash(&types::encoding::encode(&origin.address)).as_bytes();
    let [low, high, ..] = *blake3::hash(id.as_bytes()).as_bytes();
    let key = RemovalKey::new(client, u32::from(u16::from_le_bytes([low, high])) % SLOTS);
    if tx.row::<Removals>(&key)?.is_some_and(|first| first.request_id == *id && tx.now() < first.expires) {
        return Ok(true);
    }
    tx.put::<Removals>(&key, &RemovalRow { request_id: id.clone(), expires: tx.now().plus(LIFETIME) });
    Ok(false)
}
