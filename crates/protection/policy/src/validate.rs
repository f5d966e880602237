//! Validates the settings of a policy that the state machine treats as opaque.

use std::collections::BTreeSet;
use std::time::Duration;

use thiserror::Error;
use types::{Copies, PolicySpec, RelativePath};

use crate::exclude::{self, ExcludeError};
use crate::schedule::{self, SpecError};

/// Nothing ends a minimum retention early, so it must not be endless.
const KEEP_WITHIN_MAX: Duration = Duration::from_hours(3660 * 24);

/// An invalid setting of a policy.
#[derive(Debug, Error)]
pub enum PolicyError {
    /// The name or the schedule is invalid.
    #[error(transparent)]
    Schedule(#[from] SpecError),
    /// An exclude pattern is invalid.
    #[error(transparent)]
    Exclude(#[from] ExcludeError),
    /// A path is not normalized.
    #[error("invalid path {0:?}: use an absolute path without `.`, `..` or extra slashes")]
    Path(String),
    /// There is no site, there are too many, or one is repeated.
    #[error("a policy takes 1 to {} sites, each once", Copies::SITES_MAX)]
    Sites,
    /// The number of copies does not suit this number of sites.
    #[error("too few sites: each copy needs its own, so the number of copies must be from 1 to {0}")]
    Copies(usize),
    /// A number is out of range.
    #[error("{0}")]
    Range(&'static str),
}

/// Returns the first invalid setting of a policy.
pub fn validate(spec: &PolicySpec) -> Result<(), PolicyError> {
    schedule::validate_name(&spec.name)?;
    schedule::validate(&spec.schedule)?;
    if let Some(path) = spec.definition.paths.iter().find(|path| !RelativePath::is_normalized(path.as_bytes())) {
        return Err(PolicyError::Path(path.clone()));
    }
    exclude::validate(&spec.definition.excludes)?;
    let sites = spec.sites.len();
    if !(1..=Copies::SITES_MAX).contains(&sites) || BTreeSet::from_iter(&spec.sites).len() < sites {
        return Err(PolicyError::Sites);
    }
    if !(1..=sites).contains(&spec.required_copies()) {
        return Err(PolicyError::Copies(sites));
    }
    if spec.bandwidth_limit == Some(0) {
        return Err(PolicyError::Range("the bandwidth limit must be positive; omit it for no limit"));
    }
    if spec.compression_level.is_some_and(|level| !(1..=19).contains(&level)) {
        return Err(PolicyError::Range(
            "the compression level must be from 1 to 19; remove it with --clear compression-level",
        ));
    }
    if spec.continuous.is_some_and(|interval| interval.is_zero()) {
        return Err(PolicyError::Range("the interval of continuous protection must be positive"));
    }
    if spec.keep_within.is_some_and(|period| period.is_zero() || period > KEEP_WITHIN_MAX) {
        return Err(PolicyError::Range(
            "keep-within must be positive and at most 3660d; remove it with --clear keep-within",
        ));
    }
    if spec.tier_watermark.is_some_and(|percent| !(1..100).contains(&percent)) {
        return Err(PolicyError::Range("the tiering watermark must be a percentage from 1 to 99"));
    }
    Ok(())
}
