//! Plans the exports, the users and the floating addresses of a file.

use std::collections::BTreeSet;
use std::time::Duration;

use client::Client;
use policy::ExportPatch;
use serde_json::json;
use types::{ErrorKind, Export, FloatingAddress, UserRole};
use wire::{Numbered as _, v1};

use super::accounts::Pending;
use super::diff::Diff;
use super::file::{Declarations, ExportEntry, Source, UserEntry};
use super::{Desired, Steps, with_undeclared};
use crate::commands::protection::settings::{self, Fields};
use crate::commands::sharing::{address, export, user};
use crate::ui::{Format, passphrase, text, warn};
use crate::{CliError, Result};

pub async fn plan_exports(
    source: &Source,
    declared: &Declarations,
    client: &Client,
    pending: &Pending,
) -> Result<Steps> {
    if declared.export.is_empty() {
        return Ok(Steps::new());
    }
    let existing = client.exports().await?;
    let mut paths: Vec<_> = existing.iter().map(|export| (&export.path, &export.name)).collect();
    let mut steps = Steps::new();
    for (name, entry) in &declared.export {
        let invalid = |reason: String| source.entry_error("export", name, entry, reason);
        let entry = entry.get_ref();
        check_protocols(entry).map_err(|reason| invalid(reason.to_owned()))?;
        if let Some(ip) = entry.patch.address.filter(|ip| *ip != Export::OWN_ADDRESS) {
            let floating = client.floating_addresses().await?;
            let mut known = floating.iter().map(|known| &known.address).chain(declared.address.keys());
            if !known.any(|known| address::ip(known) == Some(ip)) {
                return Err(invalid(format!("{ip} is not a floating address: declare it in an [address] table")));
            }
        }
        let path = &entry.path.0;
        if let Some((_, other)) = paths.iter().find(|(taken, other)| *taken == path && *other != name) {
            return Err(invalid(format!("{path} is already exported as {other:?}")));
        }
        paths.push((path, name));
        let current = existing.iter().find(|export| export.name == *name);
        let mut wanted = declared_export(name, entry, current);
        if let Some(texts) = &entry.allow {
            wanted.allow = acl_entries(texts, client, pending).await.map_err(|error| invalid(error.to_string()))?;
        }
        let diff = Diff::new("export", name, current.map(export_fields).transpose()?, export_fields(&wanted)?);
        let desired = match current {
            Some(current) if current.path != *path => {
                let reason =
                    format!("its path is {}, and cannot change: run `holdfast export delete` first", current.path);
                return Err(invalid(reason));
            }
            Some(current) => Desired::UpdateExport(update_request(current, wanted)),
            None => {
                // The cluster creates a missing directory. Without `allow`, that is more likely a misspelled path.
                let root = match entry.allow {
                    Some(_) => 0,
                    None if entry.patch.homes => 0,
                    None => export::directory(client, path).await.map_err(|error| invalid(error.to_string()))?.0,
                };
                Desired::CreateExport(v1::Export { root, ..wanted }.into())
            }
        };
        steps.push((diff, desired));
    }
    Ok(with_undeclared(steps, "export", existing.iter().map(|export| export.name.clone())))
}

fn check_protocols(entry: &ExportEntry) -> Result<(), &'static str> {
    let ExportEntry { smb, patch, .. } = entry;
    if (patch.nfs && patch.clients.is_empty()) || (patch.insecure && !patch.nfs) {
        return Err("`nfs` requires `clients`, and `insecure` requires `nfs`");
    }
    if patch.address.is_some() && !smb {
        return Err("`address` requires `smb`");
    }
    if patch.encrypt && !smb {
        return Err("`encrypt` requires `smb`");
    }
    Ok(())
}

/// Returns the export that an entry declares, but with the current `allow`.
fn declared_export(name: &str, entry: &ExportEntry, current: Option<&v1::Export>) -> v1::Export {
    let mut export = Export { name: name.to_owned(), path: entry.path.0.clone(), ..Export::default() };
    entry.patch.clone().apply(&mut export);
    export.smb_address = export.smb_address.or(entry.smb.then_some(Export::OWN_ADDRESS));
    let v1::Export { allow, etag, .. } = current.cloned().unwrap_or_default();
    v1::Export { allow, etag, ..export.into() }
}

fn update_request(current: &v1::Export, wanted: v1::Export) -> v1::UpdateExportRequest {
    let mut paths: Vec<_> = ExportPatch::SETTINGS.iter().map(|setting| setting.field).collect();
    paths.extend((allowed(current) != allowed(&wanted)).then_some("allow"));
    v1::UpdateExportRequest { export: Some(wanted), update_mask: Some(wire::mask(&paths)), validate_only: false }
}

