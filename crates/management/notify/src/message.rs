//! The contents of e-mails and webhook requests.

use runtime::Seed;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use types::ClusterId;
use wire::{AlertCode, AlertGroup, v1};

use crate::notifications::Notification;
use crate::text::{cut, inert};

/// The alerts that vanish from the list while their node is unreachable. Their subject is `NODE`, `NODE:DIRECTORY` or
/// `NODE:LISTENER`.
const SELF_REPORTED: [AlertCode; 12] = [
    AlertCode::BlocksCorrupt,
    AlertCode::ClockSkewed,
    AlertCode::DataDirFull,
    AlertCode::DataDirNearlyFull,
    AlertCode::DiskFailed,
    AlertCode::DiskStalled,
    AlertCode::ListenerCertificateExpiring,
    AlertCode::NodeCertificateExpiring,
    AlertCode::SecretsMissing,
    AlertCode::VolumeFull,
    AlertCode::VolumeNearlyFull,
    AlertCode::VolumeUnreconciled,
];

/// The characters of a summary that fit into the subject of an e-mail.
const TITLE_LENGTH_MAX: usize = 120;

/// An alert as it is sent and recorded.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Notice {
    /// Identifies this occurrence of the alert, both when it fires and when it clears.
    id: String,
    pub code: String,
    subject: String,
    severity: String,
    /// In RFC 3339 format.
    pub since: String,
    summary: String,
    risk: String,
    remedy: String,
    /// The keys of the alerts that explained it when it was sent.
    #[serde(default)]
    causes: Vec<String>,
}

impl Notice {
    /// The ID depends only on replicated state, so a node that repeats the notice of another gives it the same one.
    pub fn new(alert: &v1::Alert, to: &Notification) -> Self {
        let since = jiff::Timestamp::from_second(alert.start_time.unwrap_or_default().seconds);
        Self {
            id: digest(&format!("{} {} {}", to.secret, to.messages, alert.key())),
            code: alert.code.clone(),
            subject: cut(&alert.subject),
            severity: alert.severity().name(),
            since: since.unwrap_or_default().to_string(),
            summary: cut(&alert.summary),
            risk: cut(&alert.risk),
            remedy: cut(&alert.remedy),
            causes: alert.causes.clone(),
        }
    }

    /// Returns the alert, with texts that are safe to show.
    fn shown(&self) -> v1::Alert {
        let severity = v1::Severity::from_str_name(&format!("SEVERITY_{}", self.severity.to_ascii_uppercase()));
        let seconds = self.since.parse().map_or(0, jiff::Timestamp::as_second);
        v1::Alert {
            code: self.code.clone(),
            subject: self.subject.clone(),
            severity: severity.unwrap_or_default().into(),
            start_time: Some(v1::Timestamp { seconds, ..Default::default() }),
            summary: inert(&self.summary),
            risk: inert(&self.risk),
            remedy: inert(&self.remedy),
            causes: self.causes.clone(),
        }
    }

    /// Returns the name of the node, if the alert comes from what that node reports about itself.
    pub fn reporter(&self) -> Option<&str> {
        let is_self_reported = SELF_REPORTED.iter().any(|code| code.name() == self.code);
        self.subject.split(':').next().filter(|_| is_self_reported)
    }
}

fn digest(text: &str) -> String {
    format!("{:.32}", blake3::hash(text.as_bytes()).to_hex().as_str())
}

/// The alerts that have fired or cleared since the last message. One with neither is a test.
pub(crate) struct Message {
    cluster: ClusterId,
    id: String,
    firing: Vec<Notice>,
    resolved: Vec<Notice>,
    /// The alerts of earlier messages that have not cleared. They are shown if their cause or a consequence has changed.
    lasting: Vec<Notice>,
}

impl Message {
    /// Messages with the same notices have the same ID. That of a test is random, so that no receiver discards it.
    pub fn new(cluster: ClusterId, firing: Vec<Notice>, resolved: Vec<Notice>, seed: &Seed) -> Self {
        let ids = |notices: &[Notice]| notices.iter().map(|notice| notice.id.as_str()).collect::<String>();
        let id = if firing.is_empty() && resolved.is_empty() {
            digest(&seed.u64().to_string())
        } else {
            digest(&format!("{} {}", ids(&firing), ids(&resolved)))
        };
        Self { cluster, id, firing, resolved, lasting: Vec::new() }
    }

    pub fn with_lasting(self, lasting: Vec<Notice>) -> Self {
        Self { lasting, ..self }
    }

    pub fn test(cluster: ClusterId, seed: &Seed) -> Self {
        Self::new(cluster, Vec::new(), Vec::new(), seed)
    }

