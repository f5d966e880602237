//! Locks exclude each other, and whoever has lost one is told.
//!
//! Programs take turns at a set of numbers, and each adds the number of its turn. Unlike a counter, that shows which update is lost.
//!
//! - An update that was synced is in everything that is read afterwards.
//! - Any other update that has succeeded is in the final state, unless an alert names its mount.
//! - What a mount has accepted is in some file: perhaps a conflict copy, or a rescued one.
//!
//! A client that is killed loses what it has not synced.

use std::collections::{BTreeMap, BTreeSet};

/// The numbers of the updates that a file contains.
pub(crate) type State = BTreeSet<u64>;

/// Returns the content of a file: two equal pages, so that a partial write shows.
pub(crate) fn encode(state: &State, page_bytes: usize) -> Vec<u8> {
    let mut page = state.iter().map(|number| format!("<{number}>")).collect::<String>().into_bytes();
    assert!(page.len() <= page_bytes, "the updates fit in a page");
    page.resize(page_bytes, b' ');
    page.repeat(2)
}

/// Returns the state in a file, or `None` if it is partly written.
pub(crate) fn decode(content: &[u8], page_bytes: usize) -> Option<State> {
    let (first, second) = content.split_at_checked(page_bytes)?;
    (first == second).then(|| salvage(first))
}

/// Returns the updates that occur anywhere in a file.
pub(crate) fn salvage(content: &[u8]) -> State {
    String::from_utf8_lossy(content).split('<').filter_map(|rest| rest.split_once('>')?.0.parse().ok()).collect()
}

/// What a program has been told about its update.
#[derive(Clone, Debug, Default)]
pub(crate) struct Update {
    pub(crate) client: String,
    /// Whether a mount has accepted its data, and no program will roll that back.
    pub(crate) must_be_kept: bool,
    /// Whether all its calls have succeeded.
    pub(crate) has_succeeded: bool,
    pub(crate) is_synced: bool,
}

/// What a run has left besides the final states.
#[derive(Default)]
pub(crate) struct Evidence {
    /// The updates in all files of the cluster and of the rescue directories.
    pub(crate) kept: State,
    /// The clients that an alert has named.
    pub(crate) reported: BTreeSet<String>,
    pub(crate) killed: BTreeSet<String>,
}

/// The updates of one state, by number.
#[derive(Default)]
pub(crate) struct History(pub(crate) BTreeMap<u64, Update>);

impl History {
    /// Returns what a read must find if it begins now.
    pub(crate) fn synced(&self) -> State {
        self.0.iter().filter(|(_, update)| update.is_synced).map(|(number, _)| *number).collect()
    }

    /// Checks the final state, and returns how many updates have succeeded and were then lost with a report.
    pub(crate) fn check(&self, last: &State, evidence: &Evidence) -> Result<usize, String> {
        let mut reported = 0;
        for (number, update) in self.0.iter().filter(|(number, _)| !last.contains(number)) {
            let problem = if update.is_synced {
                "was synced, and is lost"
            } else if evidence.killed.contains(&update.client) {
                continue;
            } else if update.has_succeeded && !evidence.reported.contains(&update.client) {
                "is lost without an error or an alert"
            } else if update.must_be_kept && !evidence.kept.contains(number) {
                "was accepted, and is in no file"
            } else {
                reported += usize::from(update.has_succeeded);
                continue;
            };
            return Err(format!("update {number} of {} {problem}", update.client));
        }
        Ok(reported)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lost_update_needs_a_copy_and_an_alert_and_must_not_have_been_synced() {
        let update = Update { client: "laptop".to_owned(), must_be_kept: true, has_succeeded: true, is_synced: false };
        let check = |update: &Update, kept: &[u64], reported: &str| {
            let kept = kept.iter().copied().collect();
            let evidence = Evidence { kept, reported: [reported.to_owned()].into(), ..Evidence::default() };
            History([(1, update.clone())].into()).check(&State::new(), &evidence)
        };
        assert_eq!(check(&update, &[1], "laptop"), Ok(1));
        check(&update, &[1], "desktop").unwrap_err();
        check(&update, &[], "laptop").unwrap_err();
        check(&Update { is_synced: true, ..update }, &[1], "laptop").unwrap_err();
    }
}
