//! Forms that show an error beside their controls, and keep what was entered.

use std::collections::BTreeMap;

use axum::extract::Multipart;
use axum::response::{IntoResponse as _, Response};
use maud::{Markup, html};
use serde::Deserialize;

use crate::presets::Presets;
use crate::ui::{self, Tone};
use crate::{Page, PageError, Result, problem};

/// The field that tells apart the forms of a page, which all post to its path.
pub const SECTION: &str = "section";
/// The control in which a user confirms an action that cannot be undone, and the word to type there.
pub const CONFIRMATION: &str = "confirm";

/// The values of a form by name, and why it was rejected. They may be secret, so there is no `Debug`.
#[derive(Default, Deserialize)]
#[serde(transparent)]
pub struct Fields {
    values: BTreeMap<String, String>,
    #[serde(skip)]
    error: Option<PageError>,
}

/// A form without values.
pub static BLANK: Fields = Fields { values: BTreeMap::new(), error: None };

/// Everything about a form but its controls.
pub struct Frame<'a> {
    pub title: &'a str,
    /// The path that it posts to.
    pub action: &'a str,
    /// The form is hidden from users who may not call this method.
    pub method: &'a str,
    pub button: &'a str,
    /// The question that precedes an action which cannot be undone.
    pub confirm: Option<&'a str>,
}

impl<'a> Frame<'a> {
    /// Returns the frame of a form that asks for no confirmation.
    pub const fn new(title: &'a str, action: &'a str, method: &'a str, button: &'a str) -> Self {
        Self { title, action, method, button, confirm: None }
    }
}

/// The attributes in which `input` elements differ.
struct Input<'a> {
    kind: Option<&'a str>,
    value: Option<&'a str>,
    list: Option<&'a str>,
    autocomplete: &'a str,
    is_required: bool,
    presets: Option<&'a Presets>,
}

impl Input<'static> {
    const TEXT: Self =
        Self { kind: None, value: None, list: None, autocomplete: "off", is_required: false, presets: None };
}

impl Fields {
    /// Returns a new form with initial values.
    pub fn of(values: &[(&str, &str)]) -> Self {
        let values = values.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect();
        Self { values, error: None }
    }

    /// Reads the controls `names` of a form that uploads a file, and ignores its other fields. Of several controls with the same
    /// name, the last one that is not blank counts.
    pub async fn read_upload(mut upload: Multipart, names: &[&str]) -> Result<Self> {
        let mut values = BTreeMap::new();
        while let Some(field) = upload.next_field().await.map_err(PageError::invalid)? {
            let Some(name) = field.name().filter(|name| names.contains(name)).map(str::to_owned) else { continue };
            let text = field.text().await.map_err(PageError::invalid)?;
            if !text.trim().is_empty() || !values.contains_key(&name) {
                values.insert(name, text);
            }
        }
        Ok(Self { values, error: None })
    }

    /// Returns a copy of the values, in which one is replaced.
    pub fn with(&self, name: &str, value: &str) -> Self {
        let mut values = self.values.clone();
        values.insert(name.to_owned(), value.to_owned());
        Self { values, error: None }
    }

    /// Returns the form with a checkbox checked, if `is_checked`.
    pub fn checked(mut self, name: &str, is_checked: bool) -> Self {
        if is_checked {
            self.values.insert(name.to_owned(), "on".to_owned());
        }
        self
    }

    /// Returns this form if it was submitted from the [`section`] `name`, and `initial` otherwise.
    pub fn section_or<'a>(&'a self, name: &str, initial: &'a Self) -> &'a Self {
        if self.text(SECTION) == name { self } else { initial }
    }

    pub const fn is_rejected(&self) -> bool {
        self.error.is_some()
    }

    /// Returns the rest of each name that starts with `prefix`.
    pub fn suffixes(&self, prefix: &str) -> Vec<String> {
        self.values.keys().filter_map(|name| name.strip_prefix(prefix)).map(str::to_owned).collect()
    }

    /// Returns the form with the reason for its rejection.
    pub fn rejected(self, error: PageError) -> Self {
        Self { error: Some(error), ..self }
    }

    /// Returns a value exactly as it was entered, or the empty string.
    pub fn exact(&self, name: &str) -> &str {
        self.values.get(name).map_or("", String::as_str)
    }

    /// Returns a value without the spaces around it.
    pub fn text(&self, name: &str) -> &str {
        self.exact(name).trim()
    }

    /// Returns a value unless it is empty.
    pub fn optional(&self, name: &str) -> Option<String> {
        Some(self.text(name).to_owned()).filter(|text| !text.is_empty())
    }

