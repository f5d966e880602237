//! Users, roles and exports, through the command line and through raw gRPC calls.

mod hostile;
mod roles;

use std::time::Duration;

pub use crate::support::Certificate;

const DEADLINE: Duration = Duration::from_secs(60);
const DENIED: Option<i32> = Some(5);
