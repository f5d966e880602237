//! Stores the reports of mounts that could not commit buffered changes as they were made. Such a mount has saved them
//! in a local rescue directory, or committed them as conflict copies. Each report is an alert until an administrator
//! dismisses it.

use control::{By, State, StateError};
use namespace::{StoreError, View};
use serde::{Deserialize, Serialize};
use types::problem::{Span, Text};
use types::{Action, Condition, Principal, Record, RecordUpdate, Stored, Timestamp, text};
use wire::{AlertCode, v1};

/// The most mounts whose reports are stored for one user. Further reports are only logged, so that a client can neither
/// flood the alerts nor displace one.
const MOUNTS_PER_USER_MAX: usize = 16;
const PATHS_MAX: usize = 8;
const CONFLICTS_MAX: usize = 64;
const TEXT_CHARACTERS_MAX: usize = 256;

/// The reports from the mounts of one user. The record has that user's name.
#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
struct Losses {
    mounts: Vec<Loss>,
}

impl Record for Losses {
    const KIND: &'static str = "mount losses";
}

/// The latest report of one mount about changes that it could not commit.
#[derive(Clone, PartialEq, Serialize, Deserialize)]
pub struct Loss {
    mount: String,
    /// The export that is mounted. The paths in the report are relative to its root.
    export: Option<String>,
    cause: String,
    paths: Vec<String>,
    path_count: u64,
    /// When the mount's first report arrived.
    time: Timestamp,
    /// The directory on the mount's host in which the changes were saved. It is empty if the mount runs an old release
    /// without that feature, and the changes are then lost.
    #[serde(default)]
    rescue_directory: String,
    #[serde(default)]
    conflicts: Vec<String>,
    #[serde(default)]
    conflict_count: u64,
}

impl Loss {
    /// Converts a client's report, shortening its lists and texts and replacing control characters, so that it is safe
    /// to store and to print.
    pub fn new(report: &v1::ReportLossRequest, export: Option<String>, time: Timestamp) -> Self {
        Self {
            mount: printable(&report.mount),
            export,
            cause: printable(&report.cause),
            paths: report.paths.iter().take(PATHS_MAX).map(|path| printable(path)).collect(),
            path_count: report.path_count,
            time,
            rescue_directory: printable(&report.rescue_directory),
            conflicts: report.conflicts.iter().take(CONFLICTS_MAX).map(|path| printable(path)).collect(),
            conflict_count: report.conflict_count,
        }
    }

    fn alert(&self, user: &str) -> v1::Alert {
        let Self { mount, export, cause, paths, path_count, time, rescue_directory, conflicts, conflict_count } = self;
        let export = || export.as_ref().map(|name| text!(" in export {}", Span::export(name))).unwrap_or_default();
        let mut events = Vec::new();
        if *conflict_count > 0 {
            events.push(text!("had conflicts at {}{}", list(conflicts, *conflict_count), export()));
        }
        if *path_count > 0 || events.is_empty() {
            let changes = text!("changes to {}{}", list(paths, *path_count), export());
            events.push(match rescue_directory.as_str() {
                "" => text!("lost {}: {}", changes, Span::detail(cause)),
                directory => text!("rescued {} into {}: {}", changes, Span::detail(directory), Span::detail(cause)),
            });
        }
        let summary = text!(
            "The mount {} of {} has {}.",
            Span::detail(mount),
            Span::value(user),
            Text::join(events, ", and has ")
        );
        AlertCode::ChangesLost.alert(mount, summary).since(Some((*time).into()))
    }
}

/// Joins `paths` for a message. They are the first of `count` paths, and the number of the others is appended.
fn list(paths: &[String], count: u64) -> Text {
    let named = Text::join(paths.iter().map(Span::path), ", ");
    match count.saturating_sub(paths.len() as u64) {
        0 => named,
        others => text!("{} and {} more paths", named, others),
    }
}

impl Losses {
    fn add(&mut self, loss: Loss) {
        match self.mounts.iter_mut().find(|known| known.mount == loss.mount) {
            Some(known) => *known = Loss { time: known.time, ..loss },
            None => self.mounts.push(loss),
        }
        self.mounts.truncate(MOUNTS_PER_USER_MAX);
    }
}

fn printable(text: &str) -> String {
    text.chars().take(TEXT_CHARACTERS_MAX).map(|letter| if letter.is_control() { '?' } else { letter }).collect()
}

/// Stores the report of one of a user's mounts.
pub async fn record(state: &(dyn State + 'static), user: &Principal, loss: Loss) -> Result<(), StateError> {
    let user = user.to_string();
    tracing::warn!("{}", loss.alert(&user).summary);
    state.update(&user, By::NODE, |losses: &mut Losses| losses.add(loss.clone())).await
}

/// Returns whether the report of a mount has been deleted. One that may not have found room does not count.
pub fn is_dismissed(view: &View, user: &Principal, mount: &str) -> Result<bool, StoreError> {
    let mounts = view.record::<Losses>(&user.to_string())?.map(|losses| losses.value.mounts).unwrap_or_default();
    Ok(mounts.len() < MOUNTS_PER_USER_MAX && mounts.iter().all(|loss| loss.mount != printable(mount)))
}

/// Returns an alert for each mount that has reported a loss.
pub fn alerts(view: &View) -> Result<Vec<v1::Alert>, StoreError> {
    let users = view.records::<Losses>()?;
    Ok(users.iter().flat_map(|user| user.value.mounts.iter().map(|loss| loss.alert(&user.name))).collect())
}

/// Deletes all reports, which ends their alerts. The audit log records that `principal` has dismissed them.
pub async fn dismiss(state: &(dyn State + 'static), principal: Principal) -> Result<(), StateError> {
    let delete_all = |users: Vec<Stored<Losses>>| {
        let mut update = RecordUpdate::default();
        for user in users {
            update = update.delete::<Losses>(&user.name, Condition::Unchanged(user.modified));
        }
        Ok::<_, StateError>((update, ()))
    };
    let by = By::user(principal, Action::DismissAlert, AlertCode::ChangesLost.name());
    state.transact(by, |view: &View| view.records::<Losses>(), delete_all).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reports_are_bounded_and_printable() {
        let loss = |mount: usize, path_count| {
            let paths = vec!["/\x1b[2J".repeat(100); 20];
            let report = v1::ReportLossRequest {
                mount: mount.to_string(),
                cause: "a\nb".into(),
                paths,
                path_count,
                ..Default::default()
            };
            Loss::new(&report, Some("home".into()), Timestamp::default())
        };
        let mut losses = Losses::default();
        (0..100).for_each(|mount| losses.add(loss(mount, 20)));
        losses.add(loss(0, 30));
        assert_eq!(losses.mounts.len(), MOUNTS_PER_USER_MAX);
        let summary = losses.mounts[0].alert("client").summary;
        assert!(summary.ends_with(" and 22 more paths in export home: a?b."), "{summary}");
        assert!(summary.len() < 2500 && !summary.contains(char::is_control), "{summary}");
    }
}
