//! The remedies that the console can perform: by leading to a form, or by making one call.
//!
//! The button of a remedy is always a link, so it can stand inside a form. It leads to this module's page, with the remedy's
//! arguments in the query. That page redirects to the form, or asks for the confirmation of the call.

use std::time::Duration;

use axum::extract::{Form, Path};
use axum::http::StatusCode;
use axum::response::{IntoResponse as _, Redirect, Response};
use client::Client;
use maud::{Markup, html};
use types::problem::{Action, Action as A, Kind, Remedy, Span};
use types::{Shrinkage, Timestamp};
use wire::v1;

use super::incident;
use crate::form::Fields;
use crate::{Page, PageError, PageResult, Result, problem};

pub const ROUTE: &str = "/remedies/{action}";
/// How long pruned data is kept for running restores, unless the remedy is to free it at once.
const PRUNE_GRACE: Duration = Duration::from_hours(24);

/// How the console performs an action.
struct Way {
    label: &'static str,
    /// The button is hidden from users who may not call this method.
    method: &'static str,
    /// The URL of the form, or `None` if [`perform`] makes the call. In it, `{name}` stands for the argument of that name, and
    /// `{name.id}` for the ID of the thing that it names. A form that destroys data asks for the typed confirmation itself.
    form: Option<&'static str>,
}

const fn open(label: &'static str, method: &'static str, url: &'static str) -> Way {
    Way { label, method, form: Some(url) }
}

const fn call(label: &'static str, method: &'static str) -> Way {
    Way { label, method, form: None }
}

