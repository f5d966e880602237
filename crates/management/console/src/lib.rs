//! The web console: server-rendered pages over the node's gRPC API (docs/protocols/management.md#console-rights).
//!
//! The console has no privileges of its own. `holdfast console` asks the [`Console`] service for a one-time link, which
//! a browser exchanges for a session. Pages then call the API in the same process as the user who asked for the link, so
//! authorization and the audit log are those of the CLI. A user who has a password can also sign in with that.
//!
//! - `service` starts the listener and issues `links`; `login` redeems them, and opens `sessions`.
//! - `setup` has the form with which a node that has no cluster gets one.
//! - `guard` checks every request: host, session, origin and CSRF token.
//! - `problem` words errors, alerts and notes. Commands and their options appear only inside `ui::shell`.
//! - `pages` has a module for each tab of the `navigation`. A handler receives a `Page` and builds on `ui`.

mod chart;
mod config;
mod error;
mod form;
mod guard;
mod import;
mod layout;
mod links;
mod login;
mod navigation;
mod page;
mod pages;
mod presets;
mod problem;
mod prompts;
mod service;
mod sessions;
mod setup;
mod ui;

pub use config::Config;
use error::{PageError, PageResult, Result};
pub use import::{DiskImporter, ImportOutcome, ImportRequest};
pub use login::{PasswordSignIn, SignInStep};
use page::Page;
pub use prompts::{CodePrompt, PasswordPrompt};
use service::App;
pub use service::{Console, Environment, StartError, host_of};
