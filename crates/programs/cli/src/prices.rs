//! The file of `--prices`.

use std::path::Path;

use crate::error::CliError;

/// Reads a provider's prices from a TOML file.
pub fn read(path: &Path) -> Result<site::Prices, CliError> {
    let bytes = runtime::Files::real().read(path)?;
    toml::from_str(&String::from_utf8_lossy(&bytes))
        .map_err(|error| CliError::usage(format!("invalid prices in {}: {}", path.display(), error.message())))
}
