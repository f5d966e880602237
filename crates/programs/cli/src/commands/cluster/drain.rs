//! Follows the drain of a node or disk until it is complete.

use std::time::Duration;

use client::Client;
use runtime::Clock;
use wire::{ErrorCode, v1};

use crate::ui::{Output, Progress, text};
use crate::{CliError, Result};

const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// Far longer than an election, or than the failure detector needs to notice a dead node.
const STALL_TIMEOUT: Duration = Duration::from_secs(90);

/// A drain that has been started.
pub struct Drain {
    /// The node or disk, as named in messages.
    pub subject: String,
    pub request: v1::DrainProgressRequest,
    /// Whether it is complete only once the subject has been removed.
    pub until_removed: bool,
    /// Whether the requests go to the node that is being removed, which answers with an error once that has happened.
    pub asks_subject: bool,
}

impl Drain {
    /// Waits until the drain is complete. Fails if it is cancelled, or if nothing moves any more.
    pub async fn wait(&self, client: &Client, output: &Output) -> Result<()> {
        let clock = Clock::real();
        let line = Progress::new("draining", output);
        let mut last = v1::DrainProgress::default();
        let mut moved_at = clock.now();
        let incomplete = |reason: String| CliError::NotDrained { subject: self.subject.clone(), reason };
        loop {
            let progress = match client.drain_progress(self.request.clone()).await {
                Err(error) if self.asks_subject && error.code() == ErrorCode::NodeRemoved => return Ok(()),
                result => result?,
            };
            let is_empty = progress.placement_groups == 0 && !progress.voter;
            if progress.removed || (progress.draining && is_empty && !self.until_removed) {
                return Ok(());
            }
            if !progress.draining {
                return Err(incomplete("it has been returned to service".to_owned()));
            }
            if progress != last {
                (last, moved_at) = (progress, clock.now());
            } else if clock.now() - moved_at > STALL_TIMEOUT {
                let advice = "the cluster keeps trying, and `holdfast status` shows what is in the way";
                return Err(incomplete(format!("{} cannot move at present; {advice}", remaining(&last))));
            }
            line.set_message(format!("draining {}: {} left", self.subject, remaining(&last)), 0);
            clock.sleep(POLL_INTERVAL).await;
        }
    }
}

fn remaining(progress: &v1::DrainProgress) -> String {
    let groups = text::plural(progress.placement_groups.into(), "placement group");
    if progress.voter { format!("{groups} and its vote") } else { groups }
}
