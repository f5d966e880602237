//! Plans the change of an account's role. Certificates and console sessions carry the role, so a change starts a new generation
//! of the user, which ends them.

use auth::Caller;
use namespace::View;
use types::{Action, Condition, RecordUpdate, Timestamp, User, UserRole};

use crate::Result;
use crate::account::Account;
use crate::plan::invalid;
use crate::users::{add_certifier, revocation, user_name};

/// Returns the next generation of the user of `account`, which keeps the end date and the certifiers of a valid one.
pub fn successor(view: &View, caller: &Caller, account: &Account, role: UserRole, now: Timestamp) -> Result<User> {
    let mut user = User::new(account.name.clone(), role, auth::USER_CERTIFICATE_LIFETIME);
    user.generation = account.role.as_ref().map_or(user.generation, |old| old.value.generation.saturating_add(1));
    if let Some(current) = account.active_role(now) {
        let User { lifetime_seconds, ends, certified_by, .. } = current.value.clone();
        user = User { lifetime_seconds, ends, certified_by, ..user };
    }
    add_certifier(view, caller, &mut user, now)?;
    Ok(user)
}

/// Fails unless `caller` may replace the `current` role of `account` by `wanted`.
pub fn check(caller: &Caller, account: &Account, current: Option<UserRole>, wanted: Option<UserRole>) -> Result<()> {
    let name = account.name.as_str();
    if [current, wanted].contains(&Some(UserRole::Client)) {
        return Err(invalid("the role client belongs to a certificate: create or revoke that instead"));
    }
    // Thus the last admin stays one.
    if user_name(caller) == Some(name) {
        return Err(invalid("you cannot change your own role: ask another admin"));
    }
    if wanted.is_none() && account.identity.is_none() {
        return Err(invalid(format!("user {name} has nothing but its role: delete the user instead")));
    }
    Ok(())
}

/// Returns the writes that make `successor` the user of `account`, or revoke its role if there is none.
pub fn replacement(account: &Account, successor: Option<&User>) -> RecordUpdate {
    let update = match (successor, &account.role) {
        // Unconditional, like a revocation, which the user must not be able to defeat by renewing continuously.
        (Some(user), Some(old)) if !old.value.revoked => RecordUpdate::default().put(&user.name, user, Condition::Any),
        (Some(user), old) => RecordUpdate::default().put(&user.name, user, Condition::as_read(old.as_ref())),
        (None, old) => old.clone().map(|old| revocation(old).0).unwrap_or_default(),
    };
    let role = successor.map_or("no role", |user| user.role.name());
    update.audited(Action::UpdateUser, format!("{}: {role}", account.name))
}
