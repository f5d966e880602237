//! `holdfast user`: manages users and their certificates. Private keys are generated here and never leave this machine.

use std::collections::BTreeMap;
use std::path::PathBuf;

use auth::{NodeKey, SecretText};
use clap::{Args, Subcommand, ValueEnum};
use client::Client;
use serde_json::{Value, json};
use types::{Credentials, ErrorKind, Timestamp, UserRole};
use wire::v1::create_user_request::End;
use wire::{Numbered as _, v1};

use super::account::{self, Changes, Identity};
use crate::commands::examples;
use crate::config::ClusterOptions;
use crate::ui::{Output, passphrase, text};
use crate::{CliError, Invocation, Result, accounts};

const HEADINGS: [&str; 9] =
    ["NAME", "UID", "GROUPS", "ROLE", "EXPORTS", "RUN AS", "EXPIRES", "ACCOUNT ENDS", "FULL NAME"];

const ONLY_ROLES_END: &str =
    "end dates and lifetimes apply only to a role: access over SMB lasts until `holdfast user delete`";

/// User commands.
#[derive(Debug, Subcommand)]
pub enum Command {
    /// Create a user: one account for SMB, NFS, mounts, quotas and the console
    ///
    /// With --role, the user gets a key and a certificate, which are saved as a context of the same name. A role alone creates no
    /// UID. An existing user gets the part that it lacks: the UID, or the role.
    ///
    /// Roles: an admin may do everything. An operator runs backups, snapshots and checks. A viewer reads the status and the
    /// configuration. A client accesses the files of its exports, and nothing else.
    #[command(after_help = examples(&[
        "holdfast user create ann --full-name 'Ann Lee' --group finance --password-file ann.txt",
        "holdfast user create backup-bot --role operator",
        "holdfast user create laptop --role client --export home --run-as 1000:1000 --output laptop",
        "holdfast user create auditor --role viewer --valid-for 14d",
    ]))]
    Create(Box<Create>),
    /// Change a user's full name, groups and rights, when its role ends, or the lifetime of its later certificates
    #[command(after_help = examples(&["holdfast user update ann --add-group payroll", "holdfast user update auditor --expires 2027-03-01T00:00:00Z"]))]
    Update(Update),
    /// List the local users, and those of the domain
    #[command(after_help = examples(&["holdfast user list"]))]
    List,
    /// Show a user
    #[command(after_help = examples(&["holdfast user show backup-bot"]))]
    Show {
        /// User name
        name: String,
    },
    /// List every way in that a user has: exports, passwords, role, certificates, sessions, links, and what it created as an admin
    #[command(after_help = examples(&["holdfast user access bob"]))]
    Access {
        /// User name
        name: String,
    },
    /// Obtain a new certificate, which does not outlast the account; earlier ones remain valid until they expire
    #[command(after_help = examples(&["holdfast user renew", "holdfast user renew laptop --output laptop"]))]
    Renew {
        /// User to renew, which takes an admin [default: the user of the selected context]
        name: Option<String>,
        /// Save a configuration of its own in this directory
        #[arg(long, value_name = "DIR", requires = "name")]
        output: Option<PathBuf>,
    },
    /// Set or remove the password with which a user logs in over SMB and signs in to the web console
    ///
    /// It has 12 to 256 characters, and does not contain the name as a word. Sessions that were opened with the former password end.
    #[command(after_help = examples(&["holdfast user passwd ada", "holdfast user passwd ada --remove"]))]
    Passwd {
        /// User name
        name: String,
        /// Read the password from the first line of this file [default: $HOLDFAST_PASSWORD, or a prompt]
        #[arg(long, value_name = "FILE")]
        password_file: Option<PathBuf>,
        /// Remove the password
        #[arg(long, conflicts_with = "password_file")]
        remove: bool,
    },
    /// Require a one-time code, besides the password, from users with a role who sign in to the web console
    ///
    /// A user who has no authenticator app yet sets one up at the next sign-in.
    #[command(after_help = examples(&["holdfast user require-code on"]))]
    RequireCode {
        /// The new setting [default: show the current one]
        setting: Option<Switch>,
    },
    /// Block a user from all files, from its role and from the console, and end its connections and links at once
    ///
    /// The account, its password and its files are kept. The last admin cannot be blocked. To block a host, see `holdfast
    /// export update --block`.
    #[command(after_help = examples(&["holdfast user block bob"]))]
    Block {
        /// Name of a user or a client certificate, or a UID
        name: String,
    },
    /// End the block of a user
    #[command(after_help = examples(&["holdfast user unblock bob"]))]
    Unblock {
        /// Name of a user or a client certificate, or a UID
        name: String,
    },
    /// Delete a user, revoke its certificates and close its connections; its files are kept
    ///
    /// Its UID is refused from now on, and is not allocated again. `holdfast user create NAME --reuse-id` gives the files back.
    #[command(after_help = examples(&["holdfast user delete ann"]))]
    Delete {
        /// User name
        name: String,
    },
    /// Revoke all certificates of a user, and end its connections, locks, join tokens, console logins and links
    ///
    /// An admin may have kept the keys of the users that it created or renewed, and of the nodes that joined with its
    /// tokens, and the passwords that it set. Those are listed.
    #[command(after_help = examples(&["holdfast user revoke backup-bot", "holdfast user revoke mallory --cascade"]))]
    Revoke {
        /// User name
        name: String,
        /// Also end what it created, directly or through other admins, except your own account
        ///
        /// Revokes the roles that it created or renewed, blocks its own account and those that it created, and removes the
        /// passwords that it set.
        #[arg(long)]
        cascade: bool,
    },
}

