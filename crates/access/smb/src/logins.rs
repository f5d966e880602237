//! The limits on wrong passwords. Samba's `smbpasswd` backend counts none, so the daemon counts them from Samba's log.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::time::Instant;
use types::{LocalUser, SmbDomain};

/// How long a wrong password counts.
const WINDOW: Duration = Duration::from_mins(15);
const PER_HOST_MAX: usize = 10;
/// Higher than the limit of a host, so that one mistyping client does not lock a user out of the others.
const PER_USER_MAX: usize = 30;
/// Further hosts are subject only to the limit of each user.
const HOSTS_MAX: usize = 1024;
/// Clients choose the names.
const NAME_LENGTH_MAX: usize = 100;

/// Parses an address as Samba prints it, such as `ipv4:192.0.2.1:50000`.
pub fn parse_address(text: &str) -> Option<SocketAddr> {
    let (ip, port) = text.split_once(':')?.1.rsplit_once(':')?;
    let ip: IpAddr = ip.split('%').next()?.parse().ok()?;
    Some(SocketAddr::new(ip.to_canonical(), port.parse().ok()?))
}

/// A login that Samba has refused.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FailedLogin {
    pub client: SocketAddr,
    /// Such as `NT_STATUS_WRONG_PASSWORD`.
    pub status: String,
    pub domain: String,
    pub account: String,
}

impl FailedLogin {
    /// Finds the records of `auth_json_audit` in a line of Samba's log.
    ///
    /// The line is not parsed as a whole: a client can make its record so long that Samba writes it in parts, between those of other
    /// processes. The status and the address precede all text of the client's, so they are in the first part.
    pub fn parse_all(line: &str) -> Vec<Self> {
        line.split("\"Authentication\": {").skip(1).filter_map(Self::parse).collect()
    }

    fn parse(record: &str) -> Option<Self> {
        let field = |name: &str| -> Option<String> {
            let (_, rest) = record.split_once(&format!("\"{name}\": "))?;
            let value = serde_json::Deserializer::from_str(rest).into_iter::<String>().next()?.ok()?;
            Some(value.chars().filter(|letter| !letter.is_control()).take(NAME_LENGTH_MAX).collect())
        };
        Some(Self {
            client: parse_address(&field("remoteAddress")?)?,
            status: field("status").filter(|status| status != "NT_STATUS_OK")?,
            domain: field("clientDomain").unwrap_or_default(),
            account: field("mappedAccount").or_else(|| field("clientAccount")).unwrap_or_default(),
        })
    }

    /// Unknown names do not count: Windows repeatedly tries its own login before it asks for one.
    fn is_guess(&self) -> bool {
        ["NT_STATUS_WRONG_PASSWORD", "NT_STATUS_LOGON_FAILURE"].contains(&self.status.as_str())
    }

    /// Returns the name of the account: `DOMAIN\name` if it is the domain's. Samba takes any other domain to mean a local user.
    pub fn name(&self, domain: Option<&SmbDomain>) -> String {
        let is_named = |domain: &&SmbDomain| {
            self.domain.eq_ignore_ascii_case(&domain.workgroup) || self.domain.eq_ignore_ascii_case(&domain.realm)
        };
        let account = self.account.to_lowercase();
        match domain.filter(is_named) {
            Some(domain) => format!("{}\\{account}", domain.workgroup),
            None => account,
        }
    }

    /// Returns the reason for the audit log.
    pub fn reason(&self) -> &str {
        match self.status.as_str() {
            _ if self.is_guess() => "wrong password",
            "NT_STATUS_NO_SUCH_USER" => "unknown user",
            "NT_STATUS_ACCOUNT_LOCKED_OUT" => "the user is locked after too many wrong passwords",
            other => other,
        }
    }
}

/// Who may not log in at present.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Lockouts {
    pub hosts: BTreeSet<IpAddr>,
    /// The names of local users.
    pub users: BTreeSet<String>,
}

#[derive(Clone, Copy)]
struct Guess {
    at: Instant,
    /// The ID of the local password that it has missed.
    secret: Option<u64>,
}

/// The latest wrong passwords at one server.
#[derive(Default)]
pub struct Guesses {
    by_host: BTreeMap<IpAddr, VecDeque<Guess>>,
    by_secret: BTreeMap<u64, VecDeque<Guess>>,
}

impl Guesses {
    /// Counts a failure if it is a wrong password. `user` is the local user that it names.
    pub fn count(&mut self, failure: &FailedLogin, user: Option<&LocalUser>, now: Instant) {
        if !failure.is_guess() {
            return;
        }
        let guess = Guess { at: now, secret: user.and_then(|user| user.secret) };
        let add = |guesses: &mut VecDeque<Guess>, limit: usize| {
            guesses.push_front(guess);
            guesses.truncate(limit);
        };
        let host = failure.client.ip();
        if self.by_host.len() < HOSTS_MAX || self.by_host.contains_key(&host) {
            add(self.by_host.entry(host).or_default(), PER_HOST_MAX);
        }
        if let Some(secret) = guess.secret {
            add(self.by_secret.entry(secret).or_default(), PER_USER_MAX);
        }
    }

