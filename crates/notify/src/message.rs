//! The contents of e-mails and webhook requests.

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use types::ClusterId;
use wire::v1;

/// Longer texts are cut, which bounds records and messages.
const TEXT_LENGTH_MAX: usize = 1000;

/// An alert as it is sent and recorded.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Notice {
    pub code: String,
    subject: String,
    severity: String,
    /// In RFC 3339 format.
    pub since: String,
    summary: String,
    risk: String,
    remedy: String,
}

impl From<&v1::Alert> for Notice {
    fn from(alert: &v1::Alert) -> Self {
        let since = jiff::Timestamp::from_second(alert.start_time.unwrap_or_default().seconds);
        let cut = |text: &str| text.chars().take(TEXT_LENGTH_MAX).collect();
        Self {
            code: alert.code.clone(),
            subject: cut(&alert.subject),
            severity: alert.severity().name(),
            since: since.unwrap_or_default().to_string(),
            summary: cut(&alert.summary),
            risk: alert.risk.clone(),
            remedy: cut(&alert.remedy),
        }
    }
}

/// The alerts that have fired or cleared since the last message. One with neither is a test.
pub(crate) struct Message {
    pub cluster: ClusterId,
    pub firing: Vec<Notice>,
    pub resolved: Vec<Notice>,
}

impl Message {
    pub const fn test(cluster: ClusterId) -> Self {
        Self { cluster, firing: Vec::new(), resolved: Vec::new() }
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
        let name = format!("{} {}", first.code, first.subject).replace(char::is_control, " ");
        format!("Holdfast {state}: {}{more}", name.trim_end())
    }

    pub fn text(&self) -> String {
        let firing = self.firing.iter().map(|Notice { code, severity, since, summary, risk, remedy, .. }| {
            format!("{summary}\n  Alert: {code} ({severity}), since {since}\n  At risk: {risk}\n  What to do: {remedy}")
        });
        let resolved = self.resolved.iter().map(|notice| format!("Resolved: {}", notice.summary));
        let parts: Vec<_> = firing.chain(resolved).collect();
        let body =
            if parts.is_empty() { "This is a test. Alerts will arrive here.".to_owned() } else { parts.join("\n\n") };
        format!("{body}\n\nHoldfast cluster {}\n", self.cluster)
    }

    /// `text` is the field that Slack-compatible receivers display.
    pub fn json(&self) -> Value {
        json!({
            "cluster": self.cluster.to_string(),
            "firing": self.firing,
            "resolved": self.resolved,
            "text": self.text(),
        })
    }
}
