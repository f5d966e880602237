//! `holdfast user`: manages users and their certificates. Private keys are generated here and never leave this machine.

use std::path::PathBuf;

use auth::{NodeKey, SecretText};
use clap::{Args, Subcommand};
use client::Client;
use serde_json::{Value, json};
use types::{Credentials, Timestamp, UserRole};
use wire::v1::create_user_request::End;
use wire::{Numbered as _, v1};

use crate::accounts;
use crate::commands::examples;
use crate::config::ClusterOptions;
use crate::error::CliError;
use crate::invocation::Invocation;
use crate::ui::output::warn;
use crate::ui::{passphrase, text};

const HEADINGS: [&str; 6] = ["NAME", "ROLE", "EXPORTS", "RUN AS", "EXPIRES", "ACCOUNT ENDS"];

/// User commands.
#[derive(Debug, Subcommand)]
pub enum Command {
    /// Create a user, and save its key and certificate as a context of the same name
    ///
    /// Roles: an admin may do everything. An operator runs backups, snapshots and checks. A viewer reads the status and the
    /// configuration. A client accesses the files of its exports, and nothing else.
    #[command(after_help = examples(&[
        "holdfast user create backup-bot --role operator",
        "holdfast user create laptop --role client --export home --run-as 1000:1000 --output laptop",
        "holdfast user create auditor --role viewer --valid-for 14d",
    ]))]
    Create(Create),
    /// Change when an account ends, or the lifetime of its later certificates
    #[command(after_help = examples(&["holdfast user update auditor --expires 2027-03-01T00:00:00Z"]))]
    Update(Update),
    /// List users
    #[command(after_help = examples(&["holdfast user list"]))]
    List,
    /// Show a user
    #[command(after_help = examples(&["holdfast user show backup-bot"]))]
    Show {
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
    /// Set or remove the password with which a user signs in to the web console
    ///
    /// A user without a password signs in with `holdfast console`. Sessions that were opened with the former password end.
    #[command(after_help = examples(&["holdfast user passwd ada", "holdfast user passwd ada --remove"]))]
    Passwd {
        /// User name
        name: String,
        /// Read the password from the first line of this file [default: $HOLDFAST_CONSOLE_PASSWORD, or a prompt]
        #[arg(long, value_name = "FILE")]
        password_file: Option<PathBuf>,
        /// Remove the password
        #[arg(long, conflicts_with = "password_file")]
        remove: bool,
    },
    /// Revoke all certificates of a user, and end its connections, locks, join tokens, console logins and share links
    ///
    /// An admin may have kept the keys of the users that it created or renewed, and of the nodes that joined with its
    /// tokens. Those are listed.
    #[command(after_help = examples(&["holdfast user revoke backup-bot", "holdfast user revoke mallory --cascade"]))]
    Revoke {
        /// User name
        name: String,
        /// Also revoke the users that it created or renewed, directly or through other admins, except yourself
        #[arg(long)]
        cascade: bool,
    },
}

/// Arguments of `user create`.
#[derive(Debug, Args)]
pub struct Create {
    /// User name
    pub name: String,
    /// admin, operator, viewer or client
    #[arg(long)]
    pub role: UserRole,
    /// Let a client access this export; may be repeated, and the first is its default
    #[arg(long = "export", value_name = "NAME", required_if_eq("role", "client"))]
    pub exports: Vec<String>,
    /// Run all requests of a client as this user, whichever its host asserts
    ///
    /// Users and groups are names or IDs. A user alone gets the groups that it now has on this host.
    #[arg(long, value_name = "USER[:GROUP[:GROUP,...]]", value_parser = accounts::parse_credentials)]
    pub run_as: Option<Credentials>,
    #[command(flatten)]
    pub validity: Validity,
    /// Save a configuration of its own in this directory, to be handed to the user
    #[arg(long, value_name = "DIR")]
    pub output: Option<PathBuf>,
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
    validity: Validity,
    /// Let the account last until it is revoked
    #[arg(long, conflicts_with_all = ["valid_for", "expires"])]
    no_expires: bool,
}

pub async fn run(command: Command, invocation: &mut Invocation) -> Result<(), CliError> {
    let client = invocation.connect().await?;
    let users = match command {
        Command::Create(arguments) => return create(arguments, &client, invocation).await,
        Command::Renew { name, output } => return renew(name, output, &client, invocation).await,
        Command::List => client.users().await?,
        Command::Show { name } => vec![client.get_user(v1::GetUserRequest { name }).await?],
        Command::Update(arguments) => vec![client.update_user(arguments.into_request()?).await?],
        Command::Passwd { name, password_file, remove } => {
            let password = match remove {
                true => None,
                false => Some(passphrase::read_console_password(password_file.as_deref()).await?.to_string()),
            };
            let user = client.set_console_password(v1::SetConsolePasswordRequest { name, password }).await?;
            let line = format!("{} the console password of user {}", if remove { "removed" } else { "set" }, user.name);
            return invocation.output.summary(line, &value(&user));
        }
        Command::Revoke { name, cascade } => {
            return revoke(v1::RevokeUserRequest { name, cascade }, &client, invocation).await;
        }
    };
    let rows: Vec<_> = users.iter().map(|user| (cells(user), value(user))).collect();
    invocation.output.table(&HEADINGS, &rows)
}

