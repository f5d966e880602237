//! Encoding of the repository's JSON objects, which are pretty-printed and carry a format version.

use bytes::Bytes;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::{RepoError, Result};

#[derive(Deserialize)]
struct Versioned {
    format_version: u32,
}

pub fn encode(object: &impl Serialize) -> Bytes {
    serde_json::to_vec_pretty(object).expect("repository objects are always serializable").into()
}

/// Decodes an object, reporting `malformed` if it does not match `T`. The version is checked first, because a later
/// version may have unknown fields.
pub fn decode<T: DeserializeOwned>(name: &str, bytes: &[u8], supported: u32, malformed: &'static str) -> Result<T> {
    let head: Result<Versioned, _> = serde_json::from_slice(bytes);
    let found = head.map_err(|_| RepoError::damaged(name, "not JSON with a format version"))?.format_version;
    if found != supported {
        return Err(RepoError::Version { name: name.to_owned(), found, supported });
    }
    serde_json::from_slice(bytes).map_err(|_| RepoError::damaged(name, malformed))
}
