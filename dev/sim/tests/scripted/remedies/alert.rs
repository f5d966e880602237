//! An alert that a cluster has raised, and the ways to follow its remedies.

use std::cell::RefCell;
use std::process::Command;

use sim::cluster::Output;
use sim::cluster::patient::{eventually, wait_for};
use types::problem::{Action, Means, Remedy, is_wordless};
use wire::{AlertCode, AlertGroup, v1};

use super::admin::{Admin, DEADLINE, SECRET};

/// What the running test has done.
#[derive(Default)]
struct Ledger {
    followed: Vec<Action>,
    cured: Vec<AlertCode>,
    /// Faults of wording. They fail the test only at its end, so that they hide no remedy that does not work.
    faults: Vec<String>,
}

thread_local! {
    static LEDGER: RefCell<Ledger> = RefCell::default();
}

/// Runs a test, which must cure exactly the `expected` kinds of alert.
pub fn check_cures(expected: &[AlertCode], test: impl FnOnce()) {
    test();
    let Ledger { cured, faults, .. } = LEDGER.take();
    let is_equal = expected.iter().all(|code| cured.contains(code)) && cured.iter().all(|code| expected.contains(code));
    assert!(is_equal, "the test has cured {cured:?}, but the table lists {expected:?}");
    assert!(faults.is_empty(), "{}", faults.join("\n"));
}

/// An alert as an administrator has first seen it.
#[must_use]
pub struct Alert {
    admin: Admin,
    code: AlertCode,
    message: v1::Alert,
    /// Its own remedies, and then those of the causes under which it is shown.
    remedies: Vec<Remedy>,
    /// How many remedies the test had followed before.
    followed_before: usize,
}

impl Admin {
    /// Waits for an alert of this kind, and checks its wording.
    #[track_caller]
    pub fn sees(&self, code: AlertCode) -> Alert {
        self.sees_where(code, |_| true)
    }

    /// Like [`Self::sees`], for an alert that has this among its own remedies.
    #[track_caller]
    pub fn is_advised(&self, code: AlertCode, action: Action) -> Alert {
        self.sees_where(code, |alert| alert.typed_remedies().iter().any(|remedy| remedy.known_action() == Some(action)))
    }

    #[track_caller]
    fn sees_where(&self, code: AlertCode, is_wanted: impl Fn(&v1::Alert) -> bool) -> Alert {
        let find = || {
            let all = self.alerts()?;
            let found = all.iter().find(|alert| alert.is(code) && is_wanted(alert)).cloned();
            found.ok_or_else(|| describe(&all)).map(|found| (found, all))
        };
        let (message, all) = wait_for(code.name(), DEADLINE, find).unwrap();
        let mut remedies = message.typed_remedies();
        for group in AlertGroup::all(&all).iter().filter(|group| group.members().any(|member| *member == message)) {
            remedies.extend(group.cause.typed_remedies());
        }
        let v1::Alert { summary, risk, remedy, .. } = &message;
        testkit::record_message(&format!("[{}] {summary}\n  {risk}\n  {remedy}", code.name()));
        LEDGER.with_borrow_mut(|ledger| {
            ledger.faults.extend(faults_of_wording(&message));
            Alert { admin: self.clone(), code, message, remedies, followed_before: ledger.followed.len() }
        })
    }
}

impl Alert {
    /// Returns the alert for a test that only checks its wording.
    pub fn code(self) -> AlertCode {
        self.code
    }

    /// Runs the command of a remedy, which must succeed.
    #[track_caller]
    pub fn run(&self, action: Action) -> Output {
        self.run_with(action, &[])
    }

    /// Like [`Self::run`], with a value for each placeholder, such as `FILE`.
    #[track_caller]
    pub fn run_with(&self, action: Action, values: &[(&str, &str)]) -> Output {
        self.admin.run(&self.arguments(action, "holdfast", values)).assert_code(0)
    }

    /// Runs a command that is meant to show the cause. Whatever its exit code, it must print `finding`.
    #[track_caller]
    pub fn look_up(&self, action: Action, finding: &str) {
        let output = self.admin.run(&self.arguments(action, "holdfast", &[]));
        let is_printed = output.text().contains(finding) || output.stderr.contains(finding);
        assert!(is_printed || is_wordless(), "expected {finding:?}: {output}");
    }

