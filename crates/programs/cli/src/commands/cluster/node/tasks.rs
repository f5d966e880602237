//! `holdfast node tasks`: the background tasks of the nodes, and the outcomes of their steps.

use client::ClientError;
use serde_json::json;
use types::ErrorKind;
use wire::{ErrorCode, Failure, v1};

use crate::ui::{Row, notify, row, text};
use crate::{Invocation, Result};

const HEADINGS: &[&str] = &["NODE", "TASK", "STATE", "LAST SUCCESS", "ERRORS", "LAST ERROR"];

pub async fn run(node: Option<String>, invocation: &mut Invocation) -> Result<()> {
    let status = invocation.connect().await?.status().await?;
    let selected = node.map(|node| super::resolve(&status, &node)).transpose()?;
    let mut rows = Vec::new();
    for reported in &status.nodes {
        let Some(node) = reported.node.as_ref().filter(|node| selected.is_none_or(|id| id == node.id)) else {
            continue;
        };
        if reported.tasks.is_empty() {
            let reason = if reported.reachable { "is starting" } else { "is unreachable" };
            let message = format!("the tasks of node {} are unknown, because it {reason}", node.name);
            if selected.is_some() {
                let failure = Failure::new(ErrorKind::Unavailable, ErrorCode::Node, message);
                return Err(ClientError::Rejected { action: "list the tasks", failure }.into());
            }
            notify(invocation.output.format(), &message);
        }
        rows.extend(reported.tasks.iter().map(|task| row(&node.name, task)));
    }
    invocation.output.table(HEADINGS, rows)
}

fn row(node: &str, task: &v1::TaskStatus) -> Row {
    let last_success = text::time_of(task.last_success_time).map(text::time);
    let last_error_time = text::time_of(task.last_error_time).map(text::time);
    let state = match task.consecutive_errors {
        0 if last_success.is_none() => "starting",
        0 => "ok",
        _ => "failing",
    };
    let value = json!({
        "node": node,
        "task": task.name,
        "state": state,
        "last_success": last_success,
        "errors": task.errors,
        "consecutive_errors": task.consecutive_errors,
        "last_error": last_error_time.is_some().then_some(&task.last_error),
        "last_error_time": last_error_time,
    });
    let last_error = last_error_time.map(|time| format!("{time}: {}", task.last_error)).unwrap_or_default();
    (row![node, task.name, state, last_success.as_deref().unwrap_or("never"), task.errors, last_error], value)
}
