//! Making the commit of a job.

use std::sync::atomic::Ordering;

use repo::{
    CatalogEntry, CoalesceContext, CoalesceOptions, Coalesced, Commit, ParentReference, RepoError, RootRecord,
    RunReference, SealedState,
};
use site::Site;
use types::{
    CommitReference, CommitTicket, Epoch, ErrorKind, Job, JobOperation, JobPhase, ObjectReport, SetDefinition,
};

use super::configuration::Configuration;
use super::omissions::unreadable_files;
use super::{OwnError, Owner};
use crate::OpenError;
use crate::set::resolve_roots;
use crate::surroundings::StateError;

/// Runs of one merge at most; sequence numbers are set aside for them.
const RUNS_MAX: u64 = 1 << 20;

/// The reference to the parent, and its runs, voids and catalog.
type Inherited = (Option<ParentReference>, Vec<RunReference>, Vec<Epoch>, Vec<CatalogEntry>);

impl Owner {
    /// Refuses to go on if the newest commit at the site is not the one that the state knows (rule P21), nor the one that
    /// the job has fixed and an owner before this one may have put; or if it does not open: the commit of this job could
    /// not build on it.
    pub(super) async fn check_head(&self, job: &Job, site: &Site) -> Result<(), OwnError> {
        let before = self.site_record().await?;
        let found = repo::newest_commit(site, self.record.repository, &self.keys).await?;
        let record = self.site_record().await?;
        let name = |record: &types::Site| record.state.head.as_ref().map(|head| head.name.clone());
        let known = name(&record);
        // The commit of another policy's job may be there before it is confirmed, or be confirmed in between.
        let is_of_another = record.state.pending.is_some_and(|pending| pending != job.id);
        if found == known || found == name(&before) || is_of_another || is_own(job, found.as_deref()) {
            return Ok(());
        }
        if let Some(known) = &known {
            match Commit::read(site, known, self.record.repository, &self.keys).await {
                Ok(_) | Err(RepoError::Missing { .. }) => {}
                Err(source) if source.is_damage() => return Err(OwnError::DamagedHead { site: record.name, source }),
                Err(error) => return Err(error.into()),
            }
        }
        let text = |name: Option<String>| name.unwrap_or_else(|| "none".to_owned());
        Err(OwnError::StrangeHead { site: record.name, found: text(found), known: text(known) })
    }

    /// Makes sure that the site is still the right one.
    pub(super) async fn check_site(&self) -> Result<(), OwnError> {
        let retry = self.options.retry(&self.around.clock);
        let check = || self.around.check_site(&self.record, &self.bare, &self.options);
        Ok(retry.run("check the site", OpenError::kind, check).await?)
    }

    /// Merges the tables of the objects into the epoch's runs.
    pub(super) async fn merge(&self, job: &Job, objects: &[ObjectReport]) -> Result<Coalesced, OwnError> {
        let writer = self.writer(job);
        self.sequence.fetch_add(RUNS_MAX, Ordering::Relaxed);
        let dir = self.around.dir.join(format!("job-{}.merge", job.id));
        let context = CoalesceContext {
            site: &self.site,
            repository: self.record.repository,
            keys: &self.keys,
            seed: &self.around.seed,
            files: &self.around.files,
            dir: &dir,
        };
        let mut coalesced = repo::coalesce(context, writer, objects, CoalesceOptions::default()).await?;
        coalesced.totals.bytes_plain = objects.iter().map(|object| object.bytes_plain).sum();
        Ok(coalesced)
    }

    /// Seals the commit upon the site's head and fixes it. While another job's commit is pending, or if one came
    /// between, the commit is made again upon the new head. If this job's own is fixed already, by an owner whose answer
    /// was lost, that one stands: the job is given back as it is.
    pub(super) async fn fix_commit(&self, job: &Job, coalesced: Coalesced) -> Result<Job, OwnError> {
        loop {
            let record = self.site_record().await?;
            let now = self.now(job.id).await?;
            if now.phase != job.phase || now.fence != job.fence {
                return Ok(now);
            }
            if record.state.pending.is_some_and(|pending| pending != job.id) {
                self.around.clock.sleep(self.options.poll).await;
                continue;
            }
            let parent = record.state.head;
            let (head, commit) = futures::join!(
                Box::pin(self.check_head(job, &self.site)),
                Box::pin(self.make_commit(job, &coalesced, parent.as_ref()))
            );
            let commit = head.and(commit)?;
            let ticket = CommitTicket {
                commit: CommitReference { number: commit.number, name: commit.name().to_string() },
                bytes: commit.seal(&self.keys, &self.around.seed)?,
            };
            // All that the commit names was put before this, and must be where the commit goes.
            self.check_site().await?;
            let parent = parent.map(|parent| parent.number);
            let step = JobOperation::FixCommit { job: job.id, fence: job.fence, parent, ticket };
            match self.propose(step).await {
                Err(error) if is_refused(&error) && self.head_moved(parent).await? => {}
                other => return other,
            }
        }
    }

