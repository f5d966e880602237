//! Object stores on loopback, and a proxy that injects faults in front of them.
//!
//! `scripts/test-servers` installs the real servers. These fixtures panic if one is installed but does not work.

mod gcs;
mod http;
mod proxy;
mod store;

use std::process::Command;

pub use http::{HttpServer, Request, Response};
pub use proxy::{Action, FaultProxy};
pub use store::{BUCKET, ObjectStore};

/// Keeps a process away from the developer's cloud credentials and proxies, and from real metadata services.
pub fn isolate(command: &mut Command) -> &mut Command {
    for (name, _) in std::env::vars_os() {
        let upper = name.to_string_lossy().to_uppercase();
        if ["AWS_", "AZURE_", "GOOGLE_"].iter().any(|prefix| upper.starts_with(prefix)) || upper.ends_with("_PROXY") {
            command.env_remove(name);
        }
    }
    command.envs([
        ("AWS_EC2_METADATA_DISABLED", "true"),
        ("AWS_EC2_METADATA_SERVICE_ENDPOINT", "http://127.0.0.1:1"),
        ("IDENTITY_ENDPOINT", "http://127.0.0.1:1"),
        ("GCE_METADATA_HOST", "127.0.0.1:1"),
        ("GCE_METADATA_IP", "127.0.0.1:1"),
    ])
}
