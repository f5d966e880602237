//! Changes the role of the cluster on behalf of an administrator.

use std::time::Duration;

use backup::sites::PendingPromotion;
use control::By;
use control::secrets::SharedSecret;
use namespace::{Failure, StoreError, View};
use repo::{RepoError, Repository};
use roles::{Event, Promotion, Refusal, Role, Takeover};
use types::problem::{Problem, Remedy, Span, Text};
use types::{
    Action, ClusterRole, Condition, ErrorKind, Generation, ImportLock, Operation, Principal, RecordUpdate,
    Registration, Site, Stored, Timestamp, path_components, text,
};
use wire::JobName;
use wire::v1::{PromoteRequest, PromoteResponse};

use super::{Origin, Served, Standby, Step, role};
use crate::configure::{UserCredentials, WithdrawnTokens, kept};
use crate::grant::Grant;
use crate::job::{Job, PromotionStep, StandbyStage, Work, running};
use crate::prepare::{self, choose_sources};
use crate::{ImportContext, ImportError, Result};

/// How long a promotion waits for its first answer from a site. The client must still be listening for the advice.
const SITE_TIMEOUT: Duration = Duration::from_mins(2);

fn site_is_silent() -> ImportError {
    ImportError::conflict("the site does not answer")
}

/// Returns the state with which the cluster starts to follow a policy, which may be left empty if there is only one.
///
/// # Errors
/// The cluster is neither empty nor the former primary of the repository, or it is the former primary and `principal` would
/// lose access to it.
pub async fn admit(
    context: &ImportContext,
    principal: &Principal,
    repository: &Repository,
    policy: &str,
) -> Result<Standby> {
    let policies: Vec<_> = choose_sources(repository, None)?.into_iter().map(|source| source.policy).collect();
    let policy = match policies.as_slice() {
        [only] if policy.is_empty() => only.clone(),
        _ if policies.iter().any(|name| name == policy) => policy.to_owned(),
        _ => {
            let message = text!(
                "a standby follows one policy: choose among {}",
                Text::join(policies.iter().map(Span::policy), ", ")
            )
            .remedy(Remedy::choose_policy());
            return Err(ImportError::rejected(ErrorKind::InvalidRequest, message));
        }
    };
    let standby = Standby { policy, is_settled: true, ..Standby::default() };
    let covers_all =
        standby.newest_backup(repository)?.roots.iter().any(|root| path_components(&root.path).next().is_none());
    let owner = repository.head().map_or(Generation::default(), |head| head.writer.generation);
    let promotion = repository.manifest().promotion;
    let id = repository.id();
    let view = context.view().await?;
    let unsent = format!("before-follow-{}", policy::schedule::utc(Timestamp { nanoseconds: 0, ..view.state_time() }));
    let standby = runtime::blocking(move || {
        let Some(site) = view.sites()?.into_iter().find(|site| site.repository == id) else {
            prepare::check_empty(&view, "only a new cluster or the former primary can follow")?;
            role(&view)?.after(&Event::Follow)?;
            return Ok::<_, ImportError>(standby);
        };
        check_former_primary(&view, &site, owner, promotion, covers_all)?;
        role(&view)?.after(&Event::Return)?;
        Ok(Standby { stage: StandbyStage::StepDown, origin: Origin::FormerPrimary { unsent }, ..standby })
    })
    .await?;
    if standby.was_primary() {
        let consequence = "a former primary stops accepting its certificates and console passwords when it follows";
        if matches!(principal, Principal::Admin(_)) {
            let message = text!("{}, including yours", consequence).remedy(Remedy::use_node_socket());
            return Err(ImportError::conflict(message));
        }
        let text = text!("{}: to reach it from elsewhere, issue new certificates on a node", consequence);
        wire::warning::add(text.remedy(Remedy::renew_certificates()));
        let nodes = Vec::from_iter(context.state.read(|view| view.nodes()).await?.into_iter().map(|node| node.name));
        wire::warning::add(format!(
            "these nodes get the repository's private key; if an intruder has added one, erase this cluster, and move the \
             policies to a new site: {}",
            nodes.join(", ")
        ));
    }
    Ok(standby)
}