/// Parses the `allow` of an export, with the names as the cluster spells them.
async fn acl_entries(texts: &[String], client: &Client, pending: &Pending) -> Result<Vec<v1::AclEntry>> {
    if texts.is_empty() {
        return Err(CliError::usage("`allow` needs at least one entry"));
    }
    let mut entries = Vec::new();
    for text in texts {
        let Some((who, level @ ("read" | "write" | "none"))) = text.rsplit_once('=') else {
            return Err(CliError::usage(format!("{text:?} is not WHO=read, WHO=write or WHO=none")));
        };
        let unknown =
            || CliError::usage(format!("unknown {who:?}: expected everyone, or user:NAME or group:NAME of an account"));
        let who = pending.spelling(client, who).await?.ok_or_else(unknown)?;
        entries.push(v1::AclEntry { who, level: level.to_owned() });
    }
    Ok(entries)
}

/// Returns the entries of an export in a form that can be compared. The cluster omits the default entries.
fn allowed(export: &v1::Export) -> BTreeSet<String> {
    let entries = export.allow.iter().map(|entry| format!("{}={}", entry.who, entry.level));
    entries.filter(|entry| !["owner=write", "owning-group=none", "everyone=none"].contains(&entry.as_str())).collect()
}

fn export_fields(export: &v1::Export) -> Result<Fields> {
    let settings = export::settings(export)?;
    let mut fields = vec![("path", json!(export.path)), ("smb", json!(settings.smb_address.is_some()))];
    fields.extend(settings::fields(ExportPatch::SETTINGS, &settings));
    fields.push(("allow", json!(allowed(export))));
    Ok(fields)
}

pub async fn plan_users(
    source: &Source,
    declared: &Declarations,
    client: &Client,
    pending: &Pending,
    format: Format,
) -> Result<Steps> {
    if declared.user.is_empty() {
        return Ok(Steps::new());
    }
    let existing = client.users().await?;
    let exports = client.exports().await?;
    let is_known =
        |name: &String| declared.export.contains_key(name) || exports.iter().any(|known| known.name == *name);
    let mut steps = Steps::new();
    for (name, entry) in &declared.user {
        let invalid = |reason: String| source.entry_error("user", name, entry, reason);
        let Some(arguments) = new_role(name, entry.get_ref(), pending).map_err(invalid)? else { continue };
        if let Some(export) = arguments.exports.iter().find(|export| !is_known(export)) {
            return Err(invalid(format!("unknown export {export:?}: declare [export.{export:?}]")));
        }
        let current = existing.iter().find(|user| user.name == *name);
        let run_as =
            pinned_ids(&arguments, current, client, pending).await.map_err(|error| invalid(error.to_string()))?;
        let mut exports = arguments.exports.clone();
        exports.sort();
        exports.dedup();
        let wanted = v1::User {
            name: name.clone(),
            role: arguments.role.number(),
            exports,
            run_as,
            lifetime: arguments.validity.certificate_lifetime.map(wire::seconds_message),
            // A file that names no end must not undo one.
            end_time: arguments.validity.expires.map(Into::into).or(current.and_then(|current| current.end_time)),
            ..current.cloned().unwrap_or_default()
        };
        let diff = Diff::new("user", name, current.map(user_fields), user_fields(&wanted));
        steps.push(match current {
            None => (diff, Desired::CreateUser(arguments)),
            // A file that nobody has edited yet must not undo a revocation.
            Some(current) if current.revoked => {
                let warning =
                    format!("user {name} stays revoked: remove it from the file, or run `holdfast user create`");
                warn(format, &warning);
                (Diff::new("user", name, Some(Fields::new()), Fields::new()), Desired::Undeclared)
            }
            Some(current) if current.role != wanted.role => {
                return Err(invalid(format!(
                    "its certificates have the role {}: run `holdfast user revoke` and `holdfast user create`",
                    current.role().name()
                )));
            }
            Some(_) => {
                let update_mask = Some(wire::mask(&["exports", "run_as", "lifetime", "end_time"]));
                (diff, Desired::UpdateUser(v1::UpdateUserRequest { user: Some(wanted), update_mask }))
            }
        });
    }
    Ok(with_undeclared(steps, "user", existing.into_iter().filter(|user| !user.revoked).map(|user| user.name)))
}

/// Returns the IDs that a client is to run as, or the names if this run creates one of them.
async fn pinned_ids(
    new: &user::NewRole,
    current: Option<&v1::User>,
    client: &Client,
    pending: &Pending,
) -> Result<Option<String>> {
    let text = match &new.run_as {
        Some(text) => text,
        None if new.role != UserRole::Client => return Ok(None),
        None if pending.users.contains(&new.name) => &new.name,
        // The cluster pins a new client to the account of its name.
        None if current.is_some_and(|current| current.run_as.is_none()) => return Ok(None),
        None => match client.get_account(v1::AccountName { name: new.name.clone() }).await {
            Ok(account) if account.uid.is_some() && account.name == new.name => &new.name,
            Err(error) if error.kind() == ErrorKind::Unavailable => return Err(error.into()),
            _ => return Ok(None),
        },
    };
    if pending.occurs_in(text) { Ok(Some(text.clone())) } else { user::resolve_run_as(client, Some(text)).await }
}