/// The argument of `user require-code`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Switch {
    On,
    Off,
}

/// Arguments of `user create`.
#[derive(Debug, Args)]
pub struct Create {
    /// User name
    name: String,
    #[command(flatten)]
    identity: Identity,
    /// admin, operator, viewer or client [default: none]
    #[arg(long)]
    role: Option<UserRole>,
    /// Let a client access this export; may be repeated, and the first is its default
    #[arg(long = "export", value_name = "NAME", requires = "role", required_if_eq("role", "client"))]
    exports: Vec<String>,
    /// Run all requests of a client as this user, whichever its host asserts [default: itself, if it has a UID]
    ///
    /// Users and groups are names or IDs. A user of this host gets the groups that it now has here.
    #[arg(long, value_name = "USER[:GROUP[:GROUP,...]]", requires = "role")]
    run_as: Option<String>,
    #[command(flatten)]
    validity: Validity,
    /// Save a configuration of its own in this directory, to be handed to the user
    #[arg(long, value_name = "DIR", requires = "role")]
    output: Option<PathBuf>,
}

/// A role to create, with its first certificate.
pub struct NewRole {
    pub name: String,
    pub role: UserRole,
    pub exports: Vec<String>,
    /// Names or IDs.
    pub run_as: Option<String>,
    pub validity: Validity,
    pub output: Option<PathBuf>,
    /// The password for the console. A client has none.
    pub password: Option<String>,
}

/// How long an account and its certificates last.
#[derive(Debug, Args)]
#[group(skip)]
pub struct Validity {
    /// End the account this long from now, at most 3650d; renewing does not extend it
    #[arg(long, value_name = "DURATION", value_parser = seconds, conflicts_with = "expires")]
    pub valid_for: Option<u64>,
    /// End the account at this time; renewing does not extend it
    #[arg(long, value_name = "TIME", value_parser = text::parse_local_time)]
    pub expires: Option<Timestamp>,
    /// Lifetime of each certificate, which the user can renew; at most 3650d [default: until the account ends, or 365d]
    #[arg(long, value_name = "DURATION", value_parser = seconds)]
    pub certificate_lifetime: Option<u64>,
}

/// Arguments of `user update`.
#[derive(Debug, Args)]
pub struct Update {
    /// User name
    name: String,
    #[command(flatten)]
    changes: Changes,
    #[command(flatten)]
    validity: Validity,
    /// Let the account last until it is revoked
    #[arg(long, conflicts_with_all = ["valid_for", "expires"])]
    no_expires: bool,
}

