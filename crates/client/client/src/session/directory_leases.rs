//! Directory leases: the change log, recalls and allowances.
//!
//! These requests bypass the session's sequence window and request limit. Those can be exhausted by changes that wait for
//! another client's lease, while that client waits for this one's log.

use std::time::Duration;

use prost::Message as _;
use types::{
    Change, FileOwner, Headroom, Lin, LogPosition, Place, Precondition, Recall, ResumedLog, SessionId, Timestamp,
};
use wire::{ErrorCode, InvalidMessage, v1};

use crate::connection::uploads::UploadSize;
use crate::error::{check_count, checked};
use crate::{ChangeResult, Client, ClientError, Result, Session};

/// The answer to [`Session::poll_recalls`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Recalls {
    /// The current epoch of the session's leases. All leases of earlier epochs are lost.
    pub epoch: u64,
    /// Up to 1,024 outstanding recalls. Each is reported until its release has been applied.
    pub recalls: Vec<Recall>,
    /// The version of the access lists, which the client must have before it answers the recalls.
    pub access_version: u64,
}

/// A change for [`Session::replay_logged`].
#[derive(Clone, Debug)]
pub struct ReplayedChange {
    /// When it was made.
    pub time: Timestamp,
    /// The change.
    pub change: Change,
    /// What it expects to find. A change without one ends the replay.
    pub precondition: Option<Precondition>,
}

impl ReplayedChange {
    fn into_message(self) -> Result<v1::TimedChange, InvalidMessage> {
        let precondition = self.precondition.map(|expected| v1::ReplayPrecondition {
            source: expected.source.map_or(0, Lin::get),
            replaced: expected.replaced.map_or(0, Lin::get),
            unchanged: expected.is_unchanged,
            uncontested: expected.is_uncontested,
        });
        Ok(v1::TimedChange { time: Some(self.time.into()), change: Some(self.change.try_into()?), precondition })
    }
}

impl Session {
    /// Applies the changes of the session's log that start at `position`, in one request of at most 1,024 changes and 4 MiB.
    /// Each comes with the time at which it was made.
    ///
    /// The changes are divided among `requesters` if there are any. That needs a connection to a node's own socket.
    ///
    /// Returns the results up to and including the first rejection, whose position remains free. A change that has been
    /// applied before, as after a lost response, yields [`types::Outcome::Done`] instead of its outcome.
    ///
    /// # Errors
    /// Fails if the session has expired, or if no node responds, in which case any prefix may have been applied. Fails
    /// without applying anything if the node does not admit one of the requesters.
    pub async fn apply_logged(
        &self,
        requesters: Vec<v1::LogRequester>,
        position: LogPosition,
        changes: Vec<(Timestamp, Change)>,
    ) -> Result<Vec<ChangeResult>> {
        let plain = |(time, change)| ReplayedChange { time, change, precondition: None };
        self.send_log(requesters, position, changes.into_iter().map(plain).collect()).await
    }

    /// Like [`Self::apply_logged`], for the changes that follow [`Self::resume_log`]. They need no leases.
    ///
    /// # Errors
    /// As for [`Self::apply_logged`].
    pub async fn replay_logged(
        &self,
        position: LogPosition,
        changes: Vec<ReplayedChange>,
    ) -> Result<Vec<ChangeResult>> {
        self.send_log(Vec::new(), position, changes).await
    }

    async fn send_log(
        &self,
        requesters: Vec<v1::LogRequester>,
        position: LogPosition,
        changes: Vec<ReplayedChange>,
    ) -> Result<Vec<ChangeResult>> {
        let action = "apply logged changes";
        let changes = checked(action, changes.into_iter().map(ReplayedChange::into_message).collect())?;
        let session = self.id().0;
        let LogPosition { epoch, index } = position;
        let put_nodes = self.shared.blocks.put_nodes();
        let request = v1::ApplyLogRequest { session, epoch, index, changes, requesters, put_nodes };
        let send = send_data!(request);
        let sent = self.shared.lease.now();
        let length = request.encoded_len() as u64;
        let upload = self.client().router().uploads.start(UploadSize { plain: length, sent: length });
        let response = self.client().router().call(action, send).await.map_err(|error| self.or_expired(error))?;
        upload.finish(0);
        let results: Vec<_> = checked(action, response.results.into_iter().map(ChangeResult::try_from).collect())?;
        let rejected = results.iter().position(Result::is_err);
        let count = request.changes.len();
        check_count(action, results.len(), rejected.map_or(count, |index| count.min(index + 1)))?;
        match results.last() {
            Some(Err(failure)) if failure.code == ErrorCode::NoSession => {
                return Err(ClientError::SessionExpired { action, session: self.id() });
            }
            Some(Ok(_)) => self.shared.lease.renew(sent),
            _ => {}
        }
        Ok(results)
    }