    async fn make_commit(
        &self,
        job: &Job,
        coalesced: &Coalesced,
        head: Option<&CommitReference>,
    ) -> Result<Commit, OwnError> {
        let (parent, mut runs, voids, earlier) = match head {
            Some(head) => self.parent(head).await?,
            None => Inherited::default(),
        };
        runs.extend(coalesced.runs.iter().cloned());
        runs.sort_by_key(|run| (run.table, run.level, run.writer));
        let snapshot = self.around.state.latest().await?.snapshot(job.snapshot)?;
        Ok(Commit {
            repository: self.record.repository,
            number: head.map_or(1, |head| head.number.saturating_add(1)),
            writer: self.writer(job),
            parent,
            set: job.set,
            policy: self.policy.spec.name.clone(),
            definition_hash: definition_hash(&job.definition),
            roots: self.roots(job).await?,
            unreadable: unreadable_files(&job.totals),
            snapshot_time: snapshot.created,
            base: job.base,
            runs,
            totals: coalesced.totals,
            voids,
            earlier,
            state: Some(self.put_configuration(job).await?),
        })
    }

    /// The roots as the job's snapshot resolves them (rule P17).
    async fn roots(&self, job: &Job) -> Result<Vec<RootRecord>, OwnError> {
        let (view, job) = (self.around.state.latest().await?, job.clone());
        let roots = runtime::blocking(move || resolve_roots(&view.at(job.snapshot)?, &job.definition.paths)).await?;
        Ok(roots.into_iter().map(|root| RootRecord { lin: root.lin, path: root.path.into() }).collect())
    }

    /// What a commit takes over from the one before it.
    async fn parent(&self, head: &CommitReference) -> Result<Inherited, OwnError> {
        let (commit, reference) = Commit::read(&self.site, &head.name, self.record.repository, &self.keys).await?;
        let catalog = commit.catalog();
        Ok((Some(reference), commit.runs, commit.voids, catalog))
    }

    async fn put_configuration(&self, job: &Job) -> Result<repo::StateReference, OwnError> {
        let view = self.around.state.latest().await?;
        let configuration = runtime::blocking(move || Configuration::of(&view)).await?;
        let plain = serde_json::to_vec(&configuration).expect("plain values of ours become JSON");
        let (seed, repository) = (&self.around.seed, self.record.repository);
        let sealed = SealedState::seal(self.writer(job), repository, &self.keys, seed, &plain)?;
        repo::mirror::put(&self.site, &sealed.name, sealed.bytes).await?;
        Ok(sealed.reference)
    }

    /// The site as the cluster's state has it.
    pub(super) async fn site_record(&self) -> Result<types::Site, OwnError> {
        let (view, id) = (self.around.state.latest().await?, self.record.id);
        runtime::blocking(move || Ok(view.site(id)?)).await
    }

    async fn head_moved(&self, parent: Option<u64>) -> Result<bool, OwnError> {
        let state = self.site_record().await?.state;
        Ok(state.pending.is_some() || state.head.map(|head| head.number) != parent)
    }
}

/// Whether a commit at the site is the one that the job has fixed.
fn is_own(job: &Job, found: Option<&str>) -> bool {
    matches!(&job.phase, JobPhase::Committing(ticket) if found == Some(ticket.commit.name.as_str()))
}

fn is_refused(error: &OwnError) -> bool {
    matches!(error, OwnError::State(StateError::Refused(refused)) if refused.kind() == ErrorKind::Conflict)
}

fn definition_hash(definition: &SetDefinition) -> [u8; 32] {
    let encoded = postcard::to_stdvec(definition).expect("plain data always serializes");
    blake3::derive_key("holdfast backup set definition v2", &encoded)
}