impl Update {
    fn into_request(self) -> Result<v1::UpdateUserRequest, CliError> {
        let Validity { valid_for, expires, certificate_lifetime } = self.validity;
        let now = runtime::Clock::real().wall();
        let from_now =
            |seconds| Timestamp { seconds: now.seconds.saturating_add_unsigned(seconds), nanoseconds: now.nanoseconds };
        let end_time = expires.or(valid_for.map(from_now)).map(Into::into);
        let lifetime = certificate_lifetime.map(wire::seconds_message);
        let fields = [("end_time", end_time.is_some() || self.no_expires), ("lifetime", lifetime.is_some())];
        let fields: Vec<_> = fields.into_iter().filter_map(|(field, is_given)| is_given.then_some(field)).collect();
        if fields.is_empty() {
            return Err(CliError::usage("nothing to change: see `holdfast user update --help`"));
        }
        let user = v1::User { name: self.name, end_time, lifetime, ..v1::User::default() };
        Ok(v1::UpdateUserRequest { user: Some(user), update_mask: Some(wire::mask(&fields)) })
    }
}

async fn revoke(request: v1::RevokeUserRequest, client: &Client, invocation: &mut Invocation) -> Result<(), CliError> {
    let name = request.name.clone();
    let v1::RevokeUserResponse { revoked, certified_users, invited_nodes } = client.revoke_user(request).await?;
    let remaining = json!({ "certified_users": certified_users, "invited_nodes": invited_nodes });
    let rows: Vec<_> = revoked.iter().map(|user| (cells(user), text::merged(value(user), remaining.clone()))).collect();
    invocation.output.table(&HEADINGS, &rows)?;
    let remedies = [
        (certified_users, "users, which remain valid", "revoke them, or all but yourself with --cascade"),
        (invited_nodes, "nodes, which remain members", "remove any that you do not know with `holdfast node remove`"),
    ];
    for (names, what, remedy) in remedies.into_iter().filter(|(names, ..)| !names.is_empty()) {
        let names = client::printable(names.join(", ").as_bytes());
        warn(invocation.output.format(), &format!("{name} may hold the keys of these {what}: {names}; {remedy}"));
    }
    Ok(())
}

pub async fn create(arguments: Create, client: &Client, invocation: &mut Invocation) -> Result<(), CliError> {
    let Create { name, role, exports, run_as, validity, output } = arguments;
    let mut target = Target::named(&name, output, invocation)?;
    target.export = exports.first().cloned();
    // Never the key of an earlier user of this name, which may have been revoked because the key was stolen.
    let key = NodeKey::generate()?;
    let request = v1::CreateUserRequest {
        name,
        role: role.number(),
        exports,
        run_as: run_as.map(|credentials| credentials.to_string()),
        lifetime: validity.certificate_lifetime.map(wire::seconds_message),
        end: validity
            .expires
            .map(|time| End::EndTime(time.into()))
            .or(validity.valid_for.map(|seconds| End::ValidFor(wire::seconds_message(seconds)))),
        certificate_request_pem: key.signing_request()?,
    };
    target.save(client.create_user(request).await?, &key, invocation)
}

async fn renew(
    name: Option<String>,
    output: Option<PathBuf>,
    client: &Client,
    invocation: &mut Invocation,
) -> Result<(), CliError> {
    let target = match (&name, invocation.cluster.selected()?) {
        (Some(name), _) => Target::named(name, output, invocation)?,
        (None, Some((context, _))) => Target { options: invocation.cluster.clone(), context, export: None },
        (None, None) => {
            return Err(CliError::usage("the admin socket has no certificate: name a user"));
        }
    };
    // With the key unchanged, replacing the certificate is one atomic step.
    let key = match target.options.private_key(&target.context)? {
        Some(pem) => NodeKey::from_pem(&SecretText::new(pem.to_string()))?,
        None => NodeKey::generate()?,
    };
    let request =
        v1::RenewUserRequest { name: name.unwrap_or_default(), certificate_request_pem: key.signing_request()? };
    target.save(client.renew_user(request).await?, &key, invocation)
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
    fn named(user: &str, output: Option<PathBuf>, invocation: &Invocation) -> Result<Self, CliError> {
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

    fn save(self, issued: v1::UserCertificate, key: &NodeKey, invocation: &mut Invocation) -> Result<(), CliError> {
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
        invocation.output.result(line, &value)
    }
}

fn seconds(input: &str) -> Result<u64, String> {
    let seconds = text::parse_duration(input)
        .ok()
        .map(|duration| duration.as_secs())
        .filter(|seconds| (1..=auth::CERTIFICATE_LIFETIME_MAX.as_secs()).contains(seconds));
    seconds.ok_or_else(|| "expected a duration such as 90d or 12h, of at most 3650 days".to_owned())
}

fn cells(user: &v1::User) -> Vec<String> {
    let expires = if user.revoked {
        "revoked".to_owned()
    } else {
        text::time_of(user.expires).map(text::time).unwrap_or_default()
    };
    let name = client::printable(user.name.as_bytes());
    let credentials = user.run_as.as_ref().and_then(|text| text.parse().ok());
    let run_as = credentials.as_ref().map(accounts::credential_names).unwrap_or_default();
    let ends = text::time_of(user.end_time).map(text::time).unwrap_or_default();
    let or_dash = |cell: String| if cell.is_empty() { "-".to_owned() } else { cell };
    [name, user.role().name().to_owned(), user.exports.join(","), run_as, expires, ends].map(or_dash).into()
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