pub async fn run(command: Command, invocation: &mut Invocation) -> Result<()> {
    let client = invocation.connect().await?;
    match command {
        Command::Create(arguments) => Box::pin(create(*arguments, &client, invocation)).await,
        Command::Renew { name, output } => Box::pin(renew(name, output, &client, invocation)).await,
        Command::List => Box::pin(list(&client, &mut invocation.output)).await,
        Command::Show { name } => Box::pin(show(name, &client, &mut invocation.output)).await,
        Command::Access { name } => Box::pin(account::access(&name, &client, &mut invocation.output)).await,
        Command::Update(arguments) => Box::pin(update(arguments, &client, &mut invocation.output)).await,
        Command::Passwd { name, password_file, remove } => {
            let password = match remove {
                true => None,
                false => Some(passphrase::read_account_password(password_file.as_deref()).await?.to_string()),
            };
            Box::pin(account::passwd(v1::SetPasswordRequest { name, password }, &client, &mut invocation.output)).await
        }
        Command::RequireCode { setting } => {
            let wanted = setting.map(|setting| setting == Switch::On);
            Box::pin(account::require_code(wanted, &client, &mut invocation.output)).await
        }
        Command::Block { name } => Box::pin(account::block(&name, true, &client, &mut invocation.output)).await,
        Command::Unblock { name } => Box::pin(account::block(&name, false, &client, &mut invocation.output)).await,
        Command::Delete { name } => {
            client.delete_account(v1::AccountName { name: name.clone() }).await?;
            invocation.output.summary(format!("deleted user {name}; its files are kept"), &json!({ "name": name }))
        }
        Command::Revoke { name, cascade } => {
            Box::pin(revoke(v1::RevokeUserRequest { name, cascade }, &client, invocation)).await
        }
    }
}

/// The two parts of a user. At least one is present.
#[derive(Default)]
struct Row {
    account: Option<v1::UserAccount>,
    role: Option<v1::User>,
}

async fn list(client: &Client, output: &mut Output) -> Result<()> {
    let mut rows = BTreeMap::<String, Row>::new();
    for user in client.users().await? {
        rows.insert(user.name.clone(), Row { account: None, role: Some(user) });
    }
    for account in client.all_accounts("").await? {
        let row = rows.entry(account.name.clone()).or_default();
        row.account = Some(account);
    }
    print(rows.into_values().collect(), client, output).await
}

async fn show(name: String, client: &Client, output: &mut Output) -> Result<()> {
    let role = find_role(client, &name).await?;
    let account = match client.get_account(v1::AccountName { name }).await {
        Err(error) if role.is_some() && error.kind() == ErrorKind::NotFound => None,
        result => Some(result?),
    };
    print(vec![Row { account, role }], client, output).await
}

async fn find_role(client: &Client, name: &str) -> Result<Option<v1::User>> {
    match client.get_user(v1::GetUserRequest { name: name.to_owned() }).await {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        result => Ok(Some(result?)),
    }
}

async fn update(arguments: Update, client: &Client, output: &mut Output) -> Result<()> {
    let Update { name, changes, validity, no_expires } = arguments;
    let (of_account, of_role) = (changes.into_request(&name), validity.into_update(&name, no_expires));
    if of_account.is_none() && of_role.is_none() {
        return Err(CliError::usage("nothing to change: see `holdfast user update --help`"));
    }
    if of_role.is_some() && find_role(client, &name).await?.is_none() {
        client.get_account(v1::AccountName { name }).await?;
        return Err(CliError::usage(ONLY_ROLES_END));
    }
    if let Some(request) = of_account {
        client.update_account(request).await?;
    }
    let Some(request) = of_role else { return show(name, client, output).await };
    // Admins who end their own account can make no further request.
    let account = client.get_account(v1::AccountName { name }).await.ok();
    let role = Some(client.update_user(request).await?);
    print(vec![Row { account, role }], client, output).await
}

impl Validity {
    /// Returns `None` if nothing is to change.
    fn into_update(self, name: &str, no_expires: bool) -> Option<v1::UpdateUserRequest> {
        let Self { valid_for, expires, certificate_lifetime } = self;
        let now = runtime::Clock::real().wall();
        let from_now =
            |seconds| Timestamp { seconds: now.seconds.saturating_add_unsigned(seconds), nanoseconds: now.nanoseconds };
        let end_time = expires.or(valid_for.map(from_now)).map(Into::into);
        let lifetime = certificate_lifetime.map(wire::seconds_message);
        let fields = [("end_time", end_time.is_some() || no_expires), ("lifetime", lifetime.is_some())];
        let fields: Vec<_> = fields.into_iter().filter_map(|(field, is_given)| is_given.then_some(field)).collect();
        let user = v1::User { name: name.to_owned(), end_time, lifetime, ..v1::User::default() };
        (!fields.is_empty()).then(|| v1::UpdateUserRequest { user: Some(user), update_mask: Some(wire::mask(&fields)) })
    }

