//! The methods of the gRPC service `Shares`. Every change is one conditional, audited update of records.

mod links;
mod slots;

use auth::Caller;
use cluster::net::Survey;
use cluster::{ClusterError, ReplicatedState};
use control::{By, State};
use namespace::View;
use runtime::{Clock, Seed};
use types::problem::Problem;
use types::{Condition, Directory, ErrorKind, Principal, RecordUpdate, Stored, Timestamp};
use wire::{ErrorCode, Failure};

use crate::figures::Figures;
use crate::link::{Account, Link, current_time};
use crate::token;

type Result<T, E = ClusterError> = std::result::Result<T, E>;

/// Manages links and their sponsor slots, on any node.
///
/// # Errors
/// Every method fails without a quorum, and for an invalid request. The links of other users are reported to a client as
/// missing.
pub struct Links {
    /// The replicated state.
    pub state: ReplicatedState,
    /// Finds a node that has a listener.
    pub survey: Survey,
    /// The public URL of this node's listener, if it has one.
    pub url: Option<String>,
    /// Decides what has expired.
    pub clock: Clock,
    /// The source of tokens.
    pub seed: Seed,
}

/// The caller of a method.
#[derive(Clone)]
pub struct Actor {
    principal: Principal,
    account: Option<Account>,
}

impl Actor {
    /// Describes a caller, whom the audit log names `principal`.
    pub fn new(principal: Principal, caller: Option<&Caller>) -> Self {
        let account = match caller {
            Some(Caller::User { name, generation, .. }) => {
                Some(Account { name: name.clone(), generation: *generation })
            }
            _ => None,
        };
        Self { principal, account }
    }

    const fn is_client(&self) -> bool {
        matches!(self.principal, Principal::Client(_))
    }

    fn may_manage(&self, link: &Link) -> bool {
        !self.is_client() || link.account == self.account
    }

    /// Finds a link by its ID or URL. Errors do not repeat the text, which may hold a token.
    fn find(&self, view: &View, link: &str) -> Result<Stored<Link>> {
        let id = token::parse_id(link).ok_or_else(|| invalid("expected the ID of a link, or its URL"))?;
        let found = view.record::<Link>(&id)?.filter(|link| self.may_manage(&link.value));
        found.ok_or_else(|| failure(ErrorKind::NotFound, ErrorCode::NoShare, format!("link {id} does not exist")))
    }
}

/// A view of the state, with its accounts and the time.
#[derive(Clone, Copy)]
struct Present<'a> {
    view: &'a View,
    accounts: &'a Directory,
    now: Timestamp,
}

impl Links {
    /// Performs a linearizable read.
    async fn read<T: Send + 'static>(&self, read: impl FnOnce(Present<'_>) -> Result<T> + Send + 'static) -> Result<T> {
        let state = self.state.clone();
        let clock = self.clock.clone();
        let read = move |view| {
            read(Present { view: &view, accounts: &*state.directory(&view)?, now: current_time(&view, &clock) })
        };
        self.state.read(read).await
    }

    /// Reads a link, lets `change` modify it, and stores it together with the update that `change` returns.
    async fn change<T: Send + 'static>(
        &self,
        actor: Actor,
        link: String,
        change: impl FnOnce(Present<'_>, &mut Stored<Link>) -> Result<(RecordUpdate, T)> + Clone + Send + Sync + 'static,
    ) -> Result<T> {
        let by = By::principal(actor.principal.clone());
        let (state, clock) = (self.state.clone(), self.clock.clone());
        let prepare = move |view: &View| -> Result<(RecordUpdate, T)> {
            let mut link = actor.find(view, &link)?;
            let present = Present { view, accounts: &*state.directory(view)?, now: current_time(view, &clock) };
            let (update, response) = change(present, &mut link)?;
            Ok((update.put(&link.name, &link.value, Condition::Unchanged(link.modified)), response))
        };
        <dyn State>::transact(&self.state, by, prepare, Ok).await
    }
}

fn figures(view: &View, id: &str) -> Result<Figures> {
    Ok(view.record::<Figures>(id)?.map(|stored| stored.value).unwrap_or_default())
}

fn failure(kind: ErrorKind, code: ErrorCode, message: impl Into<Problem>) -> ClusterError {
    Failure::explained(kind, code, message).into()
}

fn invalid(message: impl Into<Problem>) -> ClusterError {
    failure(ErrorKind::InvalidRequest, ErrorCode::InvalidSetting, message)
}
