//! The form that creates or changes a policy.

use axum::Form;
use axum::extract::Path;
use axum::http::StatusCode;
use axum::response::{IntoResponse as _, Response};
use maud::{Markup, html};
use policy::{CHECKED, defaults};
use types::{Copies, Policy, PolicyId, PolicySpec};
use wire::v1;

use super::draft::{Draft, Errors, NAME, original_key};
use super::fields::{Control, FIELDS, Field, Section};
use super::{name, url};
use crate::pages::inventory::Inventory;
use crate::ui::{self, Tone};
use crate::{Page, PageError, PageResult, Result};

/// The controls of a submitted form.
pub type Controls = Vec<(String, String)>;

/// The sections that are folded unless they contain a setting or an error.
const ADVANCED: [(Section, &str); 4] = [
    (Section::Exclusions, "Exclusions"),
    (Section::Copies, "Copies at several sites"),
    (Section::Transfer, "Bandwidth and continuous protection"),
    (Section::Tiering, "Tiering"),
];

const FIRST_TIERING: &str = "The first policy that tiers to a site needs the site's passphrase, for which this asks:";
const TIERING_COMMAND: &str = "holdfast policy update NAME --tier-after 90d";

/// The editor for one policy.
pub struct Editor {
    pub page: Page,
    pub inventory: Inventory,
    /// The stored policy, unless it is new.
    pub current: Option<Policy>,
}

pub async fn blank(page: Page) -> PageResult {
    let editor = Editor::open(page, None).await?;
    let Some(site) = editor.inventory.sites.first() else {
        let hint = html! { "A policy needs a site that stores its backups. " a href="/sites" { "Add one" } " first." };
        return Ok(editor.page.render("New policy", ui::empty("No sites yet", hint)));
    };
    let mut spec = defaults::policy(site.id, &["/"], editor.page.zone_name());
    if editor.inventory.policies.iter().any(|policy| policy.spec.name == spec.name) {
        spec.name.clear();
    }
    Ok(editor.render(&Draft::of(&spec), &Errors::new(), None))
}

pub async fn edit(page: Page, Path(id): Path<u64>) -> PageResult {
    let editor = Editor::open(page, Some(id)).await?;
    Ok(editor.render(&editor.spec().map(Draft::of).unwrap_or_default(), &Errors::new(), None))
}

/// Changes the policy that the path names, or creates one if it names none.
pub async fn submit(page: Page, id: Option<Path<u64>>, Form(controls): Form<Controls>) -> PageResult {
    Editor::open(page, id.map(|Path(id)| id)).await?.submit(controls).await
}

impl Editor {
    /// Loads a policy, or prepares a new one.
    pub async fn open(page: Page, id: Option<u64>) -> Result<Self> {
        let method = if id.is_some() { "Policies/Update" } else { "Policies/Create" };
        page.require(method, "Only an admin can create or change policies.")?;
        let inventory = Inventory::fetch(&page).await?;
        let current = id.map(|id| inventory.policy(PolicyId(id)).cloned()).transpose()?;
        Ok(Self { page, inventory, current })
    }

    pub fn spec(&self) -> Option<&PolicySpec> {
        self.current.as_ref().map(|policy| &policy.spec)
    }

    /// Parses a submitted form. Compiling exclude patterns can take long.
    pub async fn parse(&self, controls: Controls) -> (Draft, PolicySpec, Errors) {
        let current = self.spec().cloned();
        let parse = move || {
            let mut draft = Draft::submitted(controls);
            let (spec, errors) = draft.apply(current.as_ref());
            (draft, spec, errors)
        };
        runtime::blocking(parse).await
    }

    /// Saves the policy, or shows the form again with what was typed.
    async fn submit(&self, controls: Controls) -> PageResult {
        let (draft, spec, mut errors) = self.parse(controls).await;
        let failure = match self.check(&spec, &mut errors).await {
            Err(failure) => failure,
            Ok(()) if !errors.is_empty() => PageError::invalid("Check the marked fields."),
            Ok(()) => match self.save(spec).await {
                Ok(response) => return Ok(response),
                Err(failure) => failure,
            },
        };
        Ok((failure.status, self.render(&draft, &errors, Some(&failure))).into_response())
    }

    /// Finds mistakes that the API accepts, but that would make backups or tiering fail later.
    async fn check(&self, spec: &PolicySpec, errors: &mut Errors) -> Result<()> {
        let before = self.spec().cloned().unwrap_or_default();
        for path in &spec.definition.paths {
            if before.definition.paths.contains(path) {
                continue;
            }
            let found = self.page.api().files().stat(v1::StatFileRequest { path: path.clone() }).await;
            match found.map_err(PageError::from) {
                Err(failure) if failure.status.is_server_error() => return Err(failure),
                Err(failure) if failure.status == StatusCode::NOT_FOUND => {
                    errors.insert("paths", format!("{path:?} does not exist in the cluster"));
                }
                Err(failure) => errors.extend([("paths", failure.message.to_string())]),
                Ok(_) => {}
            }
        }
        let tiering = |spec: &PolicySpec| (spec.tier_after, spec.tier_watermark, spec.sites.clone());
        if spec.tiers() && tiering(spec) != tiering(&before) {
            let status = self.page.api().tiering().status(v1::TieringStatusRequest {}).await?.into_inner();
            if !status.sites.iter().any(|site| site.has_tiering_key && spec.sites.iter().any(|id| id.0 == site.site)) {
                let advice = "the nodes do not hold a tiering key yet, so turn tiering on in a shell";
                errors.insert(if spec.tier_after.is_some() { "tier_after" } else { "tier_watermark" }, advice.into());
            }
        }
        Ok(())
    }

