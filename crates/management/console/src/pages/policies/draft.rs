//! The contents of the editor's form, and how they are applied to a policy.
//!
//! Along with each setting, the form carries the value that the editor was opened with. Only settings that differ from
//! it are applied to the current policy. Everything else stays as it is, including what someone has changed meanwhile.

use std::collections::BTreeMap;

use types::PolicySpec;

use super::fields::{Control, FIELDS, Field};

/// The key of the name, which only a new policy has.
pub const NAME: &str = "name";

/// The text of each form control, by name.
#[derive(Clone, Debug, Default)]
pub struct Draft(BTreeMap<String, String>);

/// Why a field was rejected, by its key.
pub type Errors = BTreeMap<&'static str, String>;

/// Returns the name of the hidden control with the original value of a field.
pub fn original_key(field: &Field) -> String {
    format!("original_{}", field.key)
}

impl Draft {
    /// Reads a submitted form. The values of controls with the same name become lines.
    pub fn submitted(controls: Vec<(String, String)>) -> Self {
        let mut values = BTreeMap::<String, Vec<String>>::new();
        for (name, value) in controls {
            values.entry(name).or_default().extend((!value.is_empty()).then(|| normalize(&value)));
        }
        Self(values.into_iter().map(|(name, lines)| (name, lines.join("\n"))).collect())
    }

    /// Returns the form for these settings, without any change.
    pub fn of(spec: &PolicySpec) -> Self {
        let fields = FIELDS.iter().map(|field| (field.key.to_owned(), field.get(spec)));
        Self(fields.chain([(NAME.to_owned(), spec.name.clone())]).collect())
    }

    /// Returns the text of a control. Browsers omit checkboxes that are not checked.
    pub fn text(&self, key: &str) -> &str {
        self.0.get(key).map_or("", String::as_str)
    }

    /// Returns the policy that results from the form. A rejected field keeps its `current` or default value.
    ///
    /// Fields that the user has not changed are updated to `current`, so that the form can be shown again.
    pub fn apply(&mut self, current: Option<&PolicySpec>) -> (PolicySpec, Errors) {
        let mut spec = current.cloned().unwrap_or_default();
        let mut errors = Errors::new();
        if current.is_none() {
            match self.text(NAME).trim().parse::<policy::Name>() {
                Ok(name) => spec.name = name.0,
                Err(reason) => errors.extend([(NAME, reason)]),
            }
        }
        for field in FIELDS {
            let result = match current {
                Some(current) => self.merge(field, normalize(&field.get(current)), &mut spec),
                None => field.set(&mut spec, self.text(field.key)),
            };
            errors.extend(result.err().map(|reason| (field.key, reason)));
        }
        (spec, errors)
    }

    fn merge(&mut self, field: &Field, current: String, spec: &mut PolicySpec) -> Result<(), String> {
        let typed = self.text(field.key);
        // A form that was opened before an upgrade may lack the field.
        let original = self.0.get(&original_key(field)).map_or(typed, String::as_str);
        if typed == original || typed == current {
            self.0.insert(field.key.to_owned(), current);
            return Ok(());
        }
        let result = field.set(spec, typed);
        if original == current {
            return result;
        }
        let value = if field.control == Control::Sites { String::new() } else { format!(" to {current:?}") };
        Err(format!("someone else changed this{value} while you were editing; saving again replaces that"))
    }
}

/// Browsers change line breaks when they parse and submit a form.
fn normalize(text: &str) -> String {
    text.replace("\r\n", "\n").replace('\r', "\n")
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use types::{Copies, Distinct, Retention, ScheduleSpec, SetDefinition, SiteId};

    use super::*;

    /// Has no default value, and does not compile if a setting is added.
    fn spec() -> PolicySpec {
        PolicySpec {
            name: "all".into(),
            sites: vec![SiteId(7), SiteId(3)],
            copies: Copies { count: Some(1), distinct: Distinct { organization: true, location: true } },
            definition: SetDefinition {
                paths: vec!["/a b ".into(), "/c".into()],
                excludes: vec!["*.tmp".into(), "!keep.tmp".into()],
                exclude_larger_than: Some(1025),
                exclude_caches: true,
            },
            bandwidth_limit: Some(3 << 20),
            schedule: ScheduleSpec {
                expression: Some("30 2 * * *".into()),
                timezone: Some("Asia/Tokyo".into()),
                paused: false,
            },
            retention: Retention { last: 1, hourly: 2, daily: 3, weekly: 4, monthly: 5, yearly: 6 },
            continuous: Some(Duration::from_millis(1500)),
            keep_journal: Some(Duration::from_hours(36)),
            keep_within: Some(Duration::from_hours(72)),
            tier_after: Some(Duration::from_hours(48)),
            tier_watermark: Some(80),
            compression_level: Some(3),
        }
    }

    /// Returns the form that was opened with `original`, and then edited.
    fn edited(original: &PolicySpec, edits: &[(&str, &str)]) -> Draft {
        let mut draft = Draft::of(original);
        draft.0.extend(FIELDS.iter().map(|field| (original_key(field), field.get(original))));
        draft.0.extend(edits.iter().map(|(key, text)| ((*key).to_owned(), (*text).to_owned())));
        Draft::submitted(draft.0.into_iter().map(|(key, text)| (key, text.replace('\n', "\r\n"))).collect())
    }

    #[test]
    fn the_form_expresses_every_setting() {
        assert_eq!(edited(&spec(), &[(NAME, "all")]).apply(None), (spec(), Errors::new()));
    }

    #[test]
    fn only_edited_settings_are_applied() {
        let mut original = spec();
        original.definition.paths = vec!["/line\nbreak\r".into()];
        let mut current = original.clone();
        (current.schedule.paused, current.retention.daily) = (true, 30);
        let mut draft = edited(&original, &[(NAME, "other"), ("timezone", "")]);
        let mut expected = current.clone();
        expected.schedule.timezone = None;
        assert_eq!(draft.apply(Some(&current)), (expected, Errors::new()));
        assert_eq!(draft.text("keep_daily"), "30");

        let (_, errors) = edited(&original, &[("keep_daily", "9")]).apply(Some(&current));
        assert!(errors["keep_daily"].contains("someone else changed this to \"30\""), "{errors:?}");
    }
}
