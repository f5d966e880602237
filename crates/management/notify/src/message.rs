//! The contents of e-mails and webhook requests.

use jiff::tz::TimeZone;
use runtime::Seed;
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::{Value, json};
use types::problem::{Remedy, Span, Text};
use types::{Timestamp, text};
use wire::{AlertCode, AlertGroup, v1};

use crate::notifications::Notification;
use crate::origin::Origin;
use crate::text::{LENGTH_MAX, cut, inert};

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
/// The remedies, and the subjects, that a notice keeps.
const LIST_LENGTH_MAX: usize = 12;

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
    #[serde(deserialize_with = "text_or_sentence")]
    summary: Text,
    #[serde(deserialize_with = "text_or_sentence")]
    risk: Text,
    #[serde(default)]
    remedies: Vec<Remedy>,
    #[serde(default)]
    subjects: Vec<Span>,
    /// The keys of the alerts that explained it when it was sent.
    #[serde(default)]
    causes: Vec<String>,
}

/// Decodes a text, or the plain sentence that release 0.4.0 recorded in its place.
fn text_or_sentence<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Text, D::Error> {
    #[derive(Deserialize)]
    #[serde(untagged)]
    enum Stored {
        Sentence(String),
        Spans(Text),
    }
    Ok(match Stored::deserialize(deserializer)? {
        Stored::Sentence(sentence) => sentence.into(),
        Stored::Spans(text) => text,
    })
}

impl Notice {
    /// The ID depends only on replicated state, so a node that repeats the notice of another gives it the same one.
    pub fn new(alert: &v1::Alert, to: &Notification) -> Self {
        Self::with_id(alert, digest(&format!("{} {} {}", to.secret, to.messages, alert.key())))
    }

    fn with_id(alert: &v1::Alert, id: String) -> Self {
        let since = jiff::Timestamp::from_second(alert.start_time.unwrap_or_default().seconds);
        let is_short = |span: &Span| span.text.len() <= LENGTH_MAX;
        // A remedy is kept whole or dropped, because a part of a path would make its command do something else.
        let remedies = alert.typed_remedies().into_iter().filter(|remedy| remedy.arguments.iter().all(is_short));
        Self {
            id,
            code: alert.code.clone(),
            subject: alert.subject.chars().take(LENGTH_MAX).collect(),
            severity: alert.severity().name(),
            since: since.unwrap_or_default().to_string(),
            summary: cut(alert.summary_text()),
            risk: cut(alert.risk_text()),
            remedies: remedies.take(LIST_LENGTH_MAX).collect(),
            subjects: alert.subjects.iter().map(Span::from).filter(is_short).take(LIST_LENGTH_MAX).collect(),
            causes: alert.causes.clone(),
        }
    }

    /// Returns the notice with the present texts and remedies of its alert. It keeps the causes that it was sent with.
    pub fn refreshed(&self, alert: &v1::Alert) -> Self {
        Self { causes: self.causes.clone(), ..Self::with_id(alert, self.id.clone()) }
    }

    fn alert(&self) -> v1::Alert {
        let severity = v1::Severity::from_str_name(&format!("SEVERITY_{}", self.severity.to_ascii_uppercase()));
        let seconds = self.since.parse().map_or(0, jiff::Timestamp::as_second);
        let alert = v1::Alert {
            code: self.code.clone(),
            subject: self.subject.clone(),
            severity: severity.unwrap_or_default().into(),
            start_time: Some(v1::Timestamp { seconds, ..Default::default() }),
            causes: self.causes.clone(),
            ..Default::default()
        };
        alert.with_summary(self.summary.clone()).with_risk(self.risk.clone()).with_remedies(self.remedies.clone())
    }

    /// Returns the alert as a webhook receives it. This is data, so it keeps the exact names.
    fn json(&self) -> Value {
        let v1::Alert { summary, risk, remedy, remedies, .. } = self.alert();
        json!({
            "id": self.id,
            "code": self.code,
            "subject": self.subject,
            "subjects": Vec::from_iter(self.subjects.iter().map(v1::Span::from)),
            "severity": self.severity,
            "since": self.since,
            "summary": summary,
            "risk": risk,
            "remedy": remedy,
            "remedies": remedies,
            "causes": self.causes,
        })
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
    origin: Origin,
    id: String,
    firing: Vec<Notice>,
    resolved: Vec<Notice>,
    /// The alerts of earlier messages that have not cleared. They are shown if their cause or a consequence has changed.
    lasting: Vec<Notice>,
}

impl Message {
    /// Messages with the same notices have the same ID. That of a test is random, so that no receiver discards it.
    pub fn new(origin: Origin, firing: Vec<Notice>, resolved: Vec<Notice>, seed: &Seed) -> Self {
        let ids = |notices: &[Notice]| notices.iter().map(|notice| notice.id.as_str()).collect::<String>();
        let id = if firing.is_empty() && resolved.is_empty() {
            digest(&seed.u64().to_string())
        } else {
            digest(&format!("{} {}", ids(&firing), ids(&resolved)))
        };
        Self { origin, id, firing, resolved, lasting: Vec::new() }
    }