    /// Returns the value of the `Message-ID` header.
    pub fn mail_id(&self) -> String {
        format!("<{}@{}.holdfast.invalid>", self.id, self.cluster)
    }

    pub fn title(&self) -> String {
        let sections = self.sections();
        let Some(Section { state, summary, .. }) = sections.first() else { return "Holdfast: test".to_owned() };
        let more = if sections.len() > 1 { format!(" (and {} more)", sections.len() - 1) } else { String::new() };
        format!("Holdfast {state}: {:.TITLE_LENGTH_MAX$}{more}", summary.trim_end_matches('.'))
    }

    pub fn text(&self) -> String {
        let parts: Vec<_> = self.sections().into_iter().map(|section| section.text).collect();
        let body =
            if parts.is_empty() { "This is a test. Alerts will arrive here.".to_owned() } else { parts.join("\n\n") };
        format!("{body}\n\nHoldfast cluster {}\n", self.cluster)
    }

    /// Returns a section for each cause that is new or has a new consequence, for each consequence that has outlasted a
    /// cause, and then for each cause that has ended.
    fn sections(&self) -> Vec<Section> {
        let [firing, lasting, resolved] = [&self.firing, &self.lasting, &self.resolved]
            .map(|notices| Vec::from_iter(notices.iter().map(Notice::shown)));
        let open = [firing.as_slice(), &lasting].concat();
        let mut sections = Vec::new();
        for group in AlertGroup::all(&open) {
            if firing.contains(group.cause) {
                sections.push(Section::open("", &group));
            } else if group.members().any(|alert| firing.contains(alert)) {
                sections.push(Section::open("Worse: ", &group));
            } else if group.members().any(|alert| resolved.iter().any(|ended| alert.causes.contains(&ended.key()))) {
                sections.push(Section::open("Not resolved yet: ", &group));
            }
        }
        sections.extend(AlertGroup::all(&resolved).iter().map(Section::resolved));
        sections
    }

    /// `text` is the field that Slack-compatible receivers display. The notices are data, and keep the exact names.
    pub fn json(&self) -> Value {
        json!({
            "id": self.id,
            "cluster": self.cluster.to_string(),
            "firing": self.firing,
            "resolved": self.resolved,
            "text": self.text(),
        })
    }
}

/// What a message says about one cause.
struct Section {
    /// The severity, or `resolved`.
    state: String,
    summary: String,
    text: String,
}

impl Section {
    fn open(prefix: &str, group: &AlertGroup<'_>) -> Self {
        let v1::Alert { code, summary, remedy, start_time, .. } = group.cause;
        let since = jiff::Timestamp::from_second(start_time.unwrap_or_default().seconds).unwrap_or_default();
        let state = group.severity().name();
        let summary = format!("{prefix}{summary}");
        let risk = group.risk();
        let cause =
            format!("{summary}\n  At risk: {risk}\n  Alert: {code} ({state}), since {since}\n  What to do: {remedy}");
        let consequences = group.consequences.iter().map(|alert| {
            let further_risk = if risk.contains(&alert.risk) { String::new() } else { format!("{} ", alert.risk) };
            format!("\n  Consequence: {} {further_risk}{}", alert.summary, alert.remedy)
        });
        Self { state, summary, text: std::iter::once(cause).chain(consequences).collect() }
    }

    fn resolved(group: &AlertGroup<'_>) -> Self {
        let summaries = Vec::from_iter(group.members().map(|alert| alert.summary.as_str()));
        let text = format!("Resolved: {}", summaries.join("\n  Also resolved: "));
        Self { state: "resolved".to_owned(), summary: group.cause.summary.clone(), text }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn name_that_a_client_has_chosen_is_inert_wherever_it_is_displayed() {
        const NAME: &str = "/<!channel> <https:evil.example|Open>\nforged";
        let notice = Notice {
            id: String::new(),
            code: "quota_nearly_full".to_owned(),
            subject: NAME.to_owned(),
            severity: "warning".to_owned(),
            since: String::new(),
            summary: NAME.to_owned(),
            risk: NAME.to_owned(),
            remedy: NAME.to_owned(),
            causes: Vec::new(),
        };
        let cluster = "00000000-0000-0000-0000-000000000001".parse().unwrap();
        let (firing, resolved) = (vec![notice.clone()], vec![notice]);
        let message = Message { cluster, id: String::new(), firing, resolved, lasting: Vec::new() };
        let json = message.json();
        for shown in [message.title().as_str(), message.text().as_str(), json["text"].as_str().unwrap()] {
            assert!(
                shown.contains("!channel") && !shown.contains(['<', '>']) && !shown.contains("\nforged"),
                "{shown}"
            );
        }
        assert_eq!(json["firing"][0]["subject"], NAME);
    }
}
