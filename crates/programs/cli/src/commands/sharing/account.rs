//! The parts of `holdfast user` that concern an account's identity in the file system, and its password.

use std::io::IsTerminal as _;
use std::path::PathBuf;

use clap::Args;
use client::{Client, printable};
use serde_json::{Value, json};
use wire::v1;

use crate::Result;
use crate::ui::{Output, passphrase};

/// The options of `user create` that describe the identity.
#[derive(Debug, Args)]
pub struct Identity {
    /// The person's name, such as "Ann Lee"
    #[arg(long, value_name = "TEXT")]
    full_name: Option<String>,
    /// Make the user a member of this group; may be repeated
    #[arg(long = "group", value_name = "GROUP")]
    groups: Vec<String>,
    /// Group of the files that the user creates outside shared directories [default: users]
    #[arg(long, value_name = "GROUP")]
    primary_group: Option<String>,
    /// UID, such as the one that the user has on your Linux hosts [default: a new one, from 70000 on]
    #[arg(long, conflicts_with = "new_id")]
    uid: Option<u32>,
    /// Let the user act as root in SMB shares that have --no-root-squash
    #[arg(long)]
    file_admin: bool,
    #[command(flatten)]
    id: FormerName,
    /// Read the password from the first line of this file [default without --role: $HOLDFAST_PASSWORD, or a prompt]
    #[arg(long, value_name = "FILE")]
    password_file: Option<PathBuf>,
    /// Set no password: the user works only through NFS and mounts
    #[arg(long, conflicts_with = "password_file")]
    no_password: bool,
}

/// The options for a name that a deleted user or group had.
#[derive(Debug, Args)]
pub struct FormerName {
    /// Take over the ID of the deleted one of this name, or the given ID of another, and with it the files and permissions
    #[arg(long)]
    reuse_id: bool,
    /// Get a new ID although a deleted one had this name
    #[arg(long, conflicts_with = "reuse_id")]
    new_id: bool,
}

/// The options of `user update` that change the identity or the sign-in.
#[derive(Debug, Args)]
pub struct Changes {
    /// Set the person's name; an empty one removes it
    #[arg(long, value_name = "TEXT")]
    full_name: Option<String>,
    /// Add the user to this group; may be repeated
    #[arg(long = "add-group", value_name = "GROUP")]
    add_groups: Vec<String>,
    /// Remove the user from this group; may be repeated
    #[arg(long = "remove-group", value_name = "GROUP")]
    remove_groups: Vec<String>,
    /// Let the user act as root in SMB shares that have --no-root-squash
    #[arg(long)]
    file_admin: bool,
    /// Undo --file-admin
    #[arg(long, conflicts_with = "file_admin")]
    no_file_admin: bool,
    /// Forget the user's key for one-time codes, for example after the loss of a phone
    #[arg(long)]
    reset_code: bool,
}

impl FormerName {
    pub fn choice(&self) -> i32 {
        i32::from(match (self.reuse_id, self.new_id) {
            (true, _) => v1::IdChoice::Reuse,
            (_, true) => v1::IdChoice::New,
            _ => v1::IdChoice::Unspecified,
        })
    }
}

impl Identity {
    /// Returns `None` if only a role is asked for.
    pub async fn into_request(self, name: &str, has_role: bool) -> Result<Option<v1::CreateAccountRequest>> {
        let Self { full_name, groups, primary_group, uid, file_admin, id, password_file, no_password } = self;
        let ids = v1::CreateAccountRequest { uid, primary_group, id_choice: id.choice(), ..Default::default() };
        let request = v1::CreateAccountRequest { full_name: full_name.unwrap_or_default(), groups, file_admin, ..ids };
        if has_role && request == v1::CreateAccountRequest::default() && password_file.is_none() && !no_password {
            return Ok(None);
        }
        let is_at_hand = passphrase::has_account_password() || std::io::stdin().is_terminal();
        let password = match password_file.is_some() || (is_at_hand && !has_role && !no_password) {
            true => Some(passphrase::read_account_password(password_file.as_deref()).await?.to_string()),
            false => None,
        };
        Ok(Some(v1::CreateAccountRequest { name: name.to_owned(), password, ..request }))
    }
}

