//! The nodes' part in directory leases.
//!
//! The node that serves a conflicting request recalls the lease, waits and tries again (`recall`). Holders learn of recalls by
//! long polling, and the leader revokes the leases of one that does not answer ([`Revoker`]). A flush request (`flush`)
//! only asks holders for their changes, and never costs them a lease. A holder that answers, but slowly, has all its leases
//! recalled at once ([`DelayLimiter`]). `affected` decides which holders are flushed around an administrator's operation.

mod affected;
mod allowances;
mod delays;
mod flush;
mod recall;
mod revoker;

pub(crate) use self::affected::Affected;
pub use self::delays::DelayLimiter;
pub(crate) use self::delays::Delays;
pub use self::flush::{Holders, Updated};
pub use self::recall::RecallWatcher;
pub use self::revoker::Revoker;