#[rustfmt::skip]
const WAYS: &[(&[Action], Way)] = &[
    (&[A::StartNode, A::CheckDisk, A::CheckDisks], open("Show the node", "Cluster/Status", "/nodes/{node.id}")),
    (&[A::JoinNode, A::JoinReplacement, A::CreateJoinToken], open("Add a node", "Cluster/CreateTokens", "/nodes")),
    (&[A::ShowStatus], open("Show the overview", "Cluster/Status", "/")),
    (&[A::ShowNodes, A::ListNodes], open("Show the nodes", "Cluster/Status", "/nodes")),
    (&[A::RecoverCluster, A::RepeatRecovery], open("Recover the cluster", "Restores/Start", "/recover")),
    (&[A::ResumeNode], call("Resume the node", "Nodes/SetMode")),
    (&[A::RemoveNode, A::RemoveDivergedNode], open("Remove the node", "Nodes/SetMode", "/nodes/{node.id}#removal")),
    (&[A::RemoveNodeAcceptingLoss], open("Give up the node", "Nodes/SetMode", "/nodes/{node.id}?lost=node#removal")),
    (&[A::ReleaseHold], call("Release the hold", "Cluster/ReleaseHold")),
    (&[A::AcceptTime], call("Accept the time", "Cluster/AcceptTime")),
    (&[A::RewindTime], call("Set the time back", "Cluster/RewindTime")),
    (&[A::RaiseFormatLevel], call("Finish the upgrade", "Cluster/RaiseFormatLevel")),
    (&[A::RotateAuthority], call("Replace the certificate authority", "Cluster/RotateAuthority")),

    (&[A::ReplaceDisk], open("Replace the disk", "Nodes/ReplaceVolume", "/nodes/{node.id}?old={disk}#disks")),
    (&[A::RefillDisk], open("Replace and refill the disk", super::heal::METHOD, "/nodes/{node.id}?old={disk}#disks")),
    (&[A::ReplaceDiskAcceptingLoss],
        open("Give up the disk", "Nodes/ReplaceVolume", "/nodes/{node.id}?old={disk}&lost=disk#disks")),
    (&[A::HealFromSite], open("Bring the data back", super::heal::METHOD, super::heal::PATH)),
    (&[A::AddDisk], open("Add a disk", "Nodes/AddVolume", "/nodes/disks")),
    (&[A::ListDisks], open("Show the disks", "Cluster/Status", "/nodes")),
    (&[A::ReplaceADisk], open("Replace a disk", "Nodes/ReplaceVolume", "/nodes/disks")),
    (&[A::RemoveADisk], open("Remove a disk", "Nodes/RetireVolume", "/nodes/{node.id}#disks")),
    (&[A::RemoveDiskAcceptingLoss], open("Give up a disk", "Nodes/RetireVolume", "/nodes/{node.id}?lost=disk#disks")),
    (&[A::RemoveFormerDisk], open("Remove the disk", "Nodes/RetireVolume", "/nodes/{node.id}?old={volume}#disks")),
    (&[A::RemoveFormerDiskAcceptingLoss],
        open("Give up the disk", "Nodes/RetireVolume", "/nodes/{node.id}?old={volume}&lost=disk#disks")),
    (&[A::ShowSpace, A::FreeSpace], open("Show what uses space", "Snapshots/GetSpace", "/space/snapshots")),
    (&[A::SetReplicas], call("Set the replicas", "Pools/Update")),
    (&[A::StopErasureCoding], call("Convert the pool", "Pools/Update")),
    (&[A::ScrubPool], call("Check the pool", "Pools/Scrub")),

    (&[A::RaiseDirectoryQuota],
        open("Raise the quota", "Quotas/Set", "/quotas?kind=directory&target={path}&bytes={bytes}#set")),
    (&[A::RaiseUserQuota],
        open("Raise the quota", "Quotas/Set", "/quotas?kind=user&target={user}&bytes={bytes}#set")),
    (&[A::RaiseGroupQuota],
        open("Raise the quota", "Quotas/Set", "/quotas?kind=group&target={group}&bytes={bytes}#set")),
    (&[A::RaiseDirectoryLimits],
        open("Raise the quota", "Quotas/Set", "/quotas?kind=directory&target={path}&bytes={bytes}&inodes={inodes}#set")),
    (&[A::RaiseUserLimits],
        open("Raise the quota", "Quotas/Set", "/quotas?kind=user&target={user}&bytes={bytes}&inodes={inodes}#set")),
    (&[A::RaiseGroupLimits],
        open("Raise the quota", "Quotas/Set", "/quotas?kind=group&target={group}&bytes={bytes}&inodes={inodes}#set")),
    (&[A::RaiseDirectoryInodes],
        open("Raise the quota", "Quotas/Set", "/quotas?kind=directory&target={path}&inodes={inodes}#set")),
    (&[A::RaiseUserInodes],
        open("Raise the quota", "Quotas/Set", "/quotas?kind=user&target={user}&inodes={inodes}#set")),
    (&[A::RaiseGroupInodes],
        open("Raise the quota", "Quotas/Set", "/quotas?kind=group&target={group}&inodes={inodes}#set")),
    (&[A::DeleteQuotaFiles], open("Show what uses space", "Namespace/DiskUsage", "/space")),
    (&[A::EmptyRecycleBins], open("Show the recycle bins", "Trees/ListPersonal", "/recycle-bins")),
    (&[A::RaiseQuotaOf, A::RaiseInodeQuotaOf],
        open("Raise the quota", "Quotas/Set", "/quotas?kind=directory&target={path}#set")),
    (&[A::RaiseQuota, A::RaiseInodeQuota], open("Change a quota", "Quotas/Set", "/quotas")),
    (&[A::ListQuotas, A::ShowQuotas], open("Show the quotas", "Quotas/List", "/quotas")),
    (&[A::ListSnapshots], open("Show the snapshots", "Snapshots/List", "/snapshots")),
    (&[A::DeleteSnapshot], open("Show the snapshots", "Snapshots/Delete", "/snapshots")),
    (&[A::RollBackPath], open("Choose a snapshot", "Restores/StartRollback", "/snapshots")),
    (&[A::ListOpenFiles], open("Show the open files", "FileAudit/ListOpenFiles", "/open-files")),
    (&[A::CloseOpenFile], open("Show the open files", "FileAudit/CloseOpenFile", "/open-files")),
    (&[A::MoveAside], open("Rename the folder", "Permissions/PreviewMove", "/files/move?path={path}")),
    (&[A::MoveDirectoryAway], open("Show the files", "Files/List", "/files")),
    (&[A::RemoveDirectory], open("Show the files", "Files/Remove", "/files")),
    (&[A::ChangePermissions, A::CheckAccess], open("Show the files", "Permissions/GetAcl", "/files")),
    (&[A::ProtectParent, A::WidenPermissions],
        open("Change the permissions", "Permissions/SetAcl", "/files/permissions?path={path}")),
    (&[A::ShowSchedule], open("Show the schedules", "Schedules/List", "/schedules")),
    (&[A::StopWriter, A::BlockSuspect, A::BlockSuspectHost], open("Block and undo", incident::METHOD, incident::PATH)),
    (&[A::RollBack], open("Preview the rollback", "Restores/StartRollback", "/snapshots/{snapshot.id}?path={path}")),
    (&[A::RollBackUser, A::PreviewRollBackUser],
        open("Preview the undo", "Restores/StartRollback", "/snapshots/{snapshot.id}?path={path}&changed_by={user}")),
    (&[A::PreviewRollBackHost, A::RollBackHost],
        open("Preview the undo", "Restores/StartRollback", "/snapshots/{snapshot.id}?path={path}&changed_from={address}")),
    (&[A::AcceptEncryptedFiles], open("Show the incident", "Alerts/Dismiss", incident::PATH)),
    (&[A::DismissAlert], call("Dismiss the alert", "Alerts/Dismiss")),

    (&[A::RunBackup, A::RetryBackup], call("Back up now", "Backups/Run")),
    (&[A::ProtectFiles], open("Set up backups", "Policies/Protect", "/guide/backup")),
    (&[A::ExtendPolicy, A::ListPolicies, A::ShowPolicies], open("Show the policies", "Policies/List", "/policies")),
    (&[A::ResumePolicy], call("Resume the policy", "Policies/Update")),
    (&[A::SchedulePolicy], open("Edit the policy", "Policies/Update", "/policies/{policy.id}/edit")),
    (&[A::ListPolicyJobs], open("Show the backups", "Backups/List", "/jobs?policy={policy.id}")),
    (&[A::TestSite], call("Test the site", "Sites/Test")),
    (&[A::VerifySite], call("Verify the site", "Verification/Verify")),
    (&[A::AcceptProtection], call("Accept the protection", "Verification/AcceptProtection")),
    (&[A::EnlargeSite], open("Show the space at the sites", "Catalog/ListRetained", "/space/sites")),
    (&[A::PruneSite], call("Free the space", "Repositories/Prune")),
    (&[A::PruneSiteNow], call("Free the space now", "Repositories/Prune")),
    (&[A::ExportKit, A::SaveKit], open("Save the recovery kit", "Sites/ReadKeyObjects", "/sites/{site.id}/kit")),
    (&[A::SetSiteLocation, A::SetSiteOrganization, A::UpdateSiteCredentials],
        open("Edit the site", "Sites/Update", "/sites/{site.id}/edit")),
    (&[A::ListSites, A::ShowSites], open("Show the sites", "Sites/List", "/sites")),
    (&[A::AddOtherSite], open("Add a site", "Sites/Add", "/sites")),
    (&[A::ReplaceSiteCredentials], open("Show the sites", "Sites/Update", "/sites")),
    (&[A::MovePolicies, A::ChangePolicyPaths], open("Show the policies", "Policies/Update", "/policies")),
    (&[A::RunFullBackup, A::AcceptShrunk], open("Back up with options", "Backups/Run", "/policies/{policy.id}")),
    (&[A::ListBackups], open("Show the backups", "Catalog/ListRetained", "/backups?site={site.id}")),
    (&[A::ReleaseBackup], open("Show the backups", "Repositories/EditBackup", "/backups")),

    (&[A::RestoreMissingFiles], open("Show the backups", "Catalog/ListRetained", "/backups")),
    (&[A::RestoreDirectory],
        open("Restore the folder", "Restores/StartFromSnapshot", "/restores/new?snapshot={snapshot.id}&path={path}")),
    (&[A::RestorePath, A::RestoreBeside, A::FetchFromBackup], open("Choose what to restore", "Restores/Start", "/backups")),
    (&[A::StartStandbyTest, A::CheckPromotion], open("Check and test a promotion", "Restores/Promote", "/standby")),
    (&[A::EndStandbyTest], call("End the test", "Restores/EndTest")),

    (&[A::RenewUser], open("Show the certificates", "Users/Create", "/users/certificates/{user}")),
    (&[A::RevokeUser, A::RevokeWithCreations],
        open("Show the certificates", "Users/Revoke", "/users/certificates/{user}")),
    (&[A::RenewCertificates, A::RevokeCertificates, A::CreateClient],
        open("Show the certificates", "Users/Create", "/users/certificates")),
    (&[A::ListUsers, A::ShowUsers], open("Show the users", "Accounts/ListAccounts", "/users")),
    (&[A::SetPassword, A::UnblockUsers, A::RecreateUsers, A::CreateAdmin, A::CreateUser],
        open("Show the users", "Accounts/UpdateAccount", "/users")),
    (&[A::ShowUser, A::ShowUserAccess, A::BlockUser, A::UnblockUser, A::SetUserPassword, A::DeleteUser],
        open("Show the user", "Accounts/GetAccount", "/users/accounts/{user}")),
    (&[A::ListGroups, A::AddToGroups], open("Show the groups", "Accounts/ListGroups", "/users/groups")),
    (&[A::DeleteGroup, A::RemoveMember], open("Show the group", "Accounts/UpdateAccount", "/users/groups/{group}")),
    (&[A::DropCodeRequirement], open("Change the sign-in", "Accounts/SetSignInPolicy", "/users/sign-in")),
    (&[A::JoinDomain, A::LeaveDomain, A::RefreshDomain], open("Show the domain", "Smb/JoinDomain", "/users/domain")),
    (&[A::DeleteExport], open("Show the share", "Exports/Delete", "/exports/{export}")),
    (&[A::ShowExport], open("Show the share", "Exports/Get", "/exports/{export}")),
    (&[A::ListExports, A::ReviewExports], open("Show the shares", "Exports/List", "/exports")),
    (&[A::ReopenExports, A::ServeOverNfs, A::BlockHost, A::AllowUser],
        open("Show the shares", "Exports/Update", "/exports")),
    (&[A::ServeOverSmb, A::MoveShareToNode, A::UnblockHost, A::AdmitHost],
        open("Edit the share", "Exports/Update", "/exports/{export}")),
    (&[A::ShowAddress, A::ListAddresses], open("Show the addresses", "Addresses/List", "/addresses")),
    (&[A::AddAddressForShares], open("Give the shares an address", "Addresses/Create", "/addresses")),
    (&[A::EnableLinks], open("Turn links on", "Shares/SetListener", "/shares")),
    (&[A::CreateAddress, A::MoveSharesToAddress], open("Show the addresses", "Addresses/Update", "/addresses")),

    (&[A::ShowJob, A::WaitForJob], open("Show the job", "Jobs/Get", "/jobs/{job}")),
    (&[A::DismissJob], call("Dismiss the job", "Jobs/Dismiss")),
    (&[A::ListJobs, A::ShowJobs], open("Show the jobs", "Jobs/List", "/jobs")),
    (&[A::CancelJob], open("Show the job", "Jobs/Cancel", "/jobs/{job}")),
    (&[A::TestNotification], call("Send a test message", "Notifications/Test")),
    (&[A::ReadAuditLog], open("Show who did it", "Audit/List", "/audit")),
    (&[A::EnlargeFileAudit], call("Change the file audit", "FileAudit/Resize")),
];