    const fn has_end(&self) -> bool {
        self.valid_for.is_some() || self.expires.is_some()
    }
}

async fn revoke(request: v1::RevokeUserRequest, client: &Client, invocation: &mut Invocation) -> Result<()> {
    let name = request.name.clone();
    let v1::RevokeUserResponse { revoked, certified_users, invited_nodes, accounts } =
        client.revoke_user(request).await?;
    let changed = Vec::from_iter(accounts.iter().map(account::access_value));
    let remaining = json!({ "accounts": changed, "certified_users": certified_users, "invited_nodes": invited_nodes });
    // The caller may have revoked itself, so the table shows only what the response has.
    let row = |user: &v1::User| {
        let cells = std::iter::once(client::printable(user.name.as_bytes())).chain(role_cells(user));
        (cells.map(or_dash).collect::<Vec<_>>(), text::merged(value(user), remaining.clone()))
    };
    let headings = ["NAME", "ROLE", "EXPORTS", "RUN AS", "EXPIRES", "ACCOUNT ENDS"];
    invocation.output.table(&headings, revoked.iter().map(row))?;
    for item in &accounts {
        let what = if item.kind == "setting" { "setting" } else { "account" };
        invocation.output.line(client::printable(format!("{what} {}: {}", item.name, item.detail).as_bytes()))?;
    }
    let open = accounts
        .into_iter()
        .filter(|item| item.open && matches!(item.kind.as_str(), "created" | "set-password" | "unblocked"));
    let mut open = Vec::from_iter(open.map(|item| item.name));
    open.dedup();
    let remedies = [
        (open, "accounts, which remain valid", "set new passwords, or end all but your own with --cascade"),
        (certified_users, "users, which remain valid", "revoke them, or all but yourself with --cascade"),
        (invited_nodes, "nodes, which remain members", "remove any that you do not know with `holdfast node remove`"),
    ];
    for (names, what, remedy) in remedies.into_iter().filter(|(names, ..)| !names.is_empty()) {
        let names = client::printable(names.join(", ").as_bytes());
        invocation.output.warn(format!("{name} may hold the keys of these {what}: {names}; {remedy}"));
    }
    Ok(())
}

async fn create(arguments: Create, client: &Client, invocation: &mut Invocation) -> Result<()> {
    let Create { name, identity, role, exports, run_as, validity, output } = arguments;
    if role.is_none() && (validity.has_end() || validity.certificate_lifetime.is_some()) {
        return Err(CliError::usage(ONLY_ROLES_END));
    }
    let request = identity.into_request(&name, role.is_some()).await?;
    let password = request.as_ref().and_then(|request| request.password.clone());
    let role = role.map(|role| NewRole { name, role, exports, run_as, validity, output, password });
    let mut created = None;
    if let Some(request) = request {
        if let Some(role) = &role {
            Box::pin(role.check(client, invocation)).await?;
        }
        created = Some(client.create_account(request).await?);
    }
    match (role, created) {
        (Some(role), created) => Box::pin(create_role(role, created, client, invocation)).await,
        (None, created) => {
            let created = created.unwrap_or_default();
            invocation.output.summary(account::created(&created), &account::value(&created))
        }
    }
}

