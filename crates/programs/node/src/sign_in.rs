//! Connects the console's sign-in forms to the `accounts` crate. Neither crate depends on the other.

use std::net::IpAddr;
use std::sync::Arc;

use accounts::{AccountContext, PendingCode, SignInOutcome, SmbPassword};
use auth::Delegation;
use console::{CodePrompt, PasswordPrompt, PasswordSignIn, SignInStep};
use service::Provider;
use types::Principal;
use wire::Failure;

/// Checks the passwords that the console receives.
pub struct SignIn(pub Arc<dyn Provider<AccountContext>>);

/// A sign-in that waits for the user to answer a second form.
struct Prompt<T> {
    accounts: Arc<dyn Provider<AccountContext>>,
    pending: T,
}

#[tonic::async_trait]
impl PasswordSignIn for SignIn {
    fn is_enabled(&self) -> bool {
        self.0.context().is_ok_and(|accounts| accounts.has_passwords())
    }

    fn check_new(&self, name: &str, password: &str) -> Result<(), Failure> {
        service::check_name("user", name)?;
        accounts::check_password(name, password)
    }

    async fn sign_in(&self, name: String, password: String, address: IpAddr) -> Result<SignInStep, Failure> {
        let accounts = Arc::clone(&self.0);
        Ok(match self.0.context()?.sign_in(name, password, address).await? {
            SignInOutcome::Done(delegation) => SignInStep::Done(delegation),
            SignInOutcome::Code(pending) => SignInStep::Code(Arc::new(Prompt { accounts, pending: *pending })),
            SignInOutcome::WithoutRole(pending) => SignInStep::WithoutRole(Arc::new(Prompt { accounts, pending })),
        })
    }
}

#[tonic::async_trait]
impl CodePrompt for Prompt<PendingCode> {
    fn user(&self) -> &str {
        self.pending.user()
    }

    fn new_key(&self) -> Option<String> {
        self.pending.new_key()
    }

    async fn answer(&self, code: String, address: IpAddr) -> Result<Delegation, Failure> {
        self.pending.answer(self.accounts.context()?, code, address).await
    }
}

#[tonic::async_trait]
impl PasswordPrompt for Prompt<SmbPassword> {
    fn user(&self) -> &str {
        self.pending.user()
    }

    fn principal(&self) -> Principal {
        self.pending.principal()
    }

    async fn change(&self, new: String) -> Result<(), Failure> {
        self.pending.change(self.accounts.context()?, new).await
    }
}
