//! Converts the state machine's results of changes into protocol messages. It knows users, groups and directories only by their
//! numbers, so their names are added to quota errors here.

use cluster::ClusterError;
use types::problem::{Problem, Span, Text};
use types::{Account, Lin, OperationError, Outcome};
use wire::{Failure, v1};

use crate::FileContext;

/// The state machine's results of a batch of changes.
pub type Outcomes = Vec<Result<Outcome, OperationError>>;

/// Converts results into messages. An error about an exceeded quota names its owner, unless the name cannot be read. `root` is
/// the root of the caller's export: paths are relative to it, and a directory outside it is not named.
pub async fn named_results(context: &FileContext, root: Lin, results: Outcomes) -> Vec<v1::ChangeResult> {
    let mut messages = Vec::with_capacity(results.len());
    for result in results {
        let named = match &result {
            Err(error @ OperationError::OverQuota { account, .. }) => {
                Box::pin(owner(context, root, *account)).await.ok().and_then(|owner| named(error, owner))
            }
            _ => None,
        };
        messages.push(named.unwrap_or_else(|| result.into()));
    }
    messages
}

fn named(error: &OperationError, owner: Text) -> Option<v1::ChangeResult> {
    let Problem { text, remedies, .. } = error.explain_quota(owner)?;
    let failure = Failure { message: text, remedies, ..Failure::from(error) };
    Some(v1::ChangeResult { result: Some(v1::change_result::Result::Error(failure.into())) })
}

async fn owner(context: &FileContext, root: Lin, account: Account) -> Result<Text, ClusterError> {
    let state = context.state.clone();
    let read = move |view: namespace::View| {
        let Account::Directory(lin) = account else {
            return Ok::<_, ClusterError>(Span::value(state.directory(&view)?.account_name(account)).into());
        };
        let paths = view.directory_path(root)?.zip(view.directory_path(lin)?);
        let path = paths.and_then(|(root, directory)| path_within(&root, &directory));
        Ok(path.map_or_else(|| "a directory that contains the export".into(), |path| Span::path(path).into()))
    };
    context.state.read_local(read).await
}

/// Returns the path of a directory as a client sees it whose export is at `root`, unless it is outside that.
fn path_within(root: &[u8], directory: &[u8]) -> Option<String> {
    let [root, directory] = [root, directory].map(|path| Vec::from_iter(types::path_components(path)));
    let names = directory.strip_prefix(root.as_slice())?.join(&b'/');
    Some(format!("/{}", String::from_utf8_lossy(&names).replace(char::is_control, "?")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn client_learns_no_path_outside_its_export() {
        assert_eq!(path_within(b"/", b"/Finance").as_deref(), Some("/Finance"));
        assert_eq!(path_within(b"/hr", b"/hr/pay/2026").as_deref(), Some("/pay/2026"));
        assert_eq!(path_within(b"/hr", b"/hr").as_deref(), Some("/"));
        assert_eq!(path_within(b"/hr/pay", b"/hr"), None);
        assert_eq!(path_within(b"/hr", b"/hrx/pay"), None);
    }
}
