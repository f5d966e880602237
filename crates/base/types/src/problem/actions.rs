//! Every action that a remedy can advise. The names are part of the API, so they never change.

use std::fmt::Display;

use super::{Definition, Kind, Means, Parameter, Remedy, Span};

/// Defines [`Action`], and a constructor of [`Remedy`] for each one. The constructor's name is the action's stable name.
macro_rules! actions {
    ($(
        $variant:ident = $name:ident($($parameter:ident: $kind:ident),*), $description:literal, $means:expr
        $(, destructive: $is_destructive:literal)? $(, guide: $guide:literal)?;
    )+) => {
        /// Something that an administrator can do about a problem.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub enum Action {
            $(#[doc = $description] $variant,)+
        }

        impl Action {
            /// All actions.
            pub const ALL: &[Self] = &[$(Self::$variant),+];

            /// Returns what the action does, and how.
            pub fn definition(self) -> Definition {
                match self {
                    $(Self::$variant => Definition {
                        name: stringify!($name),
                        parameters: &[$(Parameter { name: stringify!($parameter), kind: Kind::$kind }),*],
                        description: $description,
                        means: $means,
                        is_destructive: false $(| $is_destructive)?,
                        guide: None $(.or(Some($guide)))?,
                    },)+
                }
            }
        }

        impl Remedy {
            $(
                #[doc = $description]
                pub fn $name($($parameter: impl Display),*) -> Self {
                    let arguments = vec![$(Span::new(Kind::$kind, $parameter)),*];
                    Self { action: stringify!($name).to_owned(), arguments }
                }
            )+
        }
    };
}

actions! {
    // Nodes and the cluster
    StartNode = start_node(node: Node), "Start {node}, or reconnect it to the network.", Means::Manual;
    RemoveNode = remove_node(node: Node), "If {node} is lost for good, remove it from the cluster.",
        Means::Command("holdfast node remove {node}");

    // Disks and pools

    // Files, snapshots and quotas
    ListDamagedFiles = list_damaged_files(), "List the damaged files, and the backups that have them.",
        Means::Command("holdfast fs damaged");
    AcceptLoss = accept_loss(), "If the data cannot be brought back, give it up.",
        Means::Command("holdfast fs damaged --accept-loss"), destructive: true, guide: "runbooks.md";

    // Sites and backups
    AllowHttp = allow_http(), "If the network to the store is trusted, allow unencrypted HTTP.",
        Means::Option { subcommand: "site add", option: "--allow-http" };
    RunBackup = run_backup(policy: Policy), "Start a backup of the policy {policy}.",
        Means::Command("holdfast backup run {policy}");

    // Restores and standbys

    // Accounts, exports and addresses

    // Jobs, notifications and the audit
}
