//! The contents of e-mails and webhook requests.

use runtime::Seed;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use types::ClusterId;
use wire::{AlertCode, v1};

use crate::notifications::Notification;
use crate::text::{cut, inert};

/// The alerts that vanish from the list while their node is unreachable. Their subject is `NODE` or `NODE:DIRECTORY`.
const SELF_REPORTED: [AlertCode; 11] = [
    AlertCode::BlocksCorrupt,
    AlertCode::ClockSkewed,
    AlertCode::DataDirFull,
    AlertCode::DataDirNearlyFull,
    AlertCode::DiskFailed,
    AlertCode::DiskStalled,
    AlertCode::NodeCertificateExpiring,
    AlertCode::SecretsMissing,
    AlertCode::VolumeFull,
    AlertCode::VolumeNearlyFull,
    AlertCode::VolumeUnreconciled,
];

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
            risk: alert.risk.clone(),
            remedy: cut(&alert.remedy),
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
        Self { cluster, id, firing, resolved }
    }

    pub fn test(cluster: ClusterId, seed: &Seed) -> Self {
        Self::new(cluster, Vec::new(), Vec::new(), seed)
    }

    /// Returns the value of the `Message-ID` header.
    pub fn mail_id(&self) -> String {
        format!("<{}@{}.holdfast.invalid>", self.id, self.cluster)
    }

    pub fn title(&self) -> String {
        let (state, first) = match (self.firing.first(), self.resolved.first()) {
            (Some(first), _) => (first.severity.as_str(), first),
            (None, Some(first)) => ("resolved", first),
            (None, None) => return "Holdfast: test".to_owned(),
        };
        let more = match self.firing.len() + self.resolved.len() - 1 {
            0 => String::new(),
            count => format!(" (and {count} more)"),
        };
        let name = format!("{} {}", first.code, inert(&first.subject));
        format!("Holdfast {state}: {}{more}", name.trim_end())
    }

    pub fn text(&self) -> String {
        let firing = self.firing.iter().map(|Notice { code, severity, since, summary, risk, remedy, .. }| {
            let [summary, remedy] = [summary, remedy].map(|text| inert(text));
            format!("{summary}\n  Alert: {code} ({severity}), since {since}\n  At risk: {risk}\n  What to do: {remedy}")
        });
        let resolved = self.resolved.iter().map(|notice| format!("Resolved: {}", inert(&notice.summary)));
        let parts: Vec<_> = firing.chain(resolved).collect();
        let body =
            if parts.is_empty() { "This is a test. Alerts will arrive here.".to_owned() } else { parts.join("\n\n") };
        format!("{body}\n\nHoldfast cluster {}\n", self.cluster)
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
            risk: String::new(),
            remedy: NAME.to_owned(),
        };
        let cluster = "00000000-0000-0000-0000-000000000001".parse().unwrap();
        let message = Message { cluster, id: String::new(), firing: vec![notice.clone()], resolved: vec![notice] };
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