fn way(remedy: &Remedy) -> Option<&'static Way> {
    let action = remedy.known_action()?;
    WAYS.iter().find(|(actions, _)| actions.contains(&action)).map(|(_, way)| way)
}

/// Returns whether a user with the necessary role can perform a remedy in the console.
pub fn is_supported(remedy: &Remedy) -> bool {
    way(remedy).is_some()
}

/// Returns the button of a remedy, or nothing if this user cannot perform it in the console.
pub fn button(page: &Page, remedy: &Remedy) -> Markup {
    let Some(way) = way(remedy).filter(|way| page.may(way.method)) else { return Markup::default() };
    let target = way.form.filter(|form| !form.contains('{')).map_or_else(|| url(remedy), str::to_owned);
    html! { a.button.danger[remedy.is_destructive()] href=(target) { (way.label) } }
}

/// Returns the URL of a remedy's page.
fn url(remedy: &Remedy) -> String {
    let parameters = remedy.definition().map(|definition| definition.parameters).unwrap_or_default();
    let pairs = parameters.iter().zip(&remedy.arguments);
    let query: Vec<_> = pairs.map(|(parameter, value)| format!("{}={}", parameter.name, encode(value))).collect();
    format!("/remedies/{}{}{}", remedy.action, if query.is_empty() { "" } else { "?" }, query.join("&"))
}

