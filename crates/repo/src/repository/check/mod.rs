//! Checking a repository.
//!
//! The listing that comes before has looked at the chain of commits. A check then looks at what the newest commit names:
//! the runs, the upload objects, and the rows of every backup; and at the configuration that each commit names. It goes
//! on after a finding, and gives all findings.
//!
//! Rows are read once for all backups ([`versions`]). Names are sorted by what they name ([`names`]), so that names,
//! inodes and extents can be joined LIN by LIN ([`tree`]), and followed upwards ([`circles`]); where the extents say that blocks are is sorted by digest and
//! joined with `blocks` ([`places`]), and both are compared with the objects ([`objects`]). What is sorted is in files of
//! this machine as soon as it is long ([`sorter`]). Findings get their paths at the end ([`noted`]).
//!
//! A run that cannot be read to its end is left out, and the walk begins again without it: for those backups that need no
//! such run.

mod blocks;
mod circles;
mod content;
mod heads;
mod lines;
mod misfit;
mod names;
mod noted;
mod objects;
mod places;
mod report;
mod runs;
mod sorter;
mod tables;
mod tree;
mod uncommitted;
mod versions;

pub use misfit::{Misfit, RowFinding};
pub use report::{CheckDepth, CheckReport, Finding};
pub use uncommitted::Uncommitted;

use std::path::PathBuf;

use futures::TryStreamExt;
use runtime::Files;
use site::LIST_LIMIT_MAX;

use self::sorter::Workspace;
use super::{Listed, Repository};
use crate::mirror::{Copies, DamageLog};
use crate::names::{BOOTSTRAP_NAME, Name};
use crate::object::ObjectReader;
use crate::{Bootstrap, RepoError, listing};

/// How a check goes about it.
#[derive(Clone, Debug)]
pub struct CheckOptions {
    /// How deep it goes.
    pub depth: CheckDepth,
    /// The files of this machine.
    pub files: Files,
    /// A directory for this check alone, used if there is more to sort than fits in memory. Whatever is in it is removed
    /// before and after. It holds names in clear.
    pub dir: PathBuf,
    /// Bytes that each sort may hold in memory.
    pub memory: usize,
}

impl CheckOptions {
    /// The usual: 64 MiB for each sort.
    #[must_use]
    pub const fn new(depth: CheckDepth, files: Files, dir: PathBuf) -> Self {
        Self { depth, files, dir, memory: 64 << 20 }
    }
}

impl Repository<Listed> {
    /// Checks everything that the newest commit names.
    ///
    /// # Errors
    /// [`RepoError::NeedsPrivateKey`] if blocks are to be checked without it; the site failed; or the directory cannot be
    /// used. What is wrong with the repository is no error but a finding.
    pub async fn check(&self, options: &CheckOptions) -> Result<CheckReport, RepoError> {
        let mut check = Check { repository: self, depth: options.depth, report: CheckReport::default() };
        check.heads().await?;
        for lost in self.lost() {
            check.report.finding(&lost.commit, &lost.what);
        }
        check.uncommitted().await?;
        let Some(head) = self.head() else { return Ok(check.report) };
        if options.depth == CheckDepth::Blocks && self.private_key().is_none() {
            return Err(RepoError::NeedsPrivateKey { name: head.name().to_string() });
        }
        let space = Workspace::create(&options.files, options.dir.clone(), options.memory).await?;
        let mut runs = check.runs(head).await?;
        loop {
            let before = check.report.clone();
            let Err(error) = check.tables(&runs, &space).await else {
                check.report_damage();
                return Ok(check.report);
            };
            // What was found through a damaged run is found again without it, as far as it does not come from that.
            check.report = before;
            if !runs.leave_out(&error) {
                return Err(error);
            }
            check.report.note(head.name(), Err::<(), _>(error))?;
        }
    }
}

/// Checks the bytes of every upload object at a site, named by a commit or not, with no key at all (rule P30).
///
/// # Errors
/// The site failed, or has no repository.
pub async fn check_without_key(site: &site::Site) -> Result<CheckReport, RepoError> {
    let (mut report, log) = (CheckReport::default(), DamageLog::default());
    let bootstrap = Copies::fetch(site, BOOTSTRAP_NAME.into()).await.verify(&log, |_, bytes| Bootstrap::decode(bytes));
    let repository = match bootstrap {
        Err(error) if error.is_missing() => return Err(RepoError::NoRepository { site: site.url().to_owned() }),
        bootstrap => bootstrap?.repository,
    };
    report.damage(log.take());
    let mut objects = listing::all(site, String::new(), LIST_LIMIT_MAX);
    while let Some(object) = objects.try_next().await? {
        let Some(Name::Object(writer)) = report.classify(&object.name) else { continue };
        report.objects += 1;
        let opened = ObjectReader::open_sized(site, writer, repository, object.size, 0).await;
        let Some(reader) = report.note(&object.name, opened)? else { continue };
        report.note(&object.name, reader.check().await)?;
        report.bytes += object.size;
    }
    Ok(report)
}

/// A check that goes on.
struct Check<'a> {
    repository: &'a Repository<Listed>,
    depth: CheckDepth,
    report: CheckReport,
}
