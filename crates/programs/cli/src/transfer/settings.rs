//! Finds the exports, quotas and placement rules that would end with a directory.

use std::collections::BTreeMap;

use bytes::Bytes;
use client::{Client, FilePath, LastLink};
use types::{ErrorKind, Lin, Name};

use crate::Result;

/// The most settings that a description names.
const NAMED_MAX: usize = 10;

/// The exports, quotas and placement rules of a cluster. The default has none.
#[derive(Default)]
pub struct Settings(Vec<Setting>);

struct Setting {
    path: FilePath,
    description: String,
}

impl Settings {
    /// Reads them. The clients of an export may not.
    pub async fn list(client: &Client) -> Result<Self> {
        let new = |path: Bytes, description: String| Some(Setting { path: FilePath::new(path).ok()?, description });
        let exports = client.exports().await?.into_iter();
        let mut all =
            Vec::from_iter(exports.filter_map(|export| new(export.current_path, format!("export {:?}", export.name))));
        all.extend(client.quotas().await?.into_iter().filter_map(|quota| new(quota.path, "a quota".to_owned())));
        all.extend(client.rules().await?.into_iter().filter_map(|rule| new(rule.path, "a placement rule".to_owned())));
        Ok(Self(all))
    }

    /// Describes those on the directory `lin`, which is called `name`, and beneath it. Returns `None` if there are none.
    pub async fn describe(&self, client: &Client, name: &Name, lin: Lin) -> Result<Option<String>> {
        let affected = self.affected(client, name, lin).await?;
        let named = Vec::from_iter(affected.iter().take(NAMED_MAX).map(String::as_str)).join(", ");
        Ok(match affected.len().saturating_sub(NAMED_MAX) {
            _ if affected.is_empty() => None,
            0 => Some(named),
            others => Some(format!("{named} and {others} more")),
        })
    }

    /// Compares LINs, because the user's path may lead through symbolic links.
    async fn affected(&self, client: &Client, name: &Name, directory: Lin) -> Result<Vec<String>> {
        let mut lins = BTreeMap::<Vec<u8>, Option<Lin>>::new();
        let mut affected = Vec::new();
        for Setting { path, description } in &self.0 {
            let mut candidates = path.prefixes();
            candidates.retain(|prefix| prefix.last() == Some(name));
            for candidate in candidates {
                let key = candidate.as_bytes().to_vec();
                let lin = match lins.get(&key).copied() {
                    Some(known) => known,
                    None => match client.resolve(&candidate, LastLink::Keep, None).await {
                        Err(error) if error.kind() == ErrorKind::NotFound => None,
                        found => Some(found?.lin),
                    },
                };
                lins.insert(key, lin);
                affected.extend((lin == Some(directory)).then(|| format!("{description} on {path}")));
            }
        }
        Ok(affected)
    }
}