    /// Parses a value unless it is empty. The error starts with `label`.
    pub fn parse<T, E: std::fmt::Display>(
        &self,
        name: &str,
        label: &str,
        parse: impl FnOnce(&str) -> Result<T, E>,
    ) -> Result<Option<T>> {
        let parsed = self.optional(name).as_deref().map(parse).transpose();
        parsed.map_err(|error| PageError::invalid(format!("{label}: {error}")).at(name))
    }

    pub fn is_checked(&self, name: &str) -> bool {
        self.values.contains_key(name)
    }

    /// Returns the secret of [`Self::secret_twice`], if both entries match.
    pub fn new_secret(&self, name: &str) -> Result<&str> {
        let differ = || PageError::invalid(format!("The two entries of the {name} differ. Enter it again.")).at(name);
        (self.exact(name) == self.exact(&format!("{name}_again"))).then(|| self.exact(name)).ok_or_else(differ)
    }

    /// Fails unless the user has typed the word that [`Self::confirmation`] asks for.
    pub fn require_confirmation(&self) -> Result<()> {
        if self.text(CONFIRMATION).eq_ignore_ascii_case(CONFIRMATION) {
            return Ok(());
        }
        Err(PageError::invalid(format!("To go on, type `{CONFIRMATION}`. Nothing has been changed.")).at(CONFIRMATION))
    }

    /// Returns whether a [`Self::risky_checkbox`] is checked. Fails if it is, but has not been confirmed.
    pub fn is_confirmed(&self, name: &str) -> Result<bool> {
        if self.is_checked(name) { self.require_confirmation().map(|()| true) } else { Ok(false) }
    }

    /// A text control that may stay empty.
    pub fn input(&self, name: &str, label: &str, hint: &str) -> Markup {
        self.control(name, label, hint, &Input { value: Some(self.exact(name)), ..Input::TEXT })
    }

    /// A text control that must be filled.
    pub fn required(&self, name: &str, label: &str, hint: &str) -> Markup {
        self.control(name, label, hint, &Input { value: Some(self.exact(name)), is_required: true, ..Input::TEXT })
    }

    /// A text control that suggests the options of the `datalist` element with the ID `list`.
    pub fn suggesting(&self, name: &str, label: &str, hint: &str, list: &str) -> Markup {
        self.control(name, label, hint, &Input { value: Some(self.exact(name)), list: Some(list), ..Input::TEXT })
    }

    /// A text control that may stay empty, behind a menu of its usual values.
    pub fn preset(&self, name: &str, label: &str, hint: &str, presets: &Presets) -> Markup {
        self.control(name, label, hint, &Input { value: Some(self.exact(name)), presets: Some(presets), ..Input::TEXT })
    }

    /// A control for a date and a time of day, in the browser's time zone.
    pub fn local_time(&self, name: &str, label: &str, hint: &str) -> Markup {
        self.control(
            name,
            label,
            hint,
            &Input { kind: Some("datetime-local"), value: Some(self.exact(name)), ..Input::TEXT },
        )
    }

    /// A control for a secret, which is never sent back to the browser.
    pub fn secret(&self, name: &str, label: &str, hint: &str) -> Markup {
        self.control(name, label, hint, &Input { kind: Some("password"), autocomplete: "new-password", ..Input::TEXT })
    }

    /// Two controls for choosing a secret. `name` is also its noun, such as `password`.
    pub fn secret_twice(&self, name: &str, label: &str, hint: &str) -> Markup {
        html! { (self.secret(name, label, hint)) (self.secret(&format!("{name}_again"), &format!("Repeat the {name}"), "")) }
    }

    /// A control for a file to upload.
    pub fn file(&self, name: &str, label: &str, hint: &str, is_required: bool) -> Markup {
        self.control(name, label, hint, &Input { kind: Some("file"), is_required, ..Input::TEXT })
    }

    /// The control in which the user confirms an action that cannot be undone. It is empty even after a rejection.
    pub fn confirmation(&self, hint: &str) -> Markup {
        self.control(CONFIRMATION, &format!("Type “{CONFIRMATION}” to go on"), hint, &Input::TEXT)
    }

    fn control(&self, name: &str, label: &str, hint: &str, input: &Input<'_>) -> Markup {
        let error = self.error_id(name);
        let control = html! {
            input type=[input.kind] name=(name) value=[input.value] list=[input.list] autocomplete=(input.autocomplete)
                spellcheck="false" required[input.is_required] placeholder=[input.presets.map(|presets| presets.example)]
                aria-invalid=[error.as_ref().map(|_| "true")] aria-describedby=[&error] autofocus[error.is_some()];
        };
        let control = input.presets.map_or_else(|| control.clone(), |presets| presets.around(control.clone()));
        self.with_error(name, ui::field(label, hint, control))
    }

