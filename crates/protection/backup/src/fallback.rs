//! Tells which backup has the files that the cluster cannot read. It reads only the replicated state, never a site.

use std::collections::BTreeSet;

use namespace::View;
use types::{Lin, Target, Timestamp};

use crate::PlanError;
use crate::parity::NewestBackups;
use crate::sites::Verification;

/// The newest backup of a policy at one site, and how many of some files it has.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Fallback {
    /// The name of the site.
    pub site: String,
    /// When the backup's snapshot was taken, if that is still known.
    pub time: Option<Timestamp>,
    /// The files that it has as they are now. A site with known losses counts as having none.
    pub files: usize,
}

impl Fallback {
    /// Returns the backup that has the most of `files`, or `None` if no policy has a backup. Performs blocking I/O.
    ///
    /// # Errors
    /// The state cannot be read.
    pub fn best(view: &View, files: &BTreeSet<Lin>) -> Result<Option<Self>, PlanError> {
        let targets = view.policies()?.into_iter().flat_map(|policy| policy.targets);
        let mut found = Vec::new();
        for target in targets.filter(|target| target.last_snapshot().is_some()) {
            found.push(Self::of(view, target, files)?);
        }
        Ok(found.into_iter().max_by_key(|backup| (backup.files, backup.time)))
    }

    fn of(view: &View, target: Target, files: &BTreeSet<Lin>) -> Result<Self, PlanError> {
        let site = view.site(target.site)?;
        let verification = Verification::of(view, &site)?;
        let is_intact = verification.lost.is_empty() && verification.lost_policies.is_empty();
        let base = target.base_snapshot.map(|snapshot| view.snapshot(snapshot)).transpose()?;
        let time = base.map(|base| base.created).or(target.released.map(|released| released.created));
        let mut backup = NewestBackups::of(view, vec![target])?;
        let mut count = 0;
        for &lin in files.iter().filter(|_| is_intact) {
            count += usize::from(backup.revision_with(lin)? >= Some(view.attributes(lin)?.revision));
        }
        Ok(Self { site: site.name, time, files: count })
    }
}
