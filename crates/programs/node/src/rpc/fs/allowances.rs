//! The node's part in allowances: granting them, and sparing the changes that they cover its own checks
//! (docs/protocols/access.md#allowances).

use cluster::{ClusterError, format_level};
use namespace::{Coverage, Need, View};
use types::{
    ALLOWANCE_FORMAT_LEVEL, AllowanceRequest, Change, FileOwner, Headroom, LeaseMode, Lin, Operation, Place,
    Reservation, SessionId,
};
use wire::v1;

use super::admission::{Admission, check, check_cached, denied};
use super::namespace::{check_space, client_changes};
use crate::daemon::Member;

/// Returns whether the cluster's format level permits allowances. A stale answer errs on the safe side.
pub fn are_enabled(member: &Member) -> Result<bool, ClusterError> {
    Ok(member.state.peek(|view| format_level::current(&view))? >= ALLOWANCE_FORMAT_LEVEL)
}

/// Answers a request for an allowance for an owner at `lin`.
pub async fn grant(
    member: &Member,
    admission: Admission,
    lin: Lin,
    owner: FileOwner,
    request: v1::AllowanceRequest,
) -> Result<v1::HeadroomResponse, ClusterError> {
    let v1::AllowanceRequest { session, generation, release, reserve, wanted_bytes, wanted_inodes } = request;
    let session = SessionId(session);
    admission.check_session(member, session).await?;
    if release {
        member.state.release_allowance(session, generation).await?;
    }
    let is_read_only = admission.export.as_ref().is_some_and(|export| export.read_only);
    if release || is_read_only || check_space(member, member.metadata_space.check_growth()).is_err() {
        return Ok(response(Coverage::Outdated, 0));
    }
    let terms = admission.terms();
    let mut space = 0;
    if reserve {
        check_cached(member, move |view| admission.authorize(view, lin, Need::Attributes)).await?;
        space = cluster::balance::pool_space(&member.state, &member.survey, lin).await?.free_bytes / 2;
    }
    let has_space = wanted_bytes <= space;
    let wanted = Headroom { bytes: wanted_bytes, inodes: wanted_inodes };
    let place = (reserve && has_space).then_some(Place { lin, owner, wanted });
    Ok(match member.state.grant_allowance(AllowanceRequest { session, generation, terms, place }).await? {
        Coverage::Granted(_) if !has_space => response(Coverage::Refused, space),
        coverage => response(coverage, space),
    })
}

fn response(coverage: Coverage, space: u64) -> v1::HeadroomResponse {
    let message = |Reservation { account, granted }| v1::QuotaReservation {
        account: account.to_string(),
        bytes: granted.bytes,
        inodes: granted.inodes,
    };
    let grant = match coverage {
        Coverage::Granted(reservations) => {
            let reservations = reservations.into_iter().map(message).collect();
            v1::AllowanceGrant { open: true, reserved: true, reservations }
        }
        Coverage::Refused => v1::AllowanceGrant { open: true, ..Default::default() },
        Coverage::Outdated => v1::AllowanceGrant::default(),
    };
    v1::HeadroomResponse { bytes: space, inodes: 0, grant: Some(grant) }
}

/// Makes requests for exclusive leases ask for nothing, which their senders take as a refusal.
pub fn withhold_exclusive_leases(requests: &mut [types::Request]) {
    for change in client_changes(requests) {
        if let Change::AcquireLeases { directories, mode: LeaseMode::Exclusive } = change {
            directories.clear();
        }
    }
}

/// Checks that requests continue a session's log, and that its allowance has enough left for those that are new.
pub async fn check_covered(
    member: &Member,
    session: SessionId,
    requests: &[types::Request],
) -> Result<(), ClusterError> {
    let cost = |request: &types::Request| match &request.operation {
        Operation::Logged(logged) => Some(Cost { index: logged.position.index, bytes: logged.change.written_bytes() }),
        _ => None,
    };
    let exceeded = move || denied(format!("the changes exceed the allowance of session {session}"));
    let costs: Vec<Cost> = requests.iter().map(cost).collect::<Option<_>>().ok_or_else(exceeded)?;
    let test = move |view: &View| {
        let allowance = view.allowance(session)?.ok_or_else(exceeded)?;
        let next = allowance.next.index;
        let new = || costs.iter().filter(move |cost| cost.index >= next);
        // Requests that ran ahead of the log would all be compared with the same remainder.
        let is_covered = costs.first().is_none_or(|first| first.index <= next)
            && new().count() as u64 <= allowance.changes
            && new().map(|cost| cost.bytes).sum::<u64>() <= allowance.bytes;
        if is_covered { Ok(()) } else { Err(exceeded()) }
    };
    check(member, test).await
}

/// What the change at a position of the log takes from an allowance.
#[derive(Clone, Copy)]
struct Cost {
    index: u64,
    bytes: u64,
}