    async fn save(&self, spec: PolicySpec) -> PageResult {
        let client = self.page.client().await?;
        let (verb, policy) = match &self.current {
            Some(current) => ("Saved", client.update_policy(spec, current.modified).await?),
            None => ("Created", client.create_policy(spec).await?),
        };
        Ok(self.page.redirect(&url(&policy, ""), format!("{verb} policy {}.", name(&policy))))
    }

    fn render(&self, draft: &Draft, errors: &Errors, failure: Option<&PageError>) -> Response {
        let (title, action, back) = match &self.current {
            Some(policy) => (format!("Edit policy {}", name(policy)), url(policy, "/edit"), url(policy, "")),
            None => ("New policy".into(), "/policies/new".into(), "/policies".into()),
        };
        let preview = self.current.as_ref().map_or("/policies/new/preview".into(), |policy| url(policy, "/preview"));
        let fields = |section: Section| FIELDS.iter().filter(move |field| field.section == section);
        let controls =
            |section: Section| html! { @for field in fields(section) { (self.field(field, draft, errors)) } };
        let is_used = |field: &Field| !draft.text(field.key).is_empty() || errors.contains_key(field.key);
        let body = html! {
            @if let Some(failure) = failure {
                (ui::alert(Tone::Bad, html! {
                    // A change that has timed out can still be committed.
                    @let outcome = if failure.status.is_server_error() { "may not have been" } else { "was not" };
                    strong { "The policy " (outcome) " saved. " } (failure.render(&self.page))
                }))
            }
            div.editor {
                form method="post" action=(action) data-preview=(preview) data-target="preview" autocomplete="off" {
                    (self.page.csrf())
                    (ui::card("What and where", html! {
                        @if self.current.is_none() { (name_field(draft, errors)) }
                        (controls(Section::Data))
                    }))
                    (ui::card("When", html! { div.fields { (controls(Section::Schedule)) } }))
                    (ui::card("Retention", html! {
                        p.muted {
                            "Each rule keeps the newest backup of that many hours, days, weeks, months or years. \
                             Without rules, all backups are kept."
                        }
                        div.counts { (controls(Section::Retention)) }
                    }))
                    @for (section, title) in ADVANCED {
                        details.card open[fields(section).any(is_used)] {
                            summary { (title) }
                            (controls(section))
                            @if section == Section::Tiering { (ui::shell_command(FIRST_TIERING, TIERING_COMMAND)) }
                        }
                    }
                    div.actions {
                        button.primary { @if self.current.is_some() { "Save" } @else { "Create policy" } }
                        a.button href=(back) { "Cancel" }
                    }
                }
                aside #preview aria-live="polite" {}
            }
        };
        self.page.render(&title, body)
    }

    fn field(&self, field: &Field, draft: &Draft, errors: &Errors) -> Markup {
        let key = field.key;
        let text = draft.text(field.key);
        let error = errors.get(field.key);
        let invalid = error.map(|_| "true");
        let input = |placeholder: &str, mode: &str| {
            html! {
                input type="text" name=(key) value=(text) placeholder=(placeholder) inputmode=(mode) spellcheck="false"
                    aria-invalid=[invalid];
            }
        };
        let control = match field.control {
            Control::Text(placeholder) => input(placeholder, "text"),
            Control::Presets(presets) => presets.around(input(presets.example, "text")),
            Control::Count => input("", "numeric"),
            // HTML parsers drop the first line break of a text area.
            Control::Lines(placeholder) => html! {
                textarea.mono name=(key) rows="3" placeholder=(placeholder) spellcheck="false" aria-invalid=[invalid] {
                    "\n" (text)
                }
            },
            Control::Checkbox => html! { input type="checkbox" name=(key) value=(CHECKED) checked[text == CHECKED]; },
            Control::Sites => self.site_selectors(key, text),
        };
        html! {
            div {
                @if field.control == Control::Checkbox {
                    label.check { (control) (field.label) small.muted { (field.hint) } }
                } @else {
                    (ui::field(field.label, field.hint, control))
                }
                (message(error))
                @if let Some(spec) = self.spec() {
                    input type="hidden" name=(original_key(field)) value=(field.get(spec));
                }
            }
        }
    }

    /// Shows a selector for the preferred site, and one for each further site that a policy can have.
    fn site_selectors(&self, key: &str, chosen: &str) -> Markup {
        let sites = &self.inventory.sites;
        html! {
            span.selectors {
                @for rank in 0..sites.len().min(Copies::SITES_MAX) {
                    select name=(key) aria-label={ "Site " (rank + 1) } {
                        @if rank > 0 { option value="" { "no further site" } }
                        @for site in sites {
                            @let id = site.id.to_string();
                            option value=(id) selected[chosen.lines().nth(rank) == Some(id.as_str())] {
                                (self.inventory.site_name(site.id))
                            }
                        }
                    }
                }
            }
        }
    }
}

fn name_field(draft: &Draft, errors: &Errors) -> Markup {
    let error = errors.get(NAME);
    let control = html! {
        input type="text" name=(NAME) value=(draft.text(NAME)) placeholder="nightly" required
            aria-invalid=[error.map(|_| "true")];
    };
    html! { div { (ui::field("Name", "It cannot be changed later.", control)) (message(error)) } }
}

fn message(error: Option<&String>) -> Markup {
    html! { @if let Some(error) = error { p.invalid { (ui::message(error)) } } }
}
