//! The `Accounts` service: users and groups.

use std::sync::Arc;

use namespace::View;
use service::{Provider, principal, too_many};
use tonic::{Request, Response};
use types::{Action, Condition, RecordUpdate, SignInPolicy};
use wire::v1::accounts_server::Accounts;
use wire::{Page, RpcResult, v1};

use crate::catalog::Catalog;
use crate::{AccountContext, Editor, Result, access, listing};

/// The most items in each list of a `ResolveRequest`.
const RESOLVED_MAX: usize = 1000;

/// The handlers of the `Accounts` and `Users` gRPC services.
pub struct AccountsService(pub Arc<dyn Provider<AccountContext>>);

impl AccountsService {
    /// Runs `query` on the current accounts, which are read linearizably, and returns its result as the response.
    async fn query_accounts<T: Send + 'static>(
        &self,
        query: impl FnOnce(&View, &Catalog) -> Result<T> + Send + 'static,
    ) -> RpcResult<T> {
        let context = self.0.context()?;
        let state = context.state.clone();
        let now = context.now();
        Ok(Response::new(context.state.read(move |view| query(&view, &Catalog::read(&state, &view, now)?)).await?))
    }

    async fn describe_account(&self, name: String) -> RpcResult<v1::UserAccount> {
        self.query_accounts(move |_, catalog| Ok(listing::account(catalog, &catalog.find(&name)?))).await
    }
}

#[tonic::async_trait]
impl Accounts for AccountsService {
    async fn create_account(&self, request: Request<v1::CreateAccountRequest>) -> RpcResult<v1::UserAccount> {
        let editor = Editor::new(self.0.context()?, &request)?;
        let name = request.get_ref().name.clone();
        Box::pin(editor.create(request.into_inner())).await?;
        self.describe_account(name).await
    }

    async fn import_accounts(
        &self,
        request: Request<v1::ImportAccountsRequest>,
    ) -> RpcResult<v1::ImportAccountsResponse> {
        let editor = Editor::new(self.0.context()?, &request)?;
        Ok(Response::new(Box::pin(editor.import(request.into_inner())).await?))
    }

    async fn update_account(&self, request: Request<v1::UpdateAccountRequest>) -> RpcResult<v1::UserAccount> {
        let editor = Editor::new(self.0.context()?, &request)?;
        let request = request.into_inner();
        Box::pin(editor.update(&request)).await?;
        self.describe_account(request.name).await
    }

    async fn get_account(&self, request: Request<v1::AccountName>) -> RpcResult<v1::UserAccount> {
        self.describe_account(request.into_inner().name).await
    }

    async fn get_access(&self, request: Request<v1::AccountName>) -> RpcResult<v1::AccountAccess> {
        let name = request.into_inner().name;
        let context = self.0.context()?;
        let (state, now) = (context.state.clone(), context.now());
        let read = move |view: View| {
            let catalog = Catalog::read(&state, &view, now)?.recall(&view, Some(&name))?;
            access::report(&view, &catalog, &name)
        };
        Ok(Response::new(context.state.read(read).await?))
    }

    async fn list_accounts(&self, request: Request<v1::ListAccountsRequest>) -> RpcResult<v1::ListAccountsResponse> {
        let v1::ListAccountsRequest { page_size, page_token, filter } = request.into_inner();
        let page = Page::new(page_size, &page_token)?;
        self.query_accounts(move |view, catalog| listing::accounts(view, catalog, &page, &filter)).await
    }

    async fn delete_account(&self, request: Request<v1::AccountName>) -> RpcResult<v1::AccountDeleted> {
        let editor = Editor::new(self.0.context()?, &request)?;
        Box::pin(editor.delete(&request.into_inner().name)).await?;
        Ok(Response::new(v1::AccountDeleted {}))
    }

    async fn set_password(&self, request: Request<v1::SetPasswordRequest>) -> RpcResult<v1::UserAccount> {
        let editor = Editor::new(self.0.context()?, &request)?;
        let v1::SetPasswordRequest { name, password } = request.into_inner();
        Box::pin(editor.set_password(&name, password)).await?;
        self.describe_account(name).await
    }

    async fn create_group(&self, request: Request<v1::CreateGroupRequest>) -> RpcResult<v1::Group> {
        let editor = Editor::new(self.0.context()?, &request)?;
        let request = request.into_inner();
        Box::pin(editor.create_group(&request)).await?;
        self.query_accounts(move |_, catalog| listing::local_group(catalog, request.name)).await
    }

    async fn list_groups(&self, request: Request<v1::ListAccountsRequest>) -> RpcResult<v1::ListGroupsResponse> {
        let v1::ListAccountsRequest { page_size, page_token, filter } = request.into_inner();
        let page = Page::new(page_size, &page_token)?;
        self.query_accounts(move |view, catalog| listing::groups(view, catalog, &page, &filter)).await
    }

    async fn delete_group(&self, request: Request<v1::AccountName>) -> RpcResult<v1::AccountDeleted> {
        let editor = Editor::new(self.0.context()?, &request)?;
        Box::pin(editor.delete_group(&request.into_inner().name)).await?;
        Ok(Response::new(v1::AccountDeleted {}))
    }

    async fn resolve(&self, request: Request<v1::ResolveRequest>) -> RpcResult<v1::ResolveResponse> {
        let request = request.into_inner();
        let v1::ResolveRequest { uids, gids, users, groups } = &request;
        let lengths = [("uids", uids.len()), ("gids", gids.len()), ("users", users.len()), ("groups", groups.len())];
        if let Some((field, length)) = lengths.into_iter().find(|(_, length)| *length > RESOLVED_MAX) {
            return Err(too_many(field, length).into());
        }
        let context = self.0.context()?;
        let state = context.state.clone();
        let directory = context.state.read(move |view| state.directory(&view)).await?;
        Ok(Response::new(listing::resolve(&directory, request)))
    }

    async fn get_sign_in_policy(&self, _: Request<v1::GetSignInPolicyRequest>) -> RpcResult<v1::SignInPolicy> {
        let stored = self.0.context()?.state.read(|view| view.record::<SignInPolicy>(SignInPolicy::NAME)).await?;
        Ok(Response::new(v1::SignInPolicy { requires_code: stored.is_some_and(|stored| stored.value.requires_code) }))
    }

    async fn set_sign_in_policy(&self, request: Request<v1::SignInPolicy>) -> RpcResult<v1::SignInPolicy> {
        let context = self.0.context()?;
        let principal = principal(&request)?;
        let requires_code = request.into_inner().requires_code;
        let event = if requires_code { "one-time codes are required" } else { "one-time codes are optional" };
        let update = RecordUpdate::default().put(SignInPolicy::NAME, &SignInPolicy { requires_code }, Condition::Any);
        context.state.propose_for(principal, update.audited(Action::SetSignInPolicy, event).into()).await?;
        // Wait until this node has applied the policy, because a sign-in reads its own copy of the state.
        context.revocations.catch_up().await?;
        Ok(Response::new(v1::SignInPolicy { requires_code }))
    }
}
