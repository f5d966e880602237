//! The move of the site to another bucket, from a copy that has fallen behind.

use super::{WRITE_KIT, bucket_options};
use crate::services::Sites;
use crate::workloads::operator::Operator;
use crate::{Failure, Run};

/// Moves the site at most once between two checks, each time to a new bucket.
pub(super) struct Mover {
    sites: Sites,
    /// The number of the bucket at the last check.
    bucket: u64,
    has_copied: bool,
}

impl Mover {
    pub(super) fn new(sites: &Sites) -> Self {
        Self { sites: sites.clone(), bucket: 0, has_copied: false }
    }

    /// Copies the repository at the first call. Later calls return the command that starts the move.
    pub(super) fn advance(&mut self) -> Option<String> {
        if self.has_copied {
            return Some(format!("{} --detach", self.command()));
        }
        let copy = self.sites.objects(&url(self.bucket + 1));
        for (name, bytes) in self.sites.objects(&url(self.bucket)).contents() {
            copy.replace(&name, Some(bytes));
        }
        self.has_copied = true;
        None
    }

    /// Completes a move that has begun, replaces the kit, and empties the old bucket.
    pub(super) fn finish(&mut self, run: &Run, operator: &Operator) -> Result<(), Failure> {
        if !std::mem::take(&mut self.has_copied) {
            return Ok(());
        }
        operator.repeat(&self.command(), &[], |output| {
            output.code == Some(0) || output.to_string().contains("already at")
        })?;
        std::fs::remove_file(run.world.dir().join("kit")).expect("the kit exists");
        operator.insist(WRITE_KIT, &[])?;
        let old = self.sites.objects(&url(self.bucket));
        old.contents().keys().for_each(|name| old.replace(name, None));
        self.bucket += 1;
        run.world.count("moved-site");
        Ok(())
    }

    fn command(&self) -> String {
        format!("site move cloud {} --kit DIR/kit", bucket_options(self.bucket + 1))
    }
}

pub(super) fn url(bucket: u64) -> String {
    format!("s3://bucket{bucket}/nas")
}