    pub fn with_lasting(self, lasting: Vec<Notice>) -> Self {
        Self { lasting, ..self }
    }

    pub fn test(origin: Origin, seed: &Seed) -> Self {
        Self::new(origin, Vec::new(), Vec::new(), seed)
    }

    /// Returns the value of the `Message-ID` header.
    pub fn mail_id(&self) -> String {
        format!("<{}@{}.holdfast.invalid>", self.id, self.origin.cluster)
    }

    pub fn title(&self) -> String {
        let sections = self.sections();
        let start = format!("[{}] Holdfast", self.origin.name);
        let Some(Section { state, headline, .. }) = sections.first() else { return format!("{start}: test") };
        let more = if sections.len() > 1 { format!(" (and {} more)", sections.len() - 1) } else { String::new() };
        format!("{start} {state}: {headline:.TITLE_LENGTH_MAX$}{more}")
    }

    pub fn text(&self) -> String {
        let parts: Vec<_> = self.sections().into_iter().map(|section| section.text).collect();
        let body =
            if parts.is_empty() { "This is a test. Alerts will arrive here.".to_owned() } else { parts.join("\n\n") };
        format!("{body}\n\n{}", self.origin.footer())
    }

    /// Returns a section for each cause that is new or has a new consequence, for each consequence that has outlasted a
    /// cause, and then for each cause that has ended.
    fn sections(&self) -> Vec<Section> {
        let [firing, lasting, resolved] = [&self.firing, &self.lasting, &self.resolved]
            .map(|notices| Vec::from_iter(notices.iter().map(Notice::alert)));
        let open = [firing.as_slice(), &lasting].concat();
        let zone = &self.origin.zone;
        let mut sections = Vec::new();
        for group in AlertGroup::all(&open) {
            if firing.contains(group.cause) {
                sections.push(Section::open("", &group, zone));
            } else if group.members().any(|alert| firing.contains(alert)) {
                sections.push(Section::open("Worse: ", &group, zone));
            } else if group.members().any(|alert| resolved.iter().any(|ended| alert.causes.contains(&ended.key()))) {
                sections.push(Section::open("Not resolved yet: ", &group, zone));
            }
        }
        sections.extend(AlertGroup::all(&resolved).iter().map(|group| Section::resolved(group, zone)));
        sections
    }

    /// `text` is the field that Slack-compatible receivers display.
    pub fn json(&self) -> Value {
        json!({
            "id": self.id,
            "cluster": self.origin.cluster.to_string(),
            "cluster_name": self.origin.name,
            "console_url": self.origin.console_url,
            "firing": Vec::from_iter(self.firing.iter().map(Notice::json)),
            "resolved": Vec::from_iter(self.resolved.iter().map(Notice::json)),
            "text": self.text(),
        })
    }
}

/// What a message says about one cause.
struct Section {
    /// The severity, or `resolved`.
    state: String,
    /// The first sentence of `text`.
    headline: String,
    text: String,
}

impl Section {
    fn open(prefix: &str, group: &AlertGroup<'_>, zone: &TimeZone) -> Self {
        let shown = |text: Text| inert(&text.in_zone(zone));
        let v1::Alert { code, start_time, .. } = group.cause;
        let since = Span::time(Timestamp { seconds: start_time.unwrap_or_default().seconds, nanoseconds: 0 });
        let state = group.severity().name();
        let summary = group.cause.summary_text();
        let headline = format!("{prefix}{}", shown(summary.first_sentence()));
        let mut lines = vec![format!("{prefix}{}", shown(summary)), format!("  At risk: {}", shown(group.risk_text()))];
        for alert in &group.consequences {
            let risk = group.further_risk(alert).map(|risk| text!(" {}", risk)).unwrap_or_default();
            lines.push(format!("  Consequence: {}{}", shown(alert.summary_text()), shown(risk)));
        }
        lines.push("  What to do:".to_owned());
        // The reader may have only the console, so each remedy makes sense without its command.
        for remedy in group.remedies() {
            lines.push(format!("  - {}", shown(remedy.description())));
            // A command that has to be defused would act on another name, so it is left out.
            let command = remedy.command().filter(|command| inert(command) == *command);
            lines.extend(command.map(|command| format!("    In a shell: `{command}`")));
        }
        lines.push(format!("  Alert: {code} ({state}), since {}", shown(since.into())));
        Self { state, headline, text: lines.join("\n") }
    }

