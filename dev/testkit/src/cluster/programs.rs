//! The programs under test.

use std::path::{Path, PathBuf};

use super::ClusterError;

/// The paths of the product binaries.
#[derive(Clone, Debug)]
pub struct Programs {
    /// The daemon.
    pub holdfastd: PathBuf,
    /// The CLI.
    pub holdfast: PathBuf,
}

impl Programs {
    /// Finds the binaries in `HOLDFAST_PROGRAMS`, or in Cargo's output directory.
    ///
    /// Cargo does not build other packages' binaries for a test, so they may be missing.
    pub fn find() -> Result<Self, ClusterError> {
        let dir = match std::env::var_os("HOLDFAST_PROGRAMS") {
            Some(dir) => std::path::absolute(&dir).unwrap_or_else(|_| dir.into()),
            None => output_dir(&std::env::current_exe().unwrap_or_default()),
        };
        let found = |name: &str| {
            let path = dir.join(name);
            if path.is_file() { Ok(path) } else { Err(ClusterError::MissingProgram { path }) }
        };
        Ok(Self { holdfastd: found("holdfastd")?, holdfast: found("holdfast")? })
    }
}

fn output_dir(test: &Path) -> PathBuf {
    let dir = test.parent().unwrap_or(Path::new(""));
    let above = if dir.ends_with("deps") { dir.parent() } else { None };
    above.unwrap_or(dir).to_owned()
}
