//! Repository consistency check (`holdfast repo check`).
//!
//! The check covers the commit chain and everything that the head commit references (runs,
//! upload objects and the rows of every backup) and each backup's saved configuration and [`journals`]. It continues after a finding and
//! reports them all.
//!
//! Rows are read once for all backups ([`crate::tables::history`]). Entries are sorted by target inode ([`entries`]),
//! joined with inodes and extents ([`tree`]) and searched for cycles ([`cycles`]). Extents are sorted by digest and
//! joined with `blocks` ([`locations`]), and both are checked against the objects ([`objects`]). Sorts spill to disk,
//! so memory is bounded. Paths are resolved last ([`findings`]).
//!
//! If a run turns out to be unreadable, the join restarts without it and covers the backups that do not need it.

mod cycles;
mod entries;
mod findings;
mod inconsistency;
mod journals;
mod locations;
mod metadata;
mod objects;
mod report;
mod runs;
mod tables;
mod tree;
mod uncommitted;

pub use inconsistency::RowFinding;
pub use report::{CheckDepth, CheckReport, Finding};
pub use uncommitted::Uncommitted;

use std::path::PathBuf;

use futures::TryStreamExt;
use runtime::Files;
use site::LIST_LIMIT_MAX;

use crate::format::object::ObjectReader;
use crate::mirror::{Copies, DamageLog};
use crate::names::{BOOTSTRAP_NAME, Name};
use crate::repository::Repository;
use crate::sort::{SpillDir, Workspace};
use crate::{Bootstrap, RepoError, Result, requests};

/// Options for [`Repository::check`].
#[derive(Clone, Debug)]
pub struct CheckOptions {
    /// How much to verify.
    pub depth: CheckDepth,
    /// Local file system.
    pub files: Files,
    /// Scratch directory for sorts that exceed `memory`. Its contents are deleted. It holds unencrypted file names.
    pub dir: PathBuf,
    /// Memory limit per sort, in bytes.
    pub memory: usize,
}

impl CheckOptions {
    /// Creates options with 64 MiB per sort.
    pub const fn new(depth: CheckDepth, files: Files, dir: PathBuf) -> Self {
        Self { depth, files, dir, memory: 64 << 20 }
    }
}

impl Repository {
    /// Checks everything that the head commit references.
    ///
    /// # Errors
    /// [`RepoError::NeedsPrivateKey`] for [`CheckDepth::Blocks`] without the private key; a site request failed; or the
    /// scratch directory is unusable. Damage is reported as findings instead.
    pub async fn check(&self, options: &CheckOptions) -> Result<CheckReport> {
        let mut check = Check { repository: self, depth: options.depth, report: CheckReport::default() };
        check.metadata().await?;
        for lost in self.lost() {
            check.report.finding(&lost.commit, &lost.reason);
        }
        check.uncommitted().await?;
        let Some(head) = self.head() else { return Ok(check.report) };
        if options.depth == CheckDepth::Blocks && self.private_key().is_none() {
            return Err(RepoError::NeedsPrivateKey { name: head.name().to_string() });
        }
        Box::pin(check.journals()).await?;
        let space = Workspace { dir: SpillDir::cleared(&options.files, &options.dir).await?, memory: options.memory };
        let mut runs = check.runs().await?;
        loop {
            let before = check.report.clone();
            let Err(error) = check.tables(&runs, &space).await else {
                check.report_damage();
                return Ok(check.report);
            };
            // Discard this attempt's findings. Those not caused by the damaged run will be found again.
            check.report = before;
            if !runs.exclude_for(&error) {
                return Err(error);
            }
            check.report.record_error(head.name(), Err::<(), _>(error))?;
        }
    }
}

/// Verifies the checksums of every upload object at a site, committed or not, without any key
/// (docs/protocols/protection-repository.md#keyless-checks).
pub async fn check_without_key(site: &site::Site) -> Result<CheckReport> {
    let mut report = CheckReport::default();
    let log = DamageLog::default();
    let bootstrap = Copies::fetch(site, BOOTSTRAP_NAME.into()).await.verify(&log, |_, bytes| Bootstrap::decode(bytes));
    let repository = match bootstrap {
        Err(error) if error.is_missing() => return Err(RepoError::NoRepository { site: site.url().to_owned() }),
        bootstrap => bootstrap?.repository,
    };
    report.damage(log.take());
    let mut objects = requests::list_all(site, String::new(), LIST_LIMIT_MAX);
    while let Some(object) = objects.try_next().await? {
        let Some(Name::Object(writer)) = report.classify(&object.name) else { continue };
        report.objects += 1;
        let opened = ObjectReader::open_sized(site, writer, repository, object.size, 0).await;
        let Some(reader) = report.record_error(&object.name, opened)? else { continue };
        report.record_error(&object.name, reader.check().await)?;
        report.bytes += object.size;
    }
    Ok(report)
}

/// State of a running check.
struct Check<'a> {
    repository: &'a Repository,
    depth: CheckDepth,
    report: CheckReport,
}