/// `owner` is the generation of the repository's head, and `promotion` that of its last promotion.
fn check_former_primary(
    view: &View,
    site: &Site,
    owner: Generation,
    promotion: Option<Generation>,
    covers_all: bool,
) -> Result<()> {
    let name = &site.name;
    if owner <= site.generation {
        let text = text!(
            "this cluster is the primary of site {}: promote the standby first, and adopt the \
             site there if it has not",
            Span::site(name)
        );
        return Err(ImportError::conflict(text.remedy(Remedy::promote_other_cluster())));
    }
    // Only a promotion skips LINs.
    if promotion <= Some(site.generation) {
        return Err(ImportError::conflict(format!(
            "site {name:?} belongs to a cluster that was not a standby, so its inode numbers may collide with this \
             cluster's: use a new cluster"
        )));
    }
    if !covers_all {
        return Err(ImportError::conflict(
            "the policy does not back up /, so following it would remove this cluster's other files: use a new cluster",
        ));
    }
    // The new primary may adopt any of the sites, and its prunes do not spare this cluster's blocks.
    let tiered = view.tiered_usage()?;
    if let Some(Site { name, .. }) = view.sites()?.iter().find(|site| tiered.contains_key(&site.id)) {
        let text = text!(
            "this cluster has files that are tiered to site {}, where they may expire: bring \
             them back, or use a new cluster",
            Span::site(name)
        );
        return Err(ImportError::conflict(text.remedy(Remedy::recall_files())));
    }
    Ok(())
}

/// The first stage on a former primary. It keeps the files in a snapshot, and deletes the users' credentials, the site and
/// its policies. A promotion brings those back from the repository.
pub async fn step_down(context: &ImportContext, job: &mut Job) -> Result<()> {
    let Some(Standby { origin: Origin::FormerPrimary { unsent }, served, .. }) = job.standby_mut() else {
        return Ok(());
    };
    let state = &context.state;
    // The new primary accepts them too, and whoever steals one there must not be able to delete this cluster's history.
    Box::pin(UserCredentials::All.withdraw(context)).await?;
    state.propose(RecordUpdate::default().put(ClusterRole::NAME, &WithdrawnTokens, Condition::Any)).await?;
    // An earlier promotion may have left it.
    kept::delete(context, kept::PRIMARY).await?;
    // The new primary decides when the blocks end that it has taken over.
    state.update(types::Blocklist::NAME, By::NODE, |list: &mut types::Blocklist| list.own.clear()).await?;
    *served = Served::OwnFiles(context.ensure_snapshot(unsent.clone()).await?);
    if kept::load(context, kept::BEFORE_RETURN).await?.is_none() {
        let own = state.read(|view| backup::Configuration::current(&view)).await?;
        kept::save(context, kept::BEFORE_RETURN, &own).await?;
    }
    if let Some(site) = context.site_of(job.site.repository).await? {
        for policy in state.read(|view| view.policies()).await? {
            if policy.spec.sites.contains(&site.id) {
                state.propose(Operation::Register(Registration::DeletePolicy { policy: policy.id })).await?;
            }
        }
        state.propose(Operation::Register(Registration::RemoveSite { site: site.id })).await?;
    }
    Ok(())
}

impl ImportContext {
    /// Returns the location of the repository that this cluster follows, if it is a standby.
    pub async fn followed_site(&self) -> Result<Option<Site>> {
        Ok(self.standby_job().await?.map(|job| job.site))
    }

    pub(super) async fn standby_job(&self) -> Result<Option<Job>> {
        Ok(self.state.read(|view| running(&view)).await?.into_iter().find(|job| job.standby().is_some()))
    }

    /// Starts the promotion of a standby, or makes a demoted cluster writable again. The response lacks the job.
    ///
    /// # Errors
    /// The cluster is the primary, its credentials cannot write, or it cannot reach the newest recovery point. Nothing has changed then.
    pub async fn promote(&self, principal: Principal, request: PromoteRequest) -> Result<PromoteResponse> {
        let job = self.standby_job().await?;
        check_new_authority(job.as_ref(), &request)?;
        let Some(job) = job else {
            return Box::pin(self.resume(principal, &request)).await.map(|()| PromoteResponse::default());
        };
        job.clone().apply(&event(&request, [0; 32]))?;
        if request.no_adopt || request.test {
            return Box::pin(self.detach(principal, job, &request)).await;
        }
        let new_authority = request.new_authority;
        let promoted = Box::pin(self.promote_with_site(principal, job, request)).await;
        promoted.map_err(|error| advise_no_adopt(error, new_authority))
    }

    /// Returns the grant of a standby's job, with the credentials of the request if it has any.
    pub(super) async fn promotion_grant(&self, job: &Job, request: &PromoteRequest) -> Result<Grant> {
        let mut grant = Grant::load(self, job.id).await?;
        if let Some(credentials) = request.credentials.clone().map(site::Credentials::from) {
            let proxy_login = credentials.proxy_login.or(grant.credentials.proxy_login);
            grant.credentials = site::Credentials { proxy_login, ..credentials };
        }
        Ok(grant)
    }