    /// Returns the ID of the element that shows the error of a control, if the control has one.
    fn error_id(&self, name: &str) -> Option<String> {
        let is_affected = self.error.as_ref()?.controls.iter().any(|control| control == name);
        is_affected.then(|| format!("error-{}", web::name::encode(name.as_bytes())))
    }

    /// Puts the error of the control `name`, if it has one, below `field`. It includes the advice that concerns controls.
    pub fn with_error(&self, name: &str, field: Markup) -> Markup {
        let Some((id, error)) = self.error_id(name).zip(self.error.as_ref()) else { return field };
        html! {
            div {
                (field)
                div.invalid id=(id) role="alert" {
                    (problem::text(&error.message))
                    @for remedy in error.remedies.iter().filter(|remedy| remedy.option().is_some()) {
                        div { (problem::text(&remedy.description())) }
                    }
                }
            }
        }
    }

    pub fn hidden(&self, name: &str) -> Markup {
        html! { input type="hidden" name=(name) value=(self.exact(name)); }
    }

    pub fn checkbox(&self, name: &str, label: &str) -> Markup {
        let error = self.error_id(name);
        let control = html! {
            input type="checkbox" name=(name) checked[self.is_checked(name)]
                aria-invalid=[error.as_ref().map(|_| "true")] aria-describedby=[&error] autofocus[error.is_some()];
        };
        self.with_error(name, html! { label.check { (control) (label) } })
    }

    /// A checkbox that accepts a loss or an outage. Checking it reveals a [`Self::confirmation`], whose hint is `risk`.
    pub fn risky_checkbox(&self, name: &str, label: &str, risk: &str) -> Markup {
        html! { div.risky { (self.checkbox(name, label)) div.confirmation { (self.confirmation(risk)) } } }
    }

    /// A choice among `options`, each a value and its label.
    pub fn select(&self, name: &str, label: &str, hint: &str, options: &[(&str, &str)]) -> Markup {
        let error = self.error_id(name);
        let control = html! {
            select name=(name) aria-invalid=[error.as_ref().map(|_| "true")] aria-describedby=[&error] autofocus[error.is_some()] {
                @for (value, text) in options { option value=(value) selected[*value == self.exact(name)] { (text) } }
            }
        };
        self.with_error(name, ui::field(label, hint, control))
    }

    /// The error with its remedies, if there is one. It takes the focus, so that the browser scrolls to it. If a control of
    /// the form says all of that already, the stylesheet hides this copy.
    pub fn error<'a>(&self, page: impl Into<Option<&'a Page>>) -> Markup {
        let Some(error) = &self.error else { return Markup::default() };
        let fits_a_control = error.remedies.iter().all(|remedy| remedy.option().is_some());
        let body = html! { (problem::text(&error.message)) (problem::remedies(page.into(), &error.remedies)) };
        html! { div.rejection.brief[fits_a_control] tabindex="-1" autofocus { (ui::alert(Tone::Bad, body)) } }
    }

    /// The whole form in a card, or only its error if the user may not submit it.
    pub fn card(&self, page: &Page, frame: &Frame<'_>, controls: Markup) -> Markup {
        self.encoded_card(page, frame, controls, None)
    }

    /// Like [`Self::card`], for a form that uploads a file.
    pub fn upload_card(&self, page: &Page, frame: &Frame<'_>, controls: Markup) -> Markup {
        self.encoded_card(page, frame, controls, Some("multipart/form-data"))
    }

    fn encoded_card(&self, page: &Page, frame: &Frame<'_>, controls: Markup, encoding: Option<&str>) -> Markup {
        if !page.may(frame.method) {
            return self.error(page);
        }
        let form = html! {
            form method="post" enctype=[encoding] action=(frame.action) data-confirm=[frame.confirm] {
                (page.csrf())
                (self.error(page))
                (controls)
                button.primary { (frame.button) }
            }
        };
        ui::card(frame.title, form)
    }

    /// Like [`Self::card`], for a form that is of no use without its secrets.
    pub fn confidential_card(&self, page: &Page, frame: &Frame<'_>, controls: Markup) -> Markup {
        match page.require_confidential() {
            Err(refusal) if page.may(frame.method) => ui::card(frame.title, html! { p { (refusal.render(page)) } }),
            _ => self.card(page, frame, controls),
        }
    }

    /// Gives the page that shows this form the status of its error.
    pub fn respond(&self, response: Response) -> Response {
        let Some(error) = &self.error else { return response };
        (error.status, response).into_response()
    }
}

/// Names a form on a page that has several.
pub fn section(name: &str) -> Markup {
    html! { input type="hidden" name=(SECTION) value=(name); }
}

pub fn unknown_section() -> PageError {
    PageError::invalid("This page has no such form.")
}