impl NewRole {
    /// Makes the checks that the cluster would make only after the identity has been created.
    async fn check(&self, client: &Client, invocation: &mut Invocation) -> Result<()> {
        let runtime::WallTime { seconds, nanoseconds } = runtime::Clock::real().wall();
        let now = Timestamp { seconds, nanoseconds };
        if self.role != UserRole::Client && (!self.exports.is_empty() || self.run_as.is_some()) {
            return Err(CliError::usage("only a client can be limited to exports or to a user ID: use --role client"));
        }
        if self.validity.expires.is_some_and(|ends| ends <= now) {
            return Err(CliError::usage("the account would have ended already: choose a later end"));
        }
        let is_active = |user: v1::User| !user.revoked && text::time_of(user.end_time).is_none_or(|ends| ends > now);
        if find_role(client, &self.name).await?.is_some_and(is_active) {
            let advice = "to give it a UID, leave out --role";
            return Err(CliError::Exists { what: "user", name: self.name.clone(), advice });
        }
        for name in &self.exports {
            client.get_export(v1::GetExportRequest { name: name.clone() }).await?;
        }
        resolve_run_as(client, self.run_as.as_deref().filter(|ids| *ids != self.name)).await?;
        Target::named(&self.name, self.output.clone(), invocation)?;
        if self.validity.has_end() {
            invocation.output.warn(ONLY_ROLES_END);
        }
        Ok(())
    }
}

/// Creates a role, and saves its certificate. `created` is the identity that the same command has created.
pub async fn create_role(
    new: NewRole,
    created: Option<v1::UserAccount>,
    client: &Client,
    invocation: &mut Invocation,
) -> Result<()> {
    let NewRole { name, role, exports, run_as, validity, output, password } = new;
    let run_as = resolve_run_as(client, run_as.as_deref()).await?;
    let mut target = Target::named(&name, output, invocation)?;
    target.export = exports.first().cloned();
    // Never the key of an earlier user of this name, which may have been revoked because the key was stolen.
    let key = NodeKey::generate()?;
    let valid_for = validity.valid_for.map(|seconds| End::ValidFor(wire::seconds_message(seconds)));
    let request = v1::CreateUserRequest {
        name: name.clone(),
        role: role.number(),
        exports,
        run_as,
        lifetime: validity.certificate_lifetime.map(wire::seconds_message),
        end: validity.expires.map(|time| End::EndTime(time.into())).or(valid_for),
        certificate_request_pem: key.signing_request()?,
    };
    target.save(client.create_user(request).await?, &key, created.as_ref(), invocation)?;
    if password.is_some() && role != UserRole::Client {
        client.set_password(v1::SetPasswordRequest { name, password }).await?;
    }
    Ok(())
}

/// Turns the names in a `--run-as` option into IDs.
pub async fn resolve_run_as(client: &Client, text: Option<&str>) -> Result<Option<String>> {
    let Some(text) = text else { return Ok(None) };
    Ok(Some(Box::pin(accounts::resolve_credentials(client, text)).await?.to_string()))
}

async fn renew(
    name: Option<String>,
    output: Option<PathBuf>,
    client: &Client,
    invocation: &mut Invocation,
) -> Result<()> {
    let target = match (&name, invocation.cluster.selected()?) {
        (Some(name), _) => Target::named(name, output, invocation)?,
        (None, Some((context, _))) => Target { options: invocation.cluster.clone(), context, export: None },
        (None, None) => return Err(CliError::usage("the admin socket has no certificate: name a user")),
    };
    // With the key unchanged, replacing the certificate is one atomic step. But only a caller that renews its own proves that the
    // key is still valid. Another may have been withdrawn because it was stolen.
    let key = match target.options.private_key(&target.context)?.filter(|_| name.is_none()) {
        Some(pem) => NodeKey::from_pem(&SecretText::new(pem.to_string()))?,
        None => NodeKey::generate()?,
    };
    let request =
        v1::RenewUserRequest { name: name.unwrap_or_default(), certificate_request_pem: key.signing_request()? };
    target.save(client.renew_user(request).await?, &key, None, invocation)
}

/// The context that receives a certificate.
struct Target {
    options: ClusterOptions,
    context: String,
    /// The default export of a new context.
    export: Option<String>,
}

impl Target {
    /// Selects the context named after a user, and checks that it can be saved.
    fn named(user: &str, output: Option<PathBuf>, invocation: &Invocation) -> Result<Self> {
        let is_own_directory = output.is_some();
        let options = match output {
            Some(dir) => ClusterOptions { config: Some(dir.join("config.toml")), ..ClusterOptions::default() },
            None => invocation.cluster.clone(),
        };
        // The directory will be handed to the user, with every key in it.
        if is_own_directory && let Some((name, ..)) = options.contexts()?.into_iter().find(|(name, ..)| name != user) {
            let advice = "the --output directory holds another user's key; choose an empty one";
            return Err(CliError::Exists { what: "context", name, advice });
        }
        options.prepare_for_user(user)?;
        Ok(Self { options, context: user.to_owned(), export: None })
    }