impl Changes {
    /// Returns `None` if nothing is to change.
    pub fn into_request(self, name: &str) -> Option<v1::UpdateAccountRequest> {
        let Self { full_name, add_groups, remove_groups, file_admin, no_file_admin, reset_code } = self;
        let file_admin = (file_admin || no_file_admin).then_some(file_admin);
        let unchanged = || v1::UpdateAccountRequest { name: name.to_owned(), ..Default::default() };
        let request =
            v1::UpdateAccountRequest { full_name, add_groups, remove_groups, file_admin, reset_code, ..unchanged() };
        (request != unchanged()).then_some(request)
    }
}

/// Sets or removes a password.
pub async fn passwd(request: v1::SetPasswordRequest, client: &Client, output: &mut Output) -> Result<()> {
    let verb = if request.password.is_some() { "set" } else { "removed" };
    let account = client.set_password(request).await?;
    output.summary(format!("{verb} the password of user {}", account.name), &value(&account))
}

/// Blocks or unblocks a user.
pub async fn block(name: &str, blocked: bool, client: &Client, output: &mut Output) -> Result<()> {
    for warning in client.block_user(name, blocked).await? {
        output.warn_of(warning);
    }
    let line = match blocked {
        true => format!("blocked user {name} from all files and any role, until `holdfast user unblock`"),
        false => format!("unblocked user {name}"),
    };
    output.summary(line, &json!({ "name": name, "blocked": blocked }))
}

/// Lists every way in that a user has.
pub async fn access(name: &str, client: &Client, output: &mut Output) -> Result<()> {
    let row = |item: &v1::AccessItem| {
        let cells = [item.kind.as_str(), &item.name, if item.open { "open" } else { "closed" }, &item.detail];
        (cells.map(|text| printable(text.as_bytes())).to_vec(), access_value(item))
    };
    let items = client.user_access(name).await?;
    output.table(&["KIND", "NAME", "STATE", "DETAIL"], items.iter().map(row))
}

pub fn access_value(item: &v1::AccessItem) -> Value {
    json!({ "kind": item.kind, "name": item.name, "open": item.open, "detail": item.detail })
}

/// Changes whether the console asks for one-time codes, or with `None` shows it.
pub async fn require_code(wanted: Option<bool>, client: &Client, output: &mut Output) -> Result<()> {
    let v1::SignInPolicy { requires_code } = match wanted {
        Some(requires_code) => client.set_sign_in_policy(v1::SignInPolicy { requires_code }).await?,
        None => client.get_sign_in_policy(v1::GetSignInPolicyRequest {}).await?,
    };
    let line = match requires_code {
        true => "users with a role need a one-time code, besides the password, to sign in to the console",
        false => "the console asks for no one-time codes",
    };
    output.result(line, &json!({ "requires_code": requires_code }))
}

/// Describes an account that has just been created.
pub fn created(account: &v1::UserAccount) -> String {
    let v1::UserAccount { name, uid, has_password, .. } = account;
    let line = format!("created user {name} with the UID {}, in {}", uid.unwrap_or_default(), groups(account));
    if *has_password { line } else { format!("{line}\nfor SMB, set a password with `holdfast user passwd {name}`") }
}

/// Lists the groups of an account, starting with the primary one.
pub fn groups(account: &v1::UserAccount) -> String {
    let names = account.groups.iter().map(|group| group.name.as_str());
    printable(Vec::from_iter(names.chain(account.file_admin.then_some("administrators"))).join(",").as_bytes())
}

pub fn value(account: &v1::UserAccount) -> Value {
    json!({
        "name": account.name,
        "full_name": account.full_name,
        "uid": account.uid,
        "gid": account.groups.first().map(|group| group.id),
        "groups": Vec::from_iter(account.groups.iter().map(|group| &group.name)),
        "role": (account.role != 0).then(|| account.role().name()),
        "file_admin": account.file_admin,
        "has_password": account.has_password,
        "has_code": account.has_code,
        "from_domain": account.from_domain,
        "blocked": account.blocked,
    })
}
