//! The checks of an export with homes, and their default quota. The SMB servers create them (docs/protocols/access.md#homes-and-recycle-bins).

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use cluster::ClusterError;
use control::{Task, optional};
use namespace::View;
use runtime::Clock;
use serde::{Deserialize, Serialize};
use types::problem::{Problem, Remedy, Span};
use types::{
    Account, Condition, Directory, ErrorKind, Export, FileKind, Limits, Lin, Operation, QuotaOperation, Record,
    RecordUpdate, Revision, text,
};

use crate::{ExportContext, Result};

/// The most homes that are examined; as many as a domain may have accounts.
pub const HOMES_MAX: usize = 20_000;

/// How soon a new home gets the default quota.
const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// After this many polls, all homes are examined again, since one may have lost its quota.
const POLLS_PER_PASS: u32 = 30;

/// Returns the directories in a directory, such as the homes of an export. A removed directory has none.
pub fn subdirectories(view: &View, lin: Lin) -> Result<Vec<Lin>> {
    let entries = optional(view.read_directory(lin, None, HOMES_MAX))?.unwrap_or_default();
    Ok(entries.into_iter().filter(|entry| entry.kind == FileKind::Directory).map(|entry| entry.lin).collect())
}

/// Returns why no home can be created in a directory, if that is so.
pub fn unfit_parent(view: &View, root: Lin) -> Result<Option<Problem>> {
    let directory = view.attributes(root)?;
    let path = client::printable(&view.directory_path(root)?.unwrap_or_default());
    let text = text!("only root may write to the parent of homes, but others can write to {}", Span::path(&path));
    Ok(match directory.uid {
        _ if smb::can_hold_homes(&directory) => None,
        0 => Some(text.remedy(Remedy::protect_parent(path))),
        _ => Some(text!("{}: make root its owner", text).into()),
    })
}

/// Returns what keeps a user from getting a home in an export, if anything does.
pub fn obstacle(view: &View, accounts: &Directory, export: &Export) -> Result<Option<Problem>> {
    if !export.homes || optional(view.attributes(export.root))?.is_none() {
        return Ok(None);
    }
    for entry in view.read_directory(export.root, None, HOMES_MAX)? {
        let name = String::from_utf8_lossy(entry.name.as_bytes());
        let is_named = |uid: &u32| accounts.user_name(*uid).is_some_and(|own| own.eq_ignore_ascii_case(&name));
        if let Some(uid) = accounts.uid(&name).filter(is_named)
            && view.attributes(entry.lin)?.uid != uid
        {
            let path = client::printable(&view.directory_path(export.root)?.unwrap_or_default());
            let path = format!("{}/{name}", path.trim_end_matches('/'));
            let text = text!(
                "{} is refused, because {} has another owner: make {} its owner, or start a new home",
                Span::user(&name),
                Span::path(&path),
                Span::user(&name)
            );
            return Ok(Some(text.remedy(Remedy::move_aside(&path, format!("{path}.former")))));
        }
    }
    unfit_parent(view, export.root)
}

/// The default quota that the homes of an export were last given. It tells their quotas from those that an admin has set, once
/// the default changes. The name of the record is the export's ID.
#[derive(Serialize, Deserialize)]
struct AppliedQuota {
    bytes: u64,
}

impl Record for AppliedQuota {
    const KIND: &'static str = "home quota";
}

/// The leader's task that gives each home the default quota of its export, unless it has another.
pub struct HomeLimiter {
    context: Arc<ExportContext>,
    /// The revision of each parent of homes when its homes were last examined. A new home changes it.
    examined: BTreeMap<Lin, Revision>,
    polls: u32,
}

/// What makes the homes of all exports follow their defaults.
#[derive(Default)]
struct Adjustments {
    operations: Vec<Operation>,
    examined: BTreeMap<Lin, Revision>,
}

impl HomeLimiter {
    /// Creates the task.
    pub const fn new(context: Arc<ExportContext>) -> Self {
        Self { context, examined: BTreeMap::new(), polls: 0 }
    }
}

impl Task for HomeLimiter {
    type Error = ClusterError;

    async fn step(&mut self, _: &Clock) -> Result<Duration> {
        let state = &self.context.state;
        self.polls = (self.polls + 1) % POLLS_PER_PASS;
        let examined = Some(std::mem::take(&mut self.examined)).filter(|_| self.polls != 0).unwrap_or_default();
        if state.consensus.is_leader() {
            let found = state.read_local(move |view| Adjustments::read(&view, &examined)).await?;
            for operation in found.operations {
                match state.propose(operation).await {
                    // The home has been removed.
                    Err(error) if error.kind() == ErrorKind::NotFound => {}
                    result => drop(result?),
                }
            }
            self.examined = found.examined;
        }
        Ok(POLL_INTERVAL)
    }
}

impl Adjustments {
    /// A standby and a recovery get their quotas from the backup.
    fn read(view: &View, examined: &BTreeMap<Lin, Revision>) -> Result<Self> {
        let mut this = Self::default();
        if view.is_recovering()? || view.role()?.is_some() {
            return Ok(this);
        }
        let mut applied =
            BTreeMap::from_iter(view.records::<AppliedQuota>()?.into_iter().map(|old| (old.name, old.value.bytes)));
        for export in view.records::<Export>()?.into_iter().map(|stored| stored.value) {
            let name = export.id.to_string();
            let (former, wanted) = (applied.remove(&name), export.home_quota.filter(|_| export.homes));
            let root = former.or(wanted).map(|_| optional(view.attributes(export.root))).transpose()?.flatten();
            let Some(root) = root else { continue };
            if former != wanted || examined.get(&root.lin) != Some(&root.revision) {
                this.adjust(view, root.lin, former, wanted)?;
            }
            this.examined.insert(root.lin, root.revision);
            match wanted {
                _ if former == wanted => {}
                Some(bytes) => this
                    .operations
                    .push(RecordUpdate::default().put(&name, &AppliedQuota { bytes }, Condition::Any).into()),
                None => drop(applied.insert(name, 0)),
            }
        }
        let forget = |name: &String| RecordUpdate::default().delete::<AppliedQuota>(name, Condition::Any).into();
        this.operations.extend(applied.keys().map(forget));
        Ok(this)
    }

    fn adjust(&mut self, view: &View, root: Lin, former: Option<u64>, wanted: Option<u64>) -> Result<()> {
        let limits = |bytes| Limits { bytes: Some(bytes), inodes: None };
        for account in subdirectories(view, root)?.into_iter().map(Account::Directory) {
            let present = optional(view.quota(account))?.map(|quota| quota.limits);
            let follows_default = present.is_none() || present == former.map(limits);
            if follows_default && present != wanted.map(limits) {
                let set = |bytes| QuotaOperation::Set { account, limits: limits(bytes) };
                self.operations.push(Operation::Quota(wanted.map_or(QuotaOperation::Remove { account }, set)));
            }
        }
        Ok(())
    }
}
