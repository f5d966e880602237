//! Applies the file's settings for background work without a restart.

use std::path::PathBuf;
use std::time::Duration;

use cluster::pacing::Pace;
use control::Task;
use runtime::{Clock, Files, blocking};
use tokio::sync::watch;

use super::{BlocksConfig, ConfigError, mebibytes, read_text, syntax_error, validate};

const INTERVAL: Duration = Duration::from_secs(5);

impl From<&BlocksConfig> for Pace {
    fn from(blocks: &BlocksConfig) -> Self {
        Self {
            repair_rate: mebibytes(blocks.repair_mib_per_second),
            compaction_rate: mebibytes(blocks.compaction_mib_per_second),
            scrub_rate: mebibytes(blocks.scrub_mib_per_second),
            scrub_period_seconds: i64::from(blocks.scrub_days) * 86_400,
            defragment_after: Duration::from_secs(blocks.defragment_after_seconds.into()),
        }
    }
}

/// The task that rereads the configuration file. It fails, and keeps the settings, while the table `blocks` is invalid.
#[derive(Clone)]
pub struct PaceReloader {
    pub files: Files,
    pub path: PathBuf,
    pub pace: watch::Sender<Pace>,
}

impl PaceReloader {
    fn reload(self) -> Result<(), ConfigError> {
        // The file may be in the middle of being replaced, or have been a pipe.
        let Some(text) = read_text(&self.files, &self.path).ok().filter(|text| !text.is_empty()) else { return Ok(()) };
        let parse = |mut file: toml::Table| file.remove("blocks").map(toml::Value::try_into).transpose();
        let syntax = |error: toml::de::Error| syntax_error(&self.path, error);
        let blocks: BlocksConfig = toml::from_str(&text).and_then(parse).map_err(syntax)?.unwrap_or_default();
        validate::check_blocks(&blocks).map_err(|invalid| invalid.in_file(&self.path))?;
        let pace = Pace::from(&blocks);
        if self.pace.send_replace(pace) != pace {
            tracing::info!(?pace, "applied the new settings of background work");
        }
        Ok(())
    }
}

impl Task for PaceReloader {
    type Error = ConfigError;

    async fn step(&mut self, _: &Clock) -> Result<Duration, ConfigError> {
        let reloader = self.clone();
        blocking(move || reloader.reload()).await.map(|()| INTERVAL)
    }
}