    /// Gives up all leases, and ends an `epoch` of `previous` unless it has already ended. `previous` is this session, or an
    /// expired one that it replaces. This session takes over the reserved LINs, and can then replay the changes that the
    /// epoch has not applied.
    pub async fn resume_log(&self, previous: SessionId, epoch: u64) -> Result<ResumedLog> {
        let request = v1::ResetLeasesRequest { session: self.id().0, epoch, previous_session: Some(previous.0) };
        let response = call!(self.client(), "resume the change log", leases.reset(request)).await;
        let v1::ResetLeasesResponse { epoch, applied, detects_contests } =
            response.map_err(|error| self.or_expired(error))?;
        Ok(ResumedLog { epoch, applied, detects_contests })
    }

    /// Returns the outstanding recalls, waiting up to a second for one. The answer is no older than the call.
    pub async fn poll_recalls(&self) -> Result<Recalls> {
        let request = v1::PollRecallsRequest { session: self.id().0 };
        let response = call!(self.client(), "poll for recalls", leases.poll_recalls(request)).await;
        let v1::PollRecallsResponse { epoch, recalls, access_version } =
            response.map_err(|error| self.or_expired(error))?;
        Ok(Recalls { epoch, access_version, recalls: recalls.into_iter().map(Into::into).collect() })
    }

    /// Asks for the allowance `generation`, and for room at a place. A new generation replaces the current one, all of whose
    /// changes must have been committed. The response has no grant if the cluster has no allowances.
    ///
    /// # Errors
    /// `NotFound` if the place does not exist.
    pub async fn request_allowance(&self, generation: u64, place: Option<Place>) -> Result<v1::HeadroomResponse> {
        let Place { lin, owner, wanted } = place.unwrap_or_else(|| Place {
            lin: self.client().root_directory(),
            owner: FileOwner { uid: 0, gid: 0 },
            wanted: Headroom::default(),
        });
        let allowance = v1::AllowanceRequest {
            session: self.id().0,
            generation,
            release: false,
            reserve: place.is_some(),
            wanted_bytes: wanted.bytes,
            wanted_inodes: wanted.inodes,
        };
        let request = v1::HeadroomRequest { lin: lin.0, uid: owner.uid, gid: owner.gid, allowance: Some(allowance) };
        call!(self.client(), "request an allowance", leases.headroom(request)).await
    }

    /// Returns how long changes may be accepted after an allowance was confirmed: one session lease, or `None` for no limit.
    pub fn allowance_period(&self) -> Option<Duration> {
        self.shared.lease.length()
    }

    /// Returns the allowance that precedes `generation`, all of whose changes must have been committed.
    pub async fn release_allowance(&self, generation: u64) -> Result<()> {
        let allowance = v1::AllowanceRequest { session: self.id().0, generation, release: true, ..Default::default() };
        let lin = self.client().root_directory().0;
        let request = v1::HeadroomRequest { lin, allowance: Some(allowance), ..Default::default() };
        call!(self.client(), "return the allowance", leases.headroom(request)).await.map(drop)
    }

    fn or_expired(&self, error: ClientError) -> ClientError {
        match error {
            ClientError::Rejected { action, failure } if failure.code == ErrorCode::NoSession => {
                ClientError::SessionExpired { action, session: self.id() }
            }
            other => other,
        }
    }
}

impl Client {
    /// Makes later reads of this client and its clones on behalf of `session`, so that they do not recall its leases.
    pub fn read_as(&self, session: SessionId) {
        *self.router().reading_session.lock() = Some(session);
    }

    /// Returns what an owner can still write at a file or directory, within all quotas and the pool's free space. It
    /// is zero while the node refuses new metadata, and while the usage of a new quota is being counted.
    ///
    /// # Errors
    /// `NotFound` if the inode does not exist.
    pub async fn headroom(&self, lin: Lin, owner: FileOwner) -> Result<Headroom> {
        let request = v1::HeadroomRequest { lin: lin.0, uid: owner.uid, gid: owner.gid, allowance: None };
        let v1::HeadroomResponse { bytes, inodes, .. } =
            call!(self, "get the free space", leases.headroom(request)).await?;
        Ok(Headroom { bytes, inodes })
    }

    /// Tells the cluster that a mount has rescued changes or had conflicts, which raises an alert.
    pub async fn report_loss(&self, report: v1::ReportLossRequest) -> Result<()> {
        call!(self, "report the lost changes", leases.report_loss(report)).await.map(drop)
    }

    /// Returns whether the alert that [`Self::report_loss`] has raised for a mount has been dismissed.
    pub async fn is_loss_dismissed(&self, mount: String) -> Result<bool> {
        let query = v1::ReportLossRequest { queried_mount: mount, ..Default::default() };
        Ok(call!(self, "ask about the lost changes", leases.report_loss(query)).await?.dismissed)
    }

    /// Lists all directory leases, without recalling any.
    ///
    /// # Errors
    /// `Denied` unless the client is an administrator.
    pub async fn leases(&self) -> Result<Vec<v1::Lease>> {
        let mut leases: Vec<v1::Lease> = Vec::new();
        loop {
            let request = v1::ListLeasesRequest { after: leases.last().map_or(0, |lease| lease.directory) };
            let page = call!(self, "list the leases", leases.list(request)).await?.leases;
            if page.last().is_none_or(|lease| lease.directory <= request.after) {
                return Ok(leases);
            }
            leases.extend(page);
        }
    }
}