fn encode(argument: &Span) -> String {
    web::name::encode(argument.text.as_bytes())
}

/// Returns the remedy that the URL of a request describes, if the user may perform it.
fn requested(page: &Page, action: String) -> Result<(Remedy, &'static Way)> {
    let mut remedy = Remedy { action, arguments: Vec::new() };
    let found = remedy.definition().zip(way(&remedy));
    let (definition, way) = found.ok_or_else(|| PageError::not_found("The console has no such action."))?;
    page.require(way.method, "Your role does not allow this. Ask an admin.")?;
    for parameter in definition.parameters {
        let value = page.query(parameter.name).ok_or_else(|| PageError::invalid("The address is incomplete."))?;
        remedy.arguments.push(Span::new(parameter.kind, String::from_utf8_lossy(&value)));
    }
    Ok((remedy, way))
}

pub async fn show(page: Page, Path(action): Path<String>) -> PageResult {
    let (remedy, way) = requested(&page, action)?;
    match way.form {
        Some(template) => Ok(Redirect::to(&Box::pin(form_url(&page, &remedy, template)).await?).into_response()),
        None => Ok(render(&page, &remedy, way, &Fields::default())),
    }
}

pub async fn submit(page: Page, Path(action): Path<String>, Form(fields): Form<Fields>) -> PageResult {
    let (remedy, way) = requested(&page, action)?;
    let outcome = async {
        if remedy.is_destructive() {
            fields.require_confirmation()?;
        }
        Box::pin(perform(&page, &remedy)).await
    };
    Ok(match outcome.await {
        Ok(Some(job)) => page.redirect(&format!("/jobs/{job}"), ""),
        Ok(None) => page.redirect("/", "That is done. An alert may take a moment to end."),
        Err(error) => render(&page, &remedy, way, &fields.rejected(error)),
    })
}