pub async fn update_user(mut request: v1::UpdateUserRequest, client: &Client) -> Result<()> {
    if let Some(wanted) = &mut request.user {
        wanted.run_as = user::resolve_run_as(client, wanted.run_as.as_deref()).await?;
    }
    client.update_user(request).await?;
    Ok(())
}

/// Returns the role of a user, if it has one. Makes the checks that the cluster would make only after earlier entries have
/// been applied.
fn new_role(name: &str, entry: &UserEntry, pending: &Pending) -> Result<Option<user::NewRole>, String> {
    let UserEntry { role, exports, run_as, certificate_lifetime, expires, output, password_file, .. } = entry;
    let Some(role) = role else {
        let needs_role = !exports.is_empty()
            || [run_as.is_some(), certificate_lifetime.is_some(), expires.is_some(), output.is_some()].contains(&true);
        let reason = "`exports`, `run_as`, `certificate_lifetime`, `expires` and `output` require `role`";
        return if needs_role { Err(reason.to_owned()) } else { Ok(None) };
    };
    if *role == UserRole::Client && exports.is_empty() {
        return Err("a client needs `exports`".to_owned());
    }
    if *role != UserRole::Client && (!exports.is_empty() || run_as.is_some()) {
        return Err("only a client can have `exports` or `run_as`".to_owned());
    }
    let lifetime = certificate_lifetime.as_ref().map_or(auth::USER_CERTIFICATE_LIFETIME, |period| period.0).as_secs();
    if !(1..=auth::CERTIFICATE_LIFETIME_MAX.as_secs()).contains(&lifetime) {
        return Err("`certificate_lifetime` must be between 1s and 3650d".to_owned());
    }
    let expires =
        expires.as_deref().map(text::parse_time).transpose().map_err(|error| format!("`expires`: {error}"))?;
    let validity = user::Validity { valid_for: None, expires, certificate_lifetime: Some(lifetime) };
    let file = password_file.as_deref().filter(|_| pending.users.contains(name));
    let password = file.map(passphrase::from_file).transpose().map_err(|error| error.to_string())?;
    Ok(Some(user::NewRole {
        name: name.to_owned(),
        role: *role,
        exports: exports.clone(),
        run_as: run_as.clone(),
        validity,
        output: output.clone(),
        password: password.map(|password| password.to_string()),
    }))
}

fn user_fields(user: &v1::User) -> Fields {
    let lifetime = user.lifetime.map(wire::whole_seconds).map(Duration::from_secs);
    vec![
        ("role", json!(user.role().name())),
        ("exports", json!(user.exports)),
        ("run_as", json!(user.run_as)),
        ("certificate_lifetime", json!(lifetime.map(policy::exact_duration))),
        ("expires", json!(text::time_of(user.end_time).map(text::exact_time))),
    ]
}

pub async fn plan_addresses(source: &Source, declared: &Declarations, client: &Client) -> Result<Steps> {
    if declared.address.is_empty() {
        return Ok(Steps::new());
    }
    let existing = client.floating_addresses().await?;
    let fields = |interface: &str| vec![("interface", json!(interface))];
    let mut steps = Steps::new();
    for (name, entry) in &declared.address {
        let invalid = |reason: String| source.entry_error("address", name, entry, reason);
        let interface = &entry.get_ref().interface;
        let wanted = FloatingAddress::new(name, interface).map_err(|error| invalid(error.to_string()))?;
        if steps.iter().any(|(diff, _)| address::ip(&diff.name) == Some(wanted.ip)) {
            return Err(invalid("it is declared twice".to_owned()));
        }
        let address = wanted.to_string();
        let request = v1::CreateAddressRequest { address, interface: interface.clone(), validate_only: false };
        let current = existing.iter().find(|current| address::ip(&current.address) == Some(wanted.ip));
        match current {
            // The interface is only a preference, which the nodes need not follow.
            Some(current) if current.address == request.address => {}
            Some(v1::Address { address, .. }) => {
                return Err(invalid(format!("it exists as {address}: change it with `holdfast address update`")));
            }
            None => {
                match client.create_address(v1::CreateAddressRequest { validate_only: true, ..request.clone() }).await {
                    Err(error) if error.kind() == ErrorKind::InvalidRequest => return Err(invalid(error.to_string())),
                    result => drop(result?),
                }
            }
        }
        let diff = Diff::new("address", &request.address, current.map(|_| fields(interface)), fields(interface));
        steps.push((diff, Desired::Address(request)));
    }
    Ok(with_undeclared(steps, "address", existing.into_iter().map(|current| current.address)))
}
