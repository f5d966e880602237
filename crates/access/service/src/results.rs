//! Converts the state machine's results of changes into protocol messages. It knows users and groups only by their IDs,
//! so their names are added to quota errors here.

use types::{Account, Directory, OperationError, Outcome};
use wire::{Failure, v1};

use crate::FileContext;

/// The state machine's results of a batch of changes.
pub type Outcomes = Vec<Result<Outcome, OperationError>>;

/// Converts results into messages. In an error about an exceeded quota, the UID or GID is replaced by its name, unless
/// the accounts cannot be read.
pub async fn named_results(context: &FileContext, results: Outcomes) -> Vec<v1::ChangeResult> {
    let mut directory = None;
    if results.iter().any(|result| result.as_ref().err().and_then(quota_owner).is_some()) {
        let state = context.state.clone();
        directory = context.state.read_local(move |view| state.directory(&view)).await.ok();
    }
    results.into_iter().map(|result| named(result, directory.as_deref())).collect()
}

fn named(result: Result<Outcome, OperationError>, directory: Option<&Directory>) -> v1::ChangeResult {
    if let (Err(error), Some(directory)) = (&result, directory)
        && let Some(account) = quota_owner(error)
    {
        let mut failure = Failure::from(error);
        failure.message = error.to_string().replacen(&account.to_string(), &directory.account_name(account), 1).into();
        return v1::ChangeResult { result: Some(v1::change_result::Result::Error(failure.into())) };
    }
    result.into()
}

const fn quota_owner(error: &OperationError) -> Option<Account> {
    match error {
        OperationError::OverQuota { account: account @ (Account::User(_) | Account::Group(_)), .. } => Some(*account),
        _ => None,
    }
}
