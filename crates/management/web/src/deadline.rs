//! Time limits of a request that its handler can renew.

use std::pin::pin;
use std::time::Duration;

use runtime::Clock;
use tokio::sync::watch;

/// Restarts the time limits of one request. Handlers find it in the request extensions.
///
/// An upload takes as long as its sender needs. Its handler renews the limits whenever data arrives, after it has authenticated
/// the sender, so that strangers cannot keep a connection.
#[derive(Clone, Default)]
pub struct Deadline(watch::Sender<()>);

impl Deadline {
    /// Restarts every [`Self::limit`] of the request.
    pub fn renew(&self) {
        self.0.send_replace(());
    }

    /// Runs `work`, unless `limit` passes without a renewal. It returns `None` then.
    pub async fn limit<T>(&self, clock: &Clock, limit: Duration, work: impl Future<Output = T>) -> Option<T> {
        let mut work = pin!(work);
        let mut renewals = self.0.subscribe();
        loop {
            tokio::select! {
                biased;
                result = &mut work => return Some(result),
                renewed = clock.timeout(limit, renewals.changed()) => drop(renewed.ok()?),
            }
        }
    }
}