    fn resolved(group: &AlertGroup<'_>, zone: &TimeZone) -> Self {
        let shown = |alert: &v1::Alert| inert(&alert.summary_text().in_zone(zone));
        let text = format!("Resolved: {}", Vec::from_iter(group.members().map(shown)).join("\n  Also resolved: "));
        let headline = inert(&group.cause.summary_text().first_sentence().in_zone(zone));
        Self { state: "resolved".to_owned(), headline, text }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const CLUSTER: &str = "00000000-0000-0000-0000-000000000001";

    /// Returns a message in which the alert both fires and clears.
    fn message(alert: &v1::Alert) -> Message {
        let origin = Origin {
            cluster: CLUSTER.parse().unwrap(),
            name: "nas1".to_owned(),
            zone: TimeZone::posix("CET-1").unwrap(),
            console_url: Some("https://nas1.example:7402".to_owned()),
        };
        let notices = vec![Notice::with_id(alert, String::new())];
        Message { origin, id: String::new(), firing: notices.clone(), resolved: notices, lasting: Vec::new() }
    }

    #[test]
    fn name_that_a_client_has_chosen_is_inert_wherever_it_is_displayed() {
        const NAME: &str = "/<!channel> <https:evil.example|Open>\nforged";
        let message = message(&AlertCode::PlacementUnmet.alert(NAME, Span::path(NAME)).with_risk(Span::path(NAME)));
        let json = message.json();
        for shown in [message.title().as_str(), message.text().as_str(), json["text"].as_str().unwrap()] {
            assert!(
                shown.contains("!channel") && !shown.contains(['<', '>']) && !shown.contains("\nforged"),
                "{shown}"
            );
        }
        assert_eq!(json["firing"][0]["subject"], NAME);
    }

    #[test]
    fn title_is_the_first_sentence_even_if_a_name_has_a_full_stop() {
        let summary = text!("{} is nearly full. It has 9 files.", Span::path("/Dr. Lee"));
        let title = message(&AlertCode::QuotaNearlyFull.alert("", summary)).title();
        assert!(title.contains(": /Dr. Lee is nearly full") && !title.contains("9 files"), "{title}");
    }

    #[test]
    fn mail_names_the_cluster_and_has_local_times_and_a_link() {
        let noon = Timestamp { seconds: 12 * 3600, nanoseconds: 0 };
        let summary = text!("It expires at {}.", Span::time(noon));
        let message = message(&AlertCode::AuthorityExpiring.alert("", summary).since(Some(noon.into())));
        assert!(message.title().starts_with("[nas1] Holdfast warning: It expires at 1970-01-01 13:00 CET"));
        let text = message.text();
        assert!(text.contains("since 1970-01-01 13:00 CET") && !text.contains(CLUSTER), "{text}");
        assert!(text.ends_with("Holdfast on nas1\nConsole: https://nas1.example:7402/\n"), "{text}");
        assert_eq!(message.json()["firing"][0]["remedies"][0]["action"], "rotate_authority");
    }

    #[test]
    fn command_is_dropped_rather_than_cut() {
        let path = "/long".repeat(LENGTH_MAX);
        let text = message(&AlertCode::PlacementUnmet.alert(&path, Span::path(&path))).text();
        assert!(text.contains('…') && !text.contains("holdfast placement delete"), "{text}");
    }

    #[test]
    fn command_is_dropped_rather_than_changed() {
        let text = |path| message(&AlertCode::PlacementUnmet.alert(path, Span::path(path))).text();
        assert!(text("/a b").contains("`holdfast placement delete '/a b'`"), "{}", text("/a b"));
        assert!(!text("/a@b").contains("holdfast placement delete"), "{}", text("/a@b"));
    }

    #[test]
    fn notice_with_plain_sentences_still_decodes() {
        let recorded = json!({
            "id": "1", "code": "node_down", "subject": "a", "severity": "error", "since": "2026-01-01T00:00:00Z",
            "summary": "Node a is unreachable.", "risk": "Some.", "remedy": "Start it.",
        });
        let notice: Notice = serde_json::from_value(recorded).unwrap();
        assert_eq!(notice.alert().summary, "Node a is unreachable.");
        assert_eq!(serde_json::from_value::<Notice>(json!(notice)).unwrap(), notice);
    }
}