    async fn promote_with_site(
        &self,
        principal: Principal,
        mut job: Job,
        request: PromoteRequest,
    ) -> Result<PromoteResponse> {
        let standby = job.standby().cloned().unwrap_or_default();
        let served = standby.served.time().unwrap_or_default();
        let grant = self.promotion_grant(&job, &request).await?;
        let opened = self.clock.timeout(SITE_TIMEOUT, Box::pin(grant.open(&job, self))).await;
        let repository = opened.map_err(|_| site_is_silent())??;
        repository.check_not_moved().await?;
        // Not even a forced promotion can do without one.
        standby.newest_backup(&repository)?;
        // A repeated request may bring the credentials that the job lacks.
        let earlier = standby.role().promotion();
        let is_forced = request.force || earlier.is_some_and(|earlier| earlier.is_forced);
        let failure = job.problem.clone().filter(|_| earlier.is_none());
        let newest = match Box::pin(newest_point(&standby, failure, &repository)).await {
            Err(ImportError::Rejected { .. }) if is_forced => served,
            newest => newest?,
        };
        for policy in standby.policies.iter().filter(|policy| **policy != standby.policy) {
            wire::warning::add(format!(
                "the standby lacks the files of policy {policy:?}: restore them after the promotion"
            ));
        }
        if !request.dry_run {
            Box::pin(self.take_over(principal, &request, &mut job, &grant, &repository)).await?;
            Box::pin(super::sites::fence_others(self, &job, &request.other_sites, false)).await?;
        }
        Ok(response(job, served, newest))
    }

    /// Makes a standby writable with the files that its clients read, for good or for a test, and does not contact the site.
    async fn detach(&self, principal: Principal, job: Job, request: &PromoteRequest) -> Result<PromoteResponse> {
        let purpose = if request.test { "for a test, " } else { "" };
        let by = By::user(principal, Action::PromoteCluster, format!("{purpose}without adopting {}", job.site.url));
        let detach = |job: &mut Job| {
            check_new_authority(Some(job), request)?;
            job.apply(&event(request, [0; 32]))?;
            job.site.generation = Generation::READ_ONLY;
            Ok::<_, ImportError>(())
        };
        if !request.dry_run {
            if !request.test {
                Box::pin(super::sites::fence_others(self, &job, &request.other_sites, false)).await?;
            }
            self.update_by(by, job.id, detach).await?.1?;
        }
        let time = job.standby().and_then(|standby| standby.served.time()).unwrap_or(self.view().await?.state_time());
        Ok(response(job, time, time))
    }

    /// Makes a standby end its test, if it has one, and follow again. Returns the name of its job.
    ///
    /// # Errors
    /// The cluster is not a standby, or is being promoted.
    pub async fn end_test(&self, principal: Principal) -> Result<JobName> {
        let advice =
            Text::from("this cluster is not a standby, so it has no test to end").remedy(Remedy::follow_with_kit());
        let job = self.standby_job().await?.ok_or_else(|| ImportError::conflict(advice))?;
        let by = By::user(principal, Action::FollowRepository, job.site.url);
        self.update_by(by, job.id, |job| job.apply(&Event::Follow)).await?.1?;
        Ok(JobName::restore(job.id))
    }

    /// Fails if the job makes this cluster a standby that has files to serve. Cancelling it would make the cluster writable,
    /// possibly in the middle of a step.
    pub async fn check_cancellable(&self, name: &JobName) -> Result<()> {
        match self.standby_job().await? {
            Some(mut job) if *name == JobName::restore(job.id) => Ok(job.apply(&Event::Cancel)?),
            _ => Ok(()),
        }
    }