    /// Returns the options with which a remedy starts a node.
    #[track_caller]
    pub fn node_options(&self, action: Action) -> Vec<String> {
        self.arguments(action, "holdfastd", &[])
    }

    /// Follows a remedy that has no command, by doing what it says.
    #[track_caller]
    pub fn by_hand(&self, action: Action, work: impl FnOnce()) {
        assert_eq!(action.definition().means, Means::Manual, "{action:?} has a command");
        self.follow(action);
        work();
    }

    /// Waits until the alert has ended, and until `is_cause_gone`. One of its remedies must have been followed since it was
    /// seen, and a dismissal does not count.
    #[track_caller]
    pub fn assert_cured(self, is_cause_gone: impl FnMut() -> bool) {
        let is_offered = |action: &Action| self.remedies.iter().any(|remedy| remedy.known_action() == Some(*action));
        let is_cure =
            |action: &Action| is_offered(action) && ![Action::DismissAlert, Action::DismissJob].contains(action);
        let is_followed = LEDGER.with_borrow(|ledger| ledger.followed[self.followed_before..].iter().any(is_cure));
        assert!(is_followed, "no remedy of {} was followed: {:?}", self.message.key(), self.remedies);
        let has_ended = || {
            let all = self.admin.alerts()?;
            if all.iter().any(|alert| alert.key() == self.message.key()) { Err(describe(&all)) } else { Ok(()) }
        };
        wait_for(&format!("the end of {}", self.message.key()), DEADLINE, has_ended).unwrap();
        eventually(&format!("the cause of {} to be gone", self.message.key()), is_cause_gone);
        LEDGER.with_borrow_mut(|ledger| ledger.cured.push(self.code));
    }

    #[track_caller]
    fn follow(&self, action: Action) -> &Remedy {
        let remedy = self.remedies.iter().find(|remedy| remedy.known_action() == Some(action));
        let Some(remedy) = remedy else {
            panic!("{} does not advise {action:?}: {}", self.message.key(), self.message.remedy)
        };
        LEDGER.with_borrow_mut(|ledger| ledger.followed.push(action));
        remedy
    }

    /// Has a shell split the command of a remedy, fills in the placeholders, and returns the words after `program`.
    #[track_caller]
    fn arguments(&self, action: Action, program: &str, values: &[(&str, &str)]) -> Vec<String> {
        let line = self.follow(action).command().expect("the remedy has a command");
        let split = Command::new("sh").arg("-c").arg(format!("printf '%s\\n' {line}")).output().unwrap();
        let words = String::from_utf8(split.stdout).unwrap();
        assert_eq!(words.lines().next(), Some(program), "{line}");
        let fill = |word: &str| {
            if !word.bytes().all(|letter| letter.is_ascii_uppercase()) {
                return word.to_owned();
            }
            let value = values.iter().find(|(placeholder, _)| *placeholder == word);
            value.unwrap_or_else(|| panic!("the test has no value for {word} in `{line}`")).1.to_owned()
        };
        words.lines().skip(1).map(fill).collect()
    }
}

fn describe(alerts: &[v1::Alert]) -> String {
    Vec::from_iter(alerts.iter().map(|alert| format!("[{}] {} {}", alert.key(), alert.summary, alert.remedy))).join(" ")
}

/// Returns the ways in which an alert breaks the rules that hold for all of them.
fn faults_of_wording(alert: &v1::Alert) -> Vec<String> {
    let remedies = alert.typed_remedies();
    let descriptions = remedies.iter().map(|remedy| remedy.description().to_string());
    let texts = Vec::from_iter([alert.summary.clone(), alert.risk.clone()].into_iter().chain(descriptions)).join(" ");
    let viewed = format!("{:?}", alert.for_viewer());
    let rules = [
        (remedies.first().is_some_and(|first| !first.is_destructive()), "lacks a harmless first remedy", &alert.remedy),
        (
            !["holdfast ", "holdfastd ", " --", "docs/"].iter().any(|mark| texts.contains(mark)),
            "has a command, an option or a guide in its text",
            &texts,
        ),
        (!viewed.contains(SECRET), "shows a viewer the name of a file", &viewed),
    ];
    let broken = rules.into_iter().filter(|(holds, ..)| !holds);
    broken.map(|(_, fault, evidence)| format!("{} {fault}: {evidence}", alert.key())).collect()
}