fn render(page: &Page, remedy: &Remedy, way: &Way, fields: &Fields) -> Response {
    let is_destructive = remedy.is_destructive();
    let controls = html! {
        (fields.error(page))
        p { (problem::text(&remedy.description())) }
        @if is_destructive { div.fields { (fields.confirmation("This cannot be undone.")) } }
        div.actions { button.danger[is_destructive].primary[!is_destructive] { (way.label) } a.button href="/" { "Cancel" } }
    };
    fields.respond(page.render(way.label, html! { section.card { (page.form(&url(remedy), controls)) } }))
}

/// Fills in the template of [`Way::form`].
async fn form_url(page: &Page, remedy: &Remedy, template: &str) -> Result<String> {
    let mut url = String::new();
    // The pieces alternate between literal parts and placeholders.
    for (position, piece) in template.split(['{', '}']).enumerate() {
        url += &match piece.strip_suffix(".id") {
            _ if position % 2 == 0 => piece.to_owned(),
            Some(name) => id(page, argument(remedy, name)?).await?.to_string(),
            None => encode(argument(remedy, piece)?),
        };
    }
    Ok(url)
}

fn argument<'a>(remedy: &'a Remedy, name: &str) -> Result<&'a Span> {
    remedy.argument(name).ok_or_else(|| PageError::invalid("The address is incomplete."))
}