    /// Fences the primary, and only then tells the follower, whose next listing is therefore final.
    async fn take_over(
        &self,
        principal: Principal,
        request: &PromoteRequest,
        job: &mut Job,
        grant: &Grant,
        repository: &Repository,
    ) -> Result<()> {
        // Another cluster may have adopted the repository since an earlier request.
        let is_owner = job.scope.adopts()
            && match prepare::check_owner(job, repository).await {
                Err(RepoError::Fenced { .. }) => job.work() == Work::Configure,
                checked => checked.map(|()| true)?,
            };
        let event = event(request, grant.fingerprint());
        job.apply(&event)?;
        if !is_owner {
            let checksum = prepare::saved_checksum(repository).await?;
            prepare::inherit_checksum(&mut job.site, checksum);
            let repository = grant.open(job, self).await?;
            job.site.generation = prepare::adopt(self, &repository).await.map_err(|error| {
                if matches!(error, RepoError::TwoOwners { .. } | RepoError::Fenced { .. }) {
                    return ImportError::PromotionLost;
                }
                let advice = (error.kind() == ErrorKind::Denied).then(Remedy::give_write_credentials);
                ImportError::rejected(
                    error.kind(),
                    error.explain().context("cannot take over the repository").with_remedies(advice),
                )
            })?;
        }
        self.host.distribute(SharedSecret::Grant(job.id), grant.encode()).await?;
        let promote = |current: &mut Job| {
            check_new_authority(Some(current), request)?;
            current.apply(&event)?;
            if current.site.generation < job.site.generation {
                (current.site, current.commit) = (job.site.clone(), None);
                if matches!(current.work(), Work::Promote | Work::Adopt) {
                    current.continue_promotion_at(PromotionStep::CatchUp);
                }
            }
            Ok::<_, ImportError>(())
        };
        self.update_by(By::user(principal, Action::PromoteCluster, job.site.url.clone()), job.id, promote).await?.1
    }

    /// Makes a demoted cluster writable, if it still owns its repositories.
    async fn resume(&self, principal: Principal, request: &PromoteRequest) -> Result<()> {
        let read = |view: View| {
            Ok::<_, StoreError>((role(&view)?, view.record::<ClusterRole>(ClusterRole::NAME)?, view.sites()?))
        };
        let (mut role, record, mut sites) = self.state.read(read).await?;
        sites.retain(|site| !site.is_read_only());
        // A takeover without a commit does not make a primary read-only, but needs the same force to be overruled.
        for site in &sites {
            if request.force && role == Role::Primary {
                role = Box::pin(self.find_takeover(site)).await.ok().flatten().map_or(Role::Primary, Role::Superseded);
            }
        }
        let mut update = RecordUpdate::default();
        match role.after(&event(request, [0; 32]))? {
            Role::Primary => {
                for site in sites {
                    let found =
                        Box::pin(self.find_takeover(&site)).await.map_err(|error| advise_no_adopt(error, false))?;
                    if let Some(takeover) = found {
                        return Err(Refusal::of(Role::Superseded(takeover)).into());
                    }
                }
            }
            Role::Detached => {
                update = sites.iter().fold(update, |update, site| PendingPromotion::mark(update, site, None))
            }
            // The cluster has become a standby since the request arrived.
            _ => return Err(ImportError::Superseded),
        }
        if !request.dry_run {
            // Without a role, the lock would be that of a recovery.
            let lock = if record.is_some() { Condition::Any } else { Condition::Absent };
            let update = update
                .delete::<ClusterRole>(ClusterRole::NAME, Condition::as_read(record.as_ref()))
                .delete::<ImportLock>(ImportLock::RECOVERY, lock);
            self.state.propose_for(principal, update.audited(Action::PromoteCluster, String::new()).into()).await?;
        }
        Ok(())
    }

    async fn find_takeover(&self, site: &Site) -> Result<Option<Takeover>> {
        let check =
            async { repo::check_owner(&self.connect(site, None).await?, site.repository, site.generation).await };
        match self.clock.timeout(SITE_TIMEOUT, Box::pin(check)).await.map_err(|_| site_is_silent())? {
            Err(RepoError::Fenced { cluster: owner, .. }) => Ok(Some(Takeover { site: site.name.clone(), owner })),
            checked => checked.map(|()| None).map_err(ImportError::Open),
        }
    }

    /// Takes a step of a demotion: [`Event::Demote`], and then [`Event::Done`]. It is skipped if the cluster is further already.
    ///
    /// # Errors
    /// The cluster has no policy that is not paused, is not the primary, or is restoring files.
    pub async fn demote(&self, principal: Principal, event: Event) -> Result<()> {
        let read = |view: &View| {
            let record = view.record::<ClusterRole>(ClusterRole::NAME)?;
            let policies = view.policies()?.iter().filter(|policy| !policy.spec.schedule.paused).count();
            Ok::<_, Failure>((role(view)?, record, view.records::<ImportLock>()?.len(), policies))
        };
        let plan = |(role, record, locks, policies): (Role, Option<Stored<ClusterRole>>, usize, usize)| {
            let next = if role == Role::Demoted { None } else { role.after(&event)?.record() };
            let update = match (next, &record) {
                (None, _) => RecordUpdate::default(),
                (Some(next), Some(_)) => next.assume(Condition::Present, Condition::as_read(record.as_ref())),
                _ if locks > 0 => {
                    return Err(ImportError::conflict(Text::from("a restore is running").remedy(Remedy::show_jobs())));
                }
                _ if policies == 0 => {
                    return Err(ImportError::conflict(
                        Text::from(
                            "the cluster has no backup policy, or only paused ones, so no standby would get its \
             last changes",
                        )
                        .remedy(Remedy::list_policies()),
                    ));
                }
                (Some(next), None) => {
                    next.assume(Condition::Absent, Condition::Absent).audited(Action::DemoteCluster, String::new())
                }
            };
            Ok((update, ()))
        };
        self.state.transact(By::principal(principal), read, plan).await
    }
}