    /// Returns who has reached a limit. Guesses at a replaced password are forgotten, so an admin ends a lockout by setting a new one.
    pub fn lockouts(&mut self, users: &BTreeMap<String, LocalUser>, now: Instant) -> Lockouts {
        let current: BTreeSet<u64> = users.values().filter_map(|user| user.secret).collect();
        let expire = |guesses: &mut VecDeque<Guess>| {
            guesses.retain(|guess| now < guess.at + WINDOW && guess.secret.is_none_or(|id| current.contains(&id)));
            !guesses.is_empty()
        };
        self.by_host.retain(|_, guesses| expire(guesses));
        self.by_secret.retain(|_, guesses| expire(guesses));
        let is_locked = |secret: u64| self.by_secret.get(&secret).is_some_and(|guesses| guesses.len() >= PER_USER_MAX);
        let hosts = self.by_host.iter().filter(|(_, guesses)| guesses.len() >= PER_HOST_MAX);
        let locked = users.iter().filter(|(_, user)| user.secret.is_some_and(is_locked));
        let users = locked.map(|(name, _)| name.clone()).collect();
        Lockouts { hosts: hosts.map(|(host, _)| *host).collect(), users }
    }
}

#[cfg(test)]
mod tests {
    use runtime::Clock;
    use types::Credentials;

    use super::*;

    const RECORD: &str = r#"{"timestamp": "2026-01-02T03:04:05.678901+0000", "type": "Authentication", "Authentication": {"version": {"major": 1, "minor": 2}, "eventId": 4625, "logonId": "0", "logonType": 3, "status": "NT_STATUS_WRONG_PASSWORD", "localAddress": "ipv4:192.0.2.51:445", "remoteAddress": "ipv4:192.0.2.1:50000", "serviceDescription": "SMB2", "authDescription": null, "clientDomain": "office", "clientAccount": "Ann", "workstation": "PC", "becameAccount": null, "mappedAccount": "Ann", "mappedDomain": "office", "passwordType": "NTLMv2", "duration": 2103}}"#;

    fn failure(host: u8) -> FailedLogin {
        FailedLogin {
            client: SocketAddr::from(([192, 0, 2, host], 50_000)),
            status: "NT_STATUS_WRONG_PASSWORD".to_owned(),
            domain: "office".to_owned(),
            account: "Ann".to_owned(),
        }
    }

    fn users(secret: u64) -> BTreeMap<String, LocalUser> {
        let ann = LocalUser {
            run_as: Credentials::new(70_000, 100),
            is_admin: false,
            secret: Some(secret),
            full_name: String::new(),
        };
        BTreeMap::from([("ann".to_owned(), ann)])
    }

    #[test]
    fn records_are_found_in_spite_of_prefixes_and_interleaving() {
        assert_eq!(FailedLogin::parse_all(&format!("  JSON Authentication: {RECORD}")), [failure(1)]);
        let (start, _) = RECORD.split_once("PC").unwrap();
        assert_eq!(FailedLogin::parse_all(&format!("{start}{RECORD}")), [failure(1), failure(1)]);
        let v6 = FailedLogin::parse_all(&RECORD.replace("ipv4:192.0.2.1:", "ipv6:2001:db8::1:"));
        assert_eq!(v6[0].client.to_string(), "[2001:db8::1]:50000");
        assert!(FailedLogin::parse_all(&RECORD.replace("WRONG_PASSWORD", "OK")).is_empty());
        assert!(FailedLogin::parse_all("smbd version 4.22.6 started.").is_empty());
    }

    #[test]
    fn client_cannot_forge_a_record_in_its_name() {
        let forged = serde_json::to_string(&RECORD.replace("192.0.2.1:", "192.0.2.9:")).unwrap();
        assert_eq!(FailedLogin::parse_all(&RECORD.replace("\"PC\"", &forged)), [failure(1)]);
    }

    #[test]
    fn domain_account_is_not_its_local_namesake() {
        let domain = |workgroup: &str| SmbDomain {
            realm: "AD.EXAMPLE.ORG".to_owned(),
            workgroup: workgroup.to_owned(),
            sid: String::new(),
            computer: "NAS".to_owned(),
            server: None,
            secret: 1,
        };
        assert_eq!(failure(1).name(Some(&domain("OFFICE"))), "OFFICE\\ann");
        assert_eq!(failure(1).name(Some(&domain("OTHER"))), "ann");
    }

    #[test]
    fn hosts_and_users_are_locked_out_for_a_while() {
        let now = Clock::real().now();
        let known = users(1);
        let mut guesses = Guesses::default();
        let unknown = FailedLogin { status: "NT_STATUS_NO_SUCH_USER".to_owned(), ..failure(1) };
        for _ in 0..9 {
            guesses.count(&failure(1), known.get("ann"), now);
            guesses.count(&unknown, None, now);
        }
        assert_eq!(guesses.lockouts(&known, now), Lockouts::default());
        for host in 1..=20 {
            guesses.count(&failure(host), known.get("ann"), now);
        }
        let hosts = BTreeSet::from([failure(1).client.ip()]);
        assert_eq!(guesses.lockouts(&known, now), Lockouts { hosts: hosts.clone(), users: BTreeSet::new() });
        guesses.count(&failure(21), known.get("ann"), now);
        let locked = Lockouts { hosts, users: BTreeSet::from(["ann".to_owned()]) };
        assert_eq!(guesses.lockouts(&known, now + Duration::from_mins(14)), locked);
        assert_eq!(guesses.lockouts(&known, now + WINDOW), Lockouts::default());
        assert!(guesses.by_host.is_empty() && guesses.by_secret.is_empty());
    }

    #[test]
    fn new_password_ends_the_lockouts() {
        let now = Clock::real().now();
        let mut guesses = Guesses::default();
        for _ in 0..100 {
            guesses.count(&failure(1), users(1).get("ann"), now);
        }
        assert_ne!(guesses.lockouts(&users(1), now), Lockouts::default());
        assert_eq!(guesses.lockouts(&users(2), now), Lockouts::default());
    }
}
