//! Services for administrators. One type implements them all.

mod activity;
mod addresses;
mod alerts;
mod billing;
mod cluster;
mod diagnosis;
mod fsck;
mod jobs;
mod links;
mod nodes;
mod placement;
mod protection;
mod quotas;
mod redaction;
mod smb;

use std::sync::Arc;

use tonic::Request;
use types::Principal;
use wire::Failure;

use crate::daemon::{Daemon, Member};

/// Implements the services of this module.
pub struct AdminService {
    pub daemon: Arc<Daemon>,
}

impl AdminService {
    /// Returns the member that handles a request, the principal who has sent it, and its message.
    fn unpack<T>(&self, request: Request<T>) -> Result<(&Arc<Member>, Principal, T), Failure> {
        Ok((self.daemon.member()?, service::principal(&request)?, request.into_inner()))
    }
}