/// Returns the ID of a node, policy, site or snapshot.
async fn id(page: &Page, thing: &Span) -> Result<u64> {
    let (client, name) = (page.client().await?, thing.text.as_str());
    match thing.kind {
        Kind::Policy => Ok(client.policy(name).await?.id.0),
        Kind::Site => Ok(client.get_site(name).await?.id.0),
        Kind::Snapshot => Ok(client.get_snapshot(name).await?.id.0),
        _ => {
            let mut nodes = client.status().await?.nodes.into_iter().filter_map(|status| status.node);
            let gone = || PageError::not_found(format!("There is no node {name}. It may have been removed."));
            nodes.find(|node| node.name == name).map(|node| node.id).ok_or_else(gone)
        }
    }
}

/// Makes the call of a remedy. Returns the name of the job that it has started, if any.
async fn perform(page: &Page, remedy: &Remedy) -> Result<Option<String>> {
    let client = page.client().await?;
    let job = match remedy.known_action() {
        Some(Action::RotateAuthority) => client.rotate_authority(v1::RotateAuthorityRequest {}).await?,
        Some(Action::ScrubPool) => client.scrub_pool(v1::ScrubPoolRequest { name: value(remedy, "pool")? }).await?,
        Some(Action::VerifySite) => {
            let site = id(page, argument(remedy, "site")?).await?;
            client.verify(v1::VerifyRequest { site, read_data: None }).await?
        }
        Some(action @ (Action::PruneSite | Action::PruneSiteNow)) => {
            let grace =
                Some(wire::duration_message(if action == Action::PruneSite { PRUNE_GRACE } else { Duration::ZERO }));
            let site = id(page, argument(remedy, "site")?).await?;
            client.prune(v1::PruneRequest { site, dry_run: false, grace }).await?
        }
        Some(Action::RunBackup | Action::RetryBackup) => {
            let policy = client.policy(&value::<String>(remedy, "policy")?).await?;
            return Ok(Some(client.run_backup(policy.id, Shrinkage::Reject, false).await?.id.to_string()));
        }
        _ => return Box::pin(change(page, &client, remedy)).await.map(|()| None),
    };
    Ok(Some(job.name))
}

