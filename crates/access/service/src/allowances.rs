//! Grants allowances, and checks that buffered changes stay within them (docs/protocols/access.md#allowances).
//!
//! An *allowance* is room in the quotas that is reserved for one session. A mount buffers changes only within it, so
//! the cluster never has to reject a change that the mount has reported as successful. Changes that it covers are
//! therefore accepted even if metadata space is low, or the settings of the export have changed.

use namespace::{Coverage, Need, View};
use types::{
    Account, AllowanceRequest, Change, Credentials, ExportTerms, FileKind, FileOwner, Headroom, LeaseMode, Lin,
    Operation, Place, Reservation, SessionId,
};
use wire::v1;

use super::admission::{Admission, check, check_cached, denied};
use super::namespace::{check_space, client_changes};
use crate::{FileContext, Result};

/// Opens, extends or releases a session's allowance. A reservation is made in the quotas that apply to a file of
/// `owner` at the inode `lin`.
pub async fn grant(
    context: &FileContext,
    admission: Admission,
    lin: Lin,
    owner: FileOwner,
    request: v1::AllowanceRequest,
) -> Result<v1::HeadroomResponse> {
    let v1::AllowanceRequest { session, generation, release, reserve, wanted_bytes, wanted_inodes } = request;
    let session = SessionId(session);
    admission.check_session(context, session).await?;
    if release {
        context.state.release_allowance(session, generation).await?;
    }
    let is_read_only = admission.export.as_ref().is_some_and(|export| export.read_only);
    if release || is_read_only || check_space(context, context.metadata_space.check_growth()).is_err() {
        return Ok(response(Coverage::Outdated, 0));
    }
    let terms = admission.terms();
    let mut space = 0;
    let mut is_permitted = true;
    if reserve {
        is_permitted = check_cached(context, move |view| may_reserve(view, &admission, lin, owner)).await?;
        space = cluster::balance::pool_space(&context.survey, lin).await?.free_bytes / 2;
    }
    let is_grantable = is_permitted && wanted_bytes <= space;
    let wanted = Headroom { bytes: wanted_bytes, inodes: wanted_inodes };
    let place = (reserve && is_grantable).then_some(Place { lin, owner, wanted });
    Ok(match context.state.grant_allowance(AllowanceRequest { session, generation, terms, place }).await? {
        Coverage::Granted(_) if !is_grantable => response(Coverage::Refused, space),
        coverage => response(coverage, space),
    })
}

/// Returns whether the caller could itself write files of `owner` at `lin`. Otherwise it must not reserve room in their
/// quotas, because the other users of a quota have to wait while a reservation is taken back.
fn may_reserve(view: &View, admission: &Admission, lin: Lin, owner: FileOwner) -> Result<bool> {
    admission.authorize(view, lin, Need::Attributes)?;
    let Some(mut terms) = admission.terms() else { return Ok(true) };
    // If the certificate fixes the credentials, use those of the subject, which also has the groups of the account with
    // that UID.
    terms.run_as = terms.run_as.and(admission.subject.as_ref().map(|subject| subject.credentials.clone()));
    // A reservation also takes room in the directory's quota, so it requires write permission. That is not checked for
    // a client that chooses its own credentials, because it could claim to be the directory's owner anyway.
    if terms.run_as.is_some() && admission.authorize(view, lin, Need::Write).is_err() {
        return Ok(false);
    }
    let is_foreign = |account| !may_act_as(&terms, account) && view.quota(account).is_ok();
    if !is_foreign(Account::User(owner.uid)) && !is_foreign(Account::Group(owner.gid)) {
        return Ok(true);
    }
    // A write is charged to the file's owner, whoever makes it.
    let file = view.attributes(lin)?;
    Ok(file.kind == FileKind::File && file.owner() == owner && admission.authorize(view, lin, Need::Write).is_ok())
}

/// Returns whether a client with these export settings can act as the user, or as a member of the group, that `account`
/// names.
fn may_act_as(terms: &ExportTerms, account: Account) -> bool {
    let (Account::User(id) | Account::Group(id)) = account else { return true };
    let asserted = terms.run_as.clone().unwrap_or_else(|| Credentials::new(id, id));
    let who = if terms.root_squash { asserted.squashed() } else { asserted };
    who.is_root() || if matches!(account, Account::User(_)) { who.uid == id } else { who.is_in_group(id) }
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

/// Empties the requests for exclusive leases, which the client treats as a refusal. A client that has no valid
/// allowance must not get one, because it would buffer changes that the cluster might reject.
pub fn withhold_exclusive_leases(requests: &mut [types::Request]) {
    for change in client_changes(requests) {
        if let Change::AcquireLeases { directories, mode: LeaseMode::Exclusive } = change {
            directories.clear();
        }
    }
}

/// Checks that `requests` continue the session's log of buffered changes without a gap, and that its allowance has
/// enough changes and bytes left for those that have not been applied yet.
pub async fn check_covered(context: &FileContext, session: SessionId, requests: &[types::Request]) -> Result<()> {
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
        // A gap is refused, because several requests that are ahead of the log would each be compared with the same
        // remaining allowance.
        let is_covered = costs.first().is_none_or(|first| first.index <= next)
            && new().count() as u64 <= allowance.changes
            && new().map(|cost| cost.bytes).sum::<u64>() <= allowance.bytes;
        if is_covered { Ok(()) } else { Err(exceeded()) }
    };
    check(context, test).await
}

/// The bytes that one buffered change takes from an allowance, with the change's index in its session's log.
#[derive(Clone, Copy)]
struct Cost {
    index: u64,
    bytes: u64,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn client_acts_only_as_the_identities_that_its_terms_allow() {
        let allowed = |root_squash, run_as| {
            let terms = ExportTerms { export: "home".to_owned(), root: Lin::ROOT, root_squash, run_as };
            let accounts = [Account::User(0), Account::User(1), Account::User(2), Account::Group(0), Account::Group(3)];
            accounts.map(|account| may_act_as(&terms, account))
        };
        assert_eq!(allowed(false, None), [true; 5]);
        assert_eq!(allowed(true, None), [false, true, true, false, true]);
        let pinned = Credentials { uid: 1, gid: 2, groups: vec![3] };
        assert_eq!(allowed(false, Some(pinned)), [false, true, false, false, true]);
        assert_eq!(allowed(false, Some(Credentials::ROOT)), [true; 5]);
        assert_eq!(allowed(true, Some(Credentials::ROOT)), [false; 5]);
    }
}
