//! Join tokens, and the page of a node: its disks, its mode and its removal.

use axum::extract::{Form, Multipart, Path};
use axum::response::{IntoResponse as _, Redirect, Response};
use maud::{Markup, html};
use wire::v1::{self, NodeMode};

use super::disks;
use super::nodes::{self, name, node_states};
use crate::form::{self, Fields, Frame};
use crate::{Page, PageError, PageResult, Result, ui};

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
        @for token in &tokens {
            p { "Install Holdfast on the new server, and open the link that it prints. Choose to join a cluster, and paste this token:" }
            pre.name.command #token { (token) }
            p { button type="button" data-copy="token" { "Copy token" } }
            (ui::shell(html! {
                p { "Or run this there, with an empty directory for DIR:" }
                pre.name #command { "holdfastd --data-dir DIR --join " (token) }
            }))
        }
        p.muted { "The token admits one node within 24 hours. Keep it secret; it cannot be shown again." }
        a.button.primary href="/nodes" { "Done" }
    };
    Ok(page.render("Add a node", ui::card("Join token", body)))
}

/// Leads to the disks of the only node, or lets the user choose a node.
pub async fn choose_node(page: Page) -> PageResult {
    let cluster = page.api().cluster().status(v1::ClusterStatusRequest {}).await?.into_inner();
    Ok(match cluster.nodes.len() {
        1 => Redirect::to(&format!("/nodes/{}#disks", cluster.answered_by)).into_response(),
        _ => page.redirect("/nodes", "Press Manage beside the node that gets the disk."),
    })
}

pub async fn show(page: Page, Path(id): Path<u64>) -> PageResult {
    Ok(Box::pin(render(&page, id, &find(&page, id).await?, &Fields::default())).await)
}

pub async fn submit(page: Page, Path(id): Path<u64>, Form(fields): Form<Fields>) -> PageResult {
    let node = find(&page, id).await?;
    let here = |notice: String| page.redirect(&format!("/nodes/{id}"), notice);
    let dir = fields.exact("dir");
    let outcome = match fields.text(form::SECTION) {
        disks::ADD => Box::pin(disks::add(&page, id, dir)).await.map(|()| here(format!("Added disk {dir}."))),
        _ => Box::pin(set_mode(&page, id, name(&node), &fields))
            .await
            .map(|outcome| page.redirect("/nodes", format!("Node {} {outcome}", name(&node)))),
    };
    match outcome {
        Ok(response) => Ok(response),
        Err(error) => Ok(Box::pin(render(&page, id, &node, &fields.rejected(error))).await),
    }
}

/// This form has a path of its own, because it may upload a recovery kit.
pub async fn replace_disk(page: Page, Path(id): Path<u64>, upload: Multipart) -> PageResult {
    let fields = Fields::read_upload(upload, &disks::REPLACEMENT_CONTROLS).await?;
    let node = find(&page, id).await?;
    match Box::pin(disks::replace(&page, id, &node, &fields)).await {
        Ok(response) => Ok(response),
        Err(error) => Ok(Box::pin(render(&page, id, &node, &fields.rejected(error))).await),
    }
}

async fn find(page: &Page, id: u64) -> Result<v1::NodeStatus> {
    let cluster = page.api().cluster().status(v1::ClusterStatusRequest {}).await?.into_inner();
    let found = cluster.member(id).cloned();
    found.ok_or_else(|| PageError::not_found(format!("There is no node {id}. It may have been removed.")))
}

/// Returns the end of a sentence that tells what happens to the node.
async fn set_mode(page: &Page, id: u64, node_name: &str, fields: &Fields) -> Result<&'static str> {
    // The API's `force` accepts a loss of data unless the mode is maintenance, so each meaning has a checkbox of its own.
    let (mode, force, outcome) = match fields.text("mode") {
        "in-service" => (NodeMode::InService, false, "is in service."),
        "maintenance" => (
            NodeMode::Maintenance,
            fields.is_confirmed("force")?,
            "is in maintenance. Stop it once its floating addresses, if any, have moved.",
        ),
        "draining" => (NodeMode::Draining, false, "is draining."),
        REMOVING if fields.text("name") == node_name => (
            NodeMode::Removing,
            fields.is_checked("accept_loss"),
            "will be removed once it is drained. Its disks hold keys, so then replace the certificate authority, at the end of this page.",
        ),
        REMOVING => {
            return Err(PageError::invalid(format!("To remove this node, enter its name: {node_name}.")).at("name"));
        }
        _ => return Err(PageError::invalid("Choose what to do with the node.")),
    };
    page.api().nodes().set_mode(v1::SetNodeModeRequest { node: id, mode: mode.into(), force }).await?;
    Ok(outcome)
}

async fn render(page: &Page, id: u64, node: &v1::NodeStatus, fields: &Fields) -> Response {
    let action = format!("/nodes/{id}");
    let initial =
        Fields::of(&[("mode", if node.mode() == NodeMode::InService { "maintenance" } else { "in-service" })])
            .checked("accept_loss", page.query_text("lost") == "node");
    let (change, removal) = match fields.text("mode") {
        REMOVING => (&initial, fields),
        "" if !fields.is_rejected() || fields.is_checked(form::SECTION) => (&initial, &initial),
        _ => (fields, &initial),
    };
    let facts = [
        ("Status", html! { @for (tone, state) in node_states(node) { (ui::badge(tone, state)) " " } }),
        ("Release", html! { (node.version) }),
    ];
    let disk_forms = disks::cards(page, &action, node, fields).await;
    let body = html! {
        (ui::live("node", html! { section.card { (ui::facts(&facts)) } (nodes::disks(std::slice::from_ref(node))) }))
        (disk_forms)
        div.columns { (change_form(page, &action, change)) div #removal { (removal_form(page, &action, removal)) } }
    };
    fields.respond(page.render(&format!("Node {}", name(node)), body))
}

fn change_form(page: &Page, action: &str, fields: &Fields) -> Markup {
    let confirm = Some("Change the mode of this node?");
    let frame = Frame { title: "Change the mode", action, method: SET_MODE, button: "Change mode", confirm };
    let hint = "In maintenance, a node keeps its data and vote however long it is down.";
    let controls = html! {
        (fields.select("mode", "Mode", hint, &MODES))
        (fields.risky_checkbox("force", "Enter maintenance even if stopping the node would interrupt service", "Files may be unavailable until it is back."))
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