fn response(job: Job, served: Timestamp, newest: Timestamp) -> PromoteResponse {
    let name = JobName::restore(job.id).to_string();
    let [served_time, newest_time] = [served, newest].map(|time| Some(time.into()));
    PromoteResponse { job: name, url: job.site.url, served_time, newest_time, checks: Vec::new() }
}

/// Returns the event that a request causes. `grant` is the fingerprint of its credentials, once they are known.
pub(super) const fn event(request: &PromoteRequest, grant: [u8; 32]) -> Event {
    let PromoteRequest { force: is_forced, new_authority, .. } = *request;
    match request.no_adopt {
        _ if request.test => Event::Test,
        true => Event::Detach { new_authority },
        false => Event::Promote(Promotion { grant, is_forced, new_authority }),
    }
}

/// Fails if a request has `--new-authority`, but the cluster may accept the primary's certificates already.
fn check_new_authority(job: Option<&Job>, request: &PromoteRequest) -> Result<()> {
    let is_configuring = |job: &Job| matches!(job.work(), Work::Configure | Work::Detach);
    if !request.new_authority || job.is_some_and(|job| !is_configuring(job) || job.scope.has_new_authority()) {
        return Ok(());
    }
    let text = text!(
        "{} applies only to a standby that has not begun to restore the primary's users: \
             promote without it, and then reject the certificates",
        Span::setting("new-authority")
    );
    Err(ImportError::conflict(text.remedy(Remedy::revoke_certificates()).remedy(Remedy::rotate_authority())))
}

/// Adds the way out that needs no site to the error of a promotion. It must not trust a primary that the request distrusts.
fn advise_no_adopt(error: ImportError, new_authority: bool) -> ImportError {
    // The site works then, and a second writable cluster is what must not come about.
    if matches!(error, ImportError::PromotionLost) {
        return error;
    }
    let detach = if new_authority { Remedy::promote_apart() } else { Remedy::promote_without_sites() };
    let has_moved =
        matches!(error, ImportError::Open(RepoError::Moved { .. }) | ImportError::Repository(RepoError::Moved { .. }));
    let mut failure = error.into_failure();
    // The usual remedies for a move are options of a restore, which a promotion lacks.
    if has_moved {
        failure.remedies = vec![Remedy::follow_moved_site()];
    }
    ImportError::Start(failure.with_remedies([Remedy::check_promotion(), detach]))
}

/// Returns the time of the repository's newest recovery point, and fails if the standby is known to be unable to reach it.
/// `failure` is the error of its last attempt, if that failed.
async fn newest_point(standby: &Standby, failure: Option<Problem>, repository: &Repository) -> Result<Timestamp> {
    let refuse = |problem: Problem| {
        let problem = problem.context("the standby cannot reach the newest recovery point");
        ImportError::conflict(problem.with_remedies([Remedy::check_promotion(), Remedy::promote_anyway()]))
    };
    let damage = standby.damage.as_ref().map(|damage| damage.reason.clone());
    if let Some(problem) =
        damage.or(standby.obstacle.clone()).map(Problem::opaque).or(failure.filter(|_| !standby.is_settled))
    {
        return Err(refuse(problem));
    }
    let backup = standby.newest_backup(repository)?;
    let mut cursor = standby.head.point().map_or_else(|| repo::JournalCursor::at(backup), |head| head.cursor);
    let mut journals = repository.journals_after(&cursor).await?;
    let last = match standby.choose(backup, journals.intervals()) {
        None => None,
        Some(Step::Journal(last)) => Some(last),
        Some(Step::Backup) => {
            cursor = repo::JournalCursor::at(backup);
            journals = repository.journals_after(&cursor).await?;
            journals.intervals().iter().copied().rfind(|interval| cursor.leads_to(*interval))
        }
    };
    let Some(last) = last else { return Ok(cursor.time()) };
    match journals.read_after(&cursor, last).await {
        Err(error @ RepoError::JournalGap { .. }) => Err(refuse(error.to_string().into())),
        read => Ok(read?.1.time()),
    }
}
