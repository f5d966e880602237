//! Join tokens, and the page that takes a node out of service or out of the cluster.

use axum::extract::{Form, Path};
use axum::response::Response;
use maud::{Markup, html};
use wire::v1::{self, NodeMode};

use super::nodes::{name, node_states};
use crate::form::{Fields, Frame};
use crate::{Page, PageError, PageResult, ui};

const SET_MODE: &str = "Nodes/SetMode";
/// The value of the field `mode` in the form that removes a node.
const REMOVING: &str = "removing";
const MODES: [(&str, &str); 3] = [
    ("maintenance", "Maintenance: prepare to stop it"),
    ("in-service", "Resume: return it to service"),
    ("draining", "Drain: move its data and vote away"),
];

/// Shows the token in the response itself, so that the console does not store it.
pub async fn create_token(page: Page) -> PageResult {
    let tokens = page.client().await?.create_tokens(1).await?;
    let body = html! {
        p { "Run this on the new machine, with an empty directory for DIR:" }
        @for token in &tokens { pre.name #command { "holdfastd --data-dir DIR --join " (token) } }
        p.muted { "The token admits one node within 24 hours. Keep it secret; it cannot be shown again." }
        a.button.primary href="/nodes" { "Done" }
    };
    Ok(page.render("Add a node", ui::card("Join token", body)))
}

pub async fn show(page: Page, Path(id): Path<u64>) -> PageResult {
    let node = find(&page, id).await?;
    let suggested = if node.mode() == NodeMode::InService { "maintenance" } else { "in-service" };
    Ok(render(&page, id, &node, &Fields::of(&[("mode", suggested)])))
}

pub async fn set_mode(page: Page, Path(id): Path<u64>, Form(fields): Form<Fields>) -> PageResult {
    let node = find(&page, id).await?;
    match Box::pin(submit(&page, id, name(&node), &fields)).await {
        Ok(outcome) => Ok(page.redirect("/nodes", format!("Node {} {outcome}", name(&node)))),
        Err(error) => Ok(render(&page, id, &node, &fields.rejected(error))),
    }
}

async fn find(page: &Page, id: u64) -> Result<v1::NodeStatus, PageError> {
    let cluster = page.api().cluster().status(v1::ClusterStatusRequest {}).await?.into_inner();
    let found = cluster.member(id).cloned();
    found.ok_or_else(|| PageError::not_found(format!("There is no node {id}. It may have been removed.")))
}

/// Returns the end of a sentence that tells what happens to the node.
async fn submit(page: &Page, id: u64, node_name: &str, fields: &Fields) -> Result<&'static str, PageError> {
    // The API's `force` accepts a loss of data unless the mode is maintenance, so each meaning has a checkbox of its own.
    let (mode, force, outcome) = match fields.text("mode") {
        "in-service" => (NodeMode::InService, false, "is in service."),
        "maintenance" => (
            NodeMode::Maintenance,
            fields.is_checked("force"),
            "is in maintenance. Stop it once its floating addresses, if any, have moved.",
        ),
        "draining" => (NodeMode::Draining, false, "is draining."),
        REMOVING if fields.text("name") == node_name => (
            NodeMode::Removing,
            fields.is_checked("accept_loss"),
            "will be removed once it is drained. Its disks hold keys, so then run `holdfast cluster rotate-ca`.",
        ),
        REMOVING => return Err(PageError::invalid(format!("To remove this node, enter its name: {node_name}."))),
        _ => return Err(PageError::invalid("Choose what to do with the node.")),
    };
    page.api().nodes().set_mode(v1::SetNodeModeRequest { node: id, mode: mode.into(), force }).await?;
    Ok(outcome)
}

fn render(page: &Page, id: u64, node: &v1::NodeStatus, fields: &Fields) -> Response {
    let action = format!("/nodes/{id}");
    let blank = Fields::default();
    let (change, removal) = if fields.text("mode") == REMOVING { (&blank, fields) } else { (fields, &blank) };
    let groups: u32 = node.volumes.iter().map(|volume| volume.placement_groups).sum();
    let facts = [
        ("Status", html! { @for (tone, state) in node_states(node) { (ui::badge(tone, state)) " " } }),
        ("Placement groups", html! { (groups) }),
    ];
    let body = html! {
        nav.crumbs { a href="/nodes" { "All nodes" } }
        (ui::live("node", html! { section.card { (ui::facts(&facts)) } }))
        div.columns { (change_form(page, &action, change)) (removal_form(page, &action, removal)) }
    };
    fields.respond(page.render(&format!("Node {}", name(node)), body))
}

fn change_form(page: &Page, action: &str, fields: &Fields) -> Markup {
    let confirm = Some("Change the mode of this node?");
    let frame = Frame { title: "Change the mode", action, method: SET_MODE, button: "Change mode", confirm };
    let hint = "In maintenance, a node keeps its data and vote however long it is down.";
    let controls = html! {
        (fields.select("mode", "Mode", hint, &MODES))
        (fields.checkbox("force", "Enter maintenance even if stopping the node would interrupt service"))
    };
    fields.card(page, &frame, controls)
}

fn removal_form(page: &Page, action: &str, fields: &Fields) -> Markup {
    let confirm = Some("Remove this node from the cluster for good?");
    let frame = Frame { title: "Remove from the cluster", action, method: SET_MODE, button: "Remove node", confirm };
    let controls = html! {
        input type="hidden" name="mode" value=(REMOVING);
        (fields.required("name", "Name of the node", "It is drained first. To replace it, add the new node before."))
        (fields.checkbox("accept_loss", "If the node is lost, give up the data that only it has"))
    };
    fields.card(page, &frame, controls)
}
