//! Reads a site's newest commit, even if the site has lost it (docs/protocols/protection-repository.md#lost-head).
//!
//! Each commit is copied into a record, with its manifests, after it is uploaded and before it is confirmed. A loss is
//! recorded before anything is rewritten, so that no crash hides it.

use control::{By, State, StateError};
use repo::{Corrupt, Head, HeadCopy, Opened, RepoError, Repository, WriterKeys};
use serde::{Deserialize, Serialize};
use site::Site;
use types::{CommitReference, CommitTicket, ErrorKind, Record};

use super::{Verification, revert};

/// The copy of a commit. A repository has two of these records, so that a pending commit does not displace the head.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SavedCommit(HeadCopy);

impl Record for SavedCommit {
    const KIND: &'static str = "saved commit";
}

/// Access to the newest commit of a site.
pub struct SiteHead<'a> {
    state: &'a dyn State,
    record: &'a types::Site,
    repository: Repository<Opened>,
}

impl<'a> SiteHead<'a> {
    /// Does no I/O. `site` and `keys` are those of `record`.
    pub fn new(state: &'a dyn State, record: &'a types::Site, site: &Site, keys: &WriterKeys) -> Self {
        Self { state, record, repository: Repository::with_keys(site, record.repository, keys) }
    }

    /// Saves a copy of a commit that is about to be confirmed.
    ///
    /// # Errors
    /// Only if trying again can help, because a prepared commit cannot be abandoned.
    pub async fn save<E: From<StateError> + From<RepoError>>(&self, ticket: &CommitTicket) -> Result<(), E> {
        match Box::pin(HeadCopy::of(&self.repository, ticket)).await {
            Ok(copy) => {
                let replace = |saved: &mut SavedCommit| saved.0.clone_from(&copy);
                Box::pin(self.state.update(&self.record_name(&ticket.commit), By::NODE, replace)).await?;
            }
            Err(error) if error.kind() == ErrorKind::Unavailable => return Err(error.into()),
            Err(error) => tracing::warn!(commit = %ticket.commit.name, %error, "cannot save a copy of the commit"),
        }
        Ok(())
    }

    /// Reads a confirmed commit from the site, or else from its saved copy. `None` stands for a repository without commits.
    pub async fn read<E: From<StateError> + From<RepoError>>(
        &self,
        commit: Option<&CommitReference>,
    ) -> Result<Option<Head>, E> {
        let Some(commit) = commit else { return Ok(None) };
        match Box::pin(Head::read(&self.repository, &commit.name)).await {
            Err(error) if error.is_damage() => {
                let (head, _) = Box::pin(self.recover::<E>(commit, Corrupt::Keep)).await?.ok_or(error)?;
                Ok(Some(head))
            }
            read => Ok(Some(read?)),
        }
    }

    /// Verifies that the site has no commit after those that the cluster knows.
    ///
    /// # Errors
    /// [`RepoError::Ahead`], or the site or the state cannot be read.
    pub async fn check_known<E: From<StateError> + From<RepoError>>(&self) -> Result<(), E> {
        let Self { state, record, repository } = self;
        let newest = Box::pin(repo::newest_commit(repository.site(), record.repository, repository.keys())).await?;
        let id = record.id;
        let current = state.read(move |view| view.site(id)).await?;
        if revert::is_ahead(newest.as_deref(), &current.state) {
            return Err(RepoError::Ahead { site: current.name }.into());
        }
        Ok(())
    }

    /// Returns whether `newest`, from the site's listing, differs from `head` only because of a loss that has been reported.
    /// A site that serves the head but does not list it fails this: a recovery would find an older commit.
    pub(crate) async fn explains(&self, head: &Head, newest: Option<&str>) -> Result<bool, StateError> {
        if !head.may_follow(newest) {
            return Ok(false);
        }
        let known = Verification::read(self.state, self.record).await?;
        Ok(known.lost_head == Some(head.commit.name().to_string()))
    }

    /// Returns whether the site has an intact copy of a commit and of its manifests.
    pub(crate) async fn is_intact(&self, commit: &CommitReference) -> Result<bool, RepoError> {
        match Box::pin(Head::read(&self.repository, &commit.name)).await {
            Err(error) if error.is_damage() => Ok(false),
            read => read.map(|_| true),
        }
    }

    /// Opens the saved copy of a commit that the site has lost, if there is a usable one. Unless the site has a newer
    /// commit, raises the alert and uploads the copy. Also returns whether it did.
    pub(crate) async fn recover<E: From<StateError> + From<RepoError>>(
        &self,
        commit: &CommitReference,
        corrupt: Corrupt,
    ) -> Result<Option<(Head, bool)>, E> {
        let Self { state, record, repository } = self;
        let site = repository.site();
        let name = self.record_name(commit);
        let saved = state.read(move |view| view.record::<SavedCommit>(&name)).await?;
        let Some(SavedCommit(copy)) = saved.map(|stored| stored.value) else { return Ok(None) };
        let Some(head) = Box::pin(copy.open(repository, &commit.name)).await? else { return Ok(None) };
        let newest = Box::pin(repo::newest_commit(site, record.repository, repository.keys())).await?;
        if !head.may_follow(newest.as_deref()) {
            return Ok(Some((head, false)));
        }
        Box::pin(repo::check_owner(site, record.repository, record.generation)).await?;
        tracing::warn!(site = %record.name, commit = %commit.name, "the site has lost its newest commit");
        let note = |known: &mut Verification| known.lost_head = Some(commit.name.clone());
        Verification::update_by(*state, By::NODE, record, &note).await?;
        for error in Box::pin(copy.upload(site, corrupt)).await {
            // The next commit does not need it.
            tracing::warn!(site = %record.name, %error, "cannot rewrite a copy of the newest commit");
        }
        Ok(Some((head, true)))
    }

    fn record_name(&self, commit: &CommitReference) -> String {
        format!("{}/{}", self.record.repository, commit.number % 2)
    }
}