    fn save(
        self,
        issued: v1::UserCertificate,
        key: &NodeKey,
        created: Option<&v1::UserAccount>,
        invocation: &mut Invocation,
    ) -> Result<()> {
        let is_own_file = self.options.config != invocation.cluster.config;
        let file = self.options.save_user(&self.context, &issued, key.to_pem().expose(), self.export, is_own_file)?;
        let user = issued.user.unwrap_or_default();
        let selection =
            if is_own_file { format!("--config {}", file.display()) } else { format!("--context {}", self.context) };
        let line = format!(
            "issued a certificate for {} {}, valid until {}\nsaved it as context {:?} in {}; use it with `holdfast {selection}`",
            user.role().name(),
            user.name,
            text::time_of(user.expires).map(text::time).unwrap_or_default(),
            self.context,
            file.display(),
        );
        let value = text::merged(value(&user), json!({ "context": self.context, "config": file.to_string_lossy() }));
        let Some(created) = created else { return invocation.output.result(line, &value) };
        let line = format!("{}\n{line}", account::created(created));
        invocation.output.result(line, &text::merged(account::value(created), value))
    }
}

fn seconds(input: &str) -> Result<u64, String> {
    let seconds = text::parse_duration(input).ok().map(|duration| duration.as_secs());
    let seconds = seconds.filter(|seconds| (1..=auth::CERTIFICATE_LIFETIME_MAX.as_secs()).contains(seconds));
    seconds.ok_or_else(|| "expected a duration such as 90d or 12h, of at most 3650 days".to_owned())
}

async fn print(rows: Vec<Row>, client: &Client, output: &mut Output) -> Result<()> {
    let (mut uids, mut gids) = (Vec::new(), Vec::new());
    let pinned = |row: &Row| row.role.as_ref()?.run_as.as_ref()?.parse::<Credentials>().ok();
    for Credentials { uid, gid, groups } in rows.iter().filter_map(pinned) {
        uids.push(uid);
        gids.extend(groups.into_iter().chain([gid]));
    }
    accounts::prefetch(client, &uids, &gids).await;
    output.table(&HEADINGS, rows.iter().map(|row| (row.cells(), row.value())))
}

impl Row {
    fn cells(&self) -> Vec<String> {
        let account = self.account.clone().unwrap_or_default();
        let name = self.role.as_ref().map_or(&account.name, |user| &user.name);
        let uid = account.uid.map(|uid| uid.to_string()).unwrap_or_default();
        let state = if account.blocked { " (blocked)" } else { "" };
        let identity = [client::printable(name.as_bytes()) + state, uid, account::groups(&account)];
        let role = self.role.as_ref().map(role_cells).unwrap_or_default();
        identity.into_iter().chain(role).chain([client::printable(account.full_name.as_bytes())]).map(or_dash).collect()
    }

    /// Has the same keys for every user.
    fn value(&self) -> Value {
        let account = account::value(&self.account.clone().unwrap_or_default());
        match &self.role {
            Some(user) => text::merged(account, value(user)),
            None => text::merged(value(&v1::User::default()), account),
        }
    }
}

fn or_dash(cell: String) -> String {
    if cell.is_empty() { "-".to_owned() } else { cell }
}

fn role_cells(user: &v1::User) -> [String; 5] {
    let time = |field| text::time_of(field).map(text::time).unwrap_or_default();
    let expires = if user.revoked { "revoked".to_owned() } else { time(user.expires) };
    let credentials = user.run_as.as_ref().and_then(|text| text.parse().ok());
    let run_as = credentials.as_ref().map(accounts::credential_names).unwrap_or_default();
    [user.role().name().to_owned(), user.exports.join(","), run_as, expires, time(user.end_time)]
}

fn value(user: &v1::User) -> Value {
    json!({
        "name": user.name,
        "role": user.role().name(),
        "exports": user.exports,
        "run_as": user.run_as,
        "expires": text::time_of(user.expires).map(text::exact_time),
        "ends": text::time_of(user.end_time).map(text::exact_time),
        "revoked": user.revoked,
        "certified_by": user.certified_by,
    })
}