/// Makes the call of a remedy that starts no job.
async fn change(page: &Page, client: &Client, remedy: &Remedy) -> Result<()> {
    let time =
        || value(remedy, "time").map(|time: jiff::Timestamp| Timestamp { seconds: time.as_second(), nanoseconds: 0 });
    let pool = || value(remedy, "pool").map(|name| v1::UpdatePoolRequest { name, ..Default::default() });
    match remedy.known_action() {
        Some(Action::ResumeNode) => {
            let node = id(page, argument(remedy, "node")?).await?;
            client
                .set_node_mode(v1::SetNodeModeRequest { node, mode: v1::NodeMode::InService.into(), force: false })
                .await?;
        }
        Some(Action::ReleaseHold) => {
            client.release_hold(v1::ReleaseHoldRequest { id: value(remedy, "hold")? }).await?;
        }
        Some(Action::AcceptTime) => {
            client.accept_time(time()?).await?;
        }
        Some(Action::RewindTime) => {
            client.rewind_time(time()?).await?;
        }
        Some(Action::RaiseFormatLevel) => {
            page.api()
                .cluster()
                .raise_format_level(v1::RaiseFormatLevelRequest { level: value(remedy, "level")? })
                .await?;
        }
        Some(Action::SetReplicas) => {
            client.update_pool(v1::UpdatePoolRequest { replicas: Some(value(remedy, "count")?), ..pool()? }).await?;
        }
        Some(Action::StopErasureCoding) => {
            client.update_pool(v1::UpdatePoolRequest { erasure: Some("off".to_owned()), ..pool()? }).await?;
        }
        Some(Action::DismissAlert) => {
            client
                .dismiss_alert(v1::DismissAlertRequest { code: value(remedy, "code")?, accepted_paths: Vec::new() })
                .await?;
        }
        Some(Action::ResumePolicy) => {
            client.pause_policy(&value::<String>(remedy, "policy")?, false).await?;
        }
        Some(Action::TestSite) => test_site(client, &value::<String>(remedy, "site")?).await?,
        Some(Action::AcceptProtection) => {
            let site = id(page, argument(remedy, "site")?).await?;
            client.accept_protection(v1::AcceptProtectionRequest { site }).await?;
        }
        Some(Action::EndStandbyTest) => {
            page.api().restores().end_test(v1::EndTestRequest {}).await?;
        }
        Some(Action::DismissJob) => {
            client.dismiss_job(v1::DismissJobRequest { name: value(remedy, "job")? }).await?;
        }
        Some(Action::TestNotification) => {
            page.api()
                .notifications()
                .test(v1::TestNotificationRequest { name: value(remedy, "notification")? })
                .await?;
        }
        Some(Action::EnlargeFileAudit) => {
            let bytes = policy::parse_bytes(&argument(remedy, "size")?.text).map_err(PageError::invalid)?;
            page.api().file_audit().resize(v1::ResizeFileAuditRequest { bytes }).await?;
        }
        _ => return Err(PageError::invalid("This action has a form of its own.")),
    }
    Ok(())
}

/// Parses an argument.
fn value<T: std::str::FromStr<Err: ToString>>(remedy: &Remedy, name: &str) -> Result<T> {
    argument(remedy, name)?.text.parse().map_err(PageError::invalid)
}

/// Fails with the reason of each node that cannot use a site.
async fn test_site(client: &Client, name: &str) -> Result<()> {
    let tests = client.test_site(client.get_site(name).await?.id).await?;
    let cluster = client.status().await?;
    let reason = |test: &v1::SiteTest| {
        let reason = test.problem.as_ref().map_or_else(|| "it lacks the site's keys".to_owned(), ToString::to_string);
        format!("Node {} cannot use the site: {reason}.", cluster.node_name(test.node))
    };
    let reasons: Vec<_> = tests.iter().filter(|test| test.problem.is_some() || !test.has_keys).map(reason).collect();
    if reasons.is_empty() { Ok(()) } else { Err(PageError::new(StatusCode::CONFLICT, reasons.join(" "))) }
}

#[cfg(test)]
mod tests {
    use auth::RolePolicy;

    use super::*;

    #[test]
    fn every_way_names_a_method_and_parameters_that_exist() {
        let ways = WAYS.iter().flat_map(|(actions, way)| actions.iter().map(move |action| (action, way)));
        for (action, way) in ways {
            let method = format!("/holdfast.v1.{}", way.method);
            assert!(RolePolicy::rules().any(|rule| rule.method == method), "{method}");
            for placeholder in way.form.unwrap_or_default().split(['{', '}']).skip(1).step_by(2) {
                let is_it = |name: &str| name == placeholder.trim_end_matches(".id");
                assert!(action.definition().parameters.iter().any(|parameter| is_it(parameter.name)), "{action:?}");
            }
        }
    }

    #[test]
    fn arguments_cannot_add_parameters_to_the_url() {
        let url = url(&Remedy::replace_disk("n1", "x&lost=disk#"));
        assert_eq!(url, "/remedies/replace_disk?node=n1&disk=x%26lost%3Ddisk%23");
    }
}
