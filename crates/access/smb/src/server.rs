//! The child process: mounts the shares, and runs Samba on them.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Write as _};
use std::net::IpAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use client::{Client, Options};
use fuse::{Mount, MountOptions};
use runtime::{Clock, Files, OnError, Tasks, blocking};
use rustix::mount::UnmountFlags;
use rustix::process::{Pid, Signal};
use tokio::io::{AsyncBufReadExt as _, BufReader};
use tokio::process::Command;
use tokio::sync::mpsc;
use types::{Lin, SmbDomain};
use vfs::{FrontEnd, Vfs};
use wire::Endpoint;

use crate::affinity::Affinity;
use crate::audit::{self, AuditLog};
use crate::changes::Changes;
use crate::groups::{self, Mapping};
use crate::peers::{self, Peers};
use crate::process::{Order, Reply, UNEXPECTED};
use crate::sandbox::{self, run, samba};
use crate::settings::{self, CONFIGURATION, DIRECTORY, LOCAL_SID, Settings};
use crate::{PORT, Problem, cannot, connections, domain, features, leases, messages, open_files, windows_acl};

const SECRETS: &str = "/run/samba/private/secrets.tdb";
/// Longer than an SMB client waits.
const RETRY_TIMEOUT: Duration = Duration::from_mins(2);
const START_INTERVAL: Duration = Duration::from_millis(50);
/// How often a port in use is tried: a predecessor that has just been killed may still have it.
const BIND_ATTEMPTS: u32 = 40;

/// Follows the daemon's orders on standard input until that is closed or something fails. Then ends the process.
pub fn run_server() -> ! {
    let lines = tracing_subscriber::fmt().with_writer(io::stderr).with_ansi(false).without_time();
    lines.fmt_fields(runtime::telemetry::EscapedFields).init();
    if let Err(problem) = sandbox::enter().map_err(cannot("set up the mount namespace")) {
        reply(&Reply::Failed(problem));
        std::process::exit(1);
    }
    let threads =
        tokio::runtime::Runtime::new().inspect(runtime::buffers::release_when_idle).map_err(cannot("start threads"));
    let result = threads.as_ref().map_err(Clone::clone).and_then(|threads| threads.block_on(Box::pin(follow_orders())));
    if let Err(problem) = &result {
        reply(&Reply::Failed(problem.clone()));
    }
    // Process 1 ends Samba and aborts the mounts, without which this process may be unable to exit.
    let _ = rustix::process::kill_process(Pid::INIT, Signal::TERM);
    // Dropping the runtime would wait for the mounts.
    std::process::exit(result.is_err().into())
}

fn reply(reply: &Reply) {
    // If the daemon is gone, so is the input.
    let _ = writeln!(io::stdout(), "{}", serde_json::to_string(reply).unwrap_or_default());
}

async fn follow_orders() -> Result<(), Problem> {
    let tasks = Tasks::new("smb");
    let (exits, mut exited) = mpsc::channel(1);
    let (sender, mut orders) = mpsc::channel(1);
    let reading = async {
        let mut lines = BufReader::new(tokio::io::stdin()).lines();
        while let Ok(Some(line)) = lines.next_line().await {
            let _ = sender.send(serde_json::from_str(&line).map_err(|_| UNEXPECTED)?).await;
        }
        Ok(())
    };
    let following = async {
        let mut server = None;
        while let Some(order) = orders.recv().await {
            reply(&match (order, &mut server) {
                (Order::Open { socket, label, buffer_bytes }, None) => {
                    let defaults = Options::new(vec![Endpoint::Unix(socket)], tasks.clone());
                    let options = Options { retry_timeout: RETRY_TIMEOUT, buffer_bytes, ..defaults };
                    let opened = Box::pin(Server::open(options, label, exits.clone())).await?;
                    Reply::Opened(server.insert(opened).vfs.session_id())
                }
                (Order::Apply(settings), Some(server)) => {
                    Box::pin(server.apply(*settings)).await.map(|()| Reply::Applied)?
                }
                (Order::Disconnect(sockets), Some(server)) => {
                    server.disconnect(sockets).await;
                    Reply::Applied
                }
                (Order::EndProcess(process), Some(_)) => Reply::Ended(open_files::end_process(process).await),
                (Order::ListOpenFiles, Some(server)) => Reply::OpenFiles(match &server.applied {
                    Some(settings) => Box::pin(open_files::list(settings)).await,
                    None => Ok(Vec::new()),
                }),
                (Order::TakeAccesses, Some(server)) => {
                    // This order comes with every check, so it also serves to retry.
                    Box::pin(server.break_leases(&BTreeSet::new())).await;
                    Reply::Accesses(server.audit.take())
                }
                (Order::Announce(changes), Some(server)) => {
                    Box::pin(server.announce(changes)).await;
                    Reply::Applied
                }
                (Order::Flush, Some(server)) => Box::pin(server.flush()).await.map(|()| Reply::Applied)?,
                (Order::Search { domain, secrets }, None) => Box::pin(search(&domain, &secrets)).await?,
                (Order::Join { domain, user, password }, None) => Box::pin(join(*domain, &user, &password)).await?,
                _ => return Err(UNEXPECTED.to_owned()),
            });
        }
        Ok(())
    };
    tokio::select! {
        result = reading => result,
        result = following => result,
        Some(problem) = exited.recv() => Err(problem),
    }
}

struct Server {
    vfs: Arc<Vfs>,
    tasks: Tasks,
    /// Gets the problem when one of Samba's daemons exits.
    exits: mpsc::Sender<Problem>,
    /// By mount point.
    mounts: BTreeMap<String, Mount>,
    applied: Option<Settings>,
    mapped: Mapping,
    /// The PID of the `smbd` that accepts connections.
    listener: Option<u32>,
    audit: AuditLog,
    /// The roots of the shares whose leases are all still to be broken.
    unbroken: BTreeSet<Lin>,
}

impl Server {
    async fn open(options: Options, label: String, exits: mpsc::Sender<Problem>) -> Result<Self, Problem> {
        let tasks = options.tasks.clone();
        let client = Client::connect(options).await.map_err(cannot("connect to the node"))?;
        let vfs = Vfs::new(client, label.clone(), FrontEnd::SmbServer, Clock::real(), tasks.clone()).await;
        let vfs = vfs.map_err(cannot("open a session"))?;
        vfs.forbid_new_sessions();
        vfs.report_conflicts_as(label);
        vfs.rename_snapshots(settings::name_by_time);
        let audit = AuditLog::start(&tasks).map_err(cannot("create the audit log"))?;
        Ok(Self {
            vfs,
            tasks,
            exits,
            mounts: BTreeMap::new(),
            applied: None,
            mapped: Mapping::new(),
            listener: None,
            audit,
            unbroken: BTreeSet::new(),
        })
    }

    async fn apply(&mut self, settings: Settings) -> Result<(), Problem> {
        settings.check()?;
        if self.applied.as_ref().map_or(0, |old| old.access_version) != settings.access_version {
            self.vfs.refresh_access_lists().await.map_err(|error| error.to_string())?;
        }
        windows_acl::install(&self.vfs, &settings);
        self.audit.set_shares(&settings.shares);
        let caching = settings.shares.iter().filter(|share| settings.caching.contains(&share.root));
        let caching = caching.map(|share| share.name.clone()).collect();
        self.vfs.allow_client_caches(caching, Arc::new(|files| Box::pin(leases::recall(files))));
        for share in &settings.shares {
            let path = settings::mount_point(share);
            if !self.mounts.contains_key(&path) {
                Files::real().create_dirs(Path::new(&path)).map_err(cannot("create a mount point"))?;
                let source = "holdfast".to_owned();
                let options = MountOptions { source, read_only: false, allow_other: true, suid: false, dev: false };
                let affinity = Affinity::new(self.tasks.clone());
                let peers = Box::new(Peers::new(settings.address, path.clone(), affinity, self.audit.clone()));
                let mount =
                    Mount::for_server(Arc::clone(&self.vfs), share, peers, Path::new(&path), &options, &self.tasks);
                self.mounts.insert(path.clone(), mount.map_err(|error| error.to_string())?);
            }
            self.mounts.get(&path).into_iter().for_each(|mount| mount.set_share(share));
        }
        sandbox::write_settings(&settings, &mut self.mapped).await?;
        match self.applied.take() {
            None => self.start(&settings).await?,
            Some(old) => self.reload(&old, &settings).await?,
        }
        self.unmount_former_shares(&settings).await?;
        self.applied = Some(settings);
        Ok(())
    }

    /// A mount that Samba still uses stays until a later update, because process 1 could not abort a detached one.
    async fn unmount_former_shares(&mut self, settings: &Settings) -> Result<(), Problem> {
        let current: Vec<_> = settings.shares.iter().map(settings::mount_point).collect();
        let former: Vec<_> = self.mounts.keys().filter(|path| !current.contains(path)).cloned().collect();
        for path in former {
            let target = path.clone();
            // These may call the file system that this process serves.
            if blocking(move || rustix::mount::unmount(target, UnmountFlags::empty())).await.is_ok() {
                let mount = self.mounts.remove(&path);
                let remove = move || {
                    drop(mount);
                    std::fs::remove_dir(path)
                };
                blocking(remove).await.map_err(cannot("remove a mount point"))?;
            }
        }
        Ok(())
    }

    async fn start(&mut self, settings: &Settings) -> Result<(), Problem> {
        let clock = Clock::real();
        let ip = settings.address;
        // Samba would share the port with another smbd. With this node's other servers it must: the narrower address gets the clients.
        let is_rival = |other: &IpAddr| {
            *other == ip || (other.is_unspecified() && (ip.is_unspecified() || !settings.has_own_server))
        };
        let mut attempts = 1;
        while blocking(connections::listeners).await.iter().any(is_rival) {
            if attempts == BIND_ATTEMPTS {
                return Err(format!("another server has port {PORT}: stop and disable the node's own smbd service"));
            }
            attempts += 1;
            clock.sleep(START_INTERVAL).await;
        }
        if let Some((_, secrets)) = &settings.domain {
            restore_computer_account(secrets).await?;
        }
        run("set the server's SID", &mut samba("net", &["setlocalsid", LOCAL_SID])).await?;
        for entry in groups::cache_entries() {
            run("map a well-known group", samba("net", &["cache", "add"]).args(entry)).await?;
        }
        if settings.domain.is_some() {
            self.spawn("winbindd", &["--debug-stdout".to_owned()])?;
            while !Path::new(DIRECTORY).join("winbindd/pipe").exists() {
                clock.sleep(START_INTERVAL).await;
            }
        }
        let mut arguments = features::smbd_arguments().await;
        arguments.extend(audit::smbd_arguments());
        self.listener = self.spawn("smbd", &arguments)?;
        while !blocking(connections::listeners).await.contains(&ip) {
            clock.sleep(START_INTERVAL).await;
        }
        Ok(())
    }

    /// Returns the daemon's PID.
    fn spawn(&self, program: &'static str, arguments: &[String]) -> Result<Option<u32>, Problem> {
        let mut command = samba(program, &["--foreground"]);
        command.args(arguments);
        // Samba would exit at the end of a pipe on its standard input, but ignores /dev/null.
        let mut child = command.stdout(io::stderr()).spawn().map_err(cannot(&format!("run {program}")))?;
        let pid = child.id();
        let exits = self.exits.clone();
        self.tasks.spawn(program, OnError::Log, async move {
            let status = child.wait().await.map_or_else(|error| error.to_string(), |status| status.to_string());
            let _ = exits.send(format!("{program} has ended with {status}: see the node's log")).await;
        });
        Ok(pid)
    }

    /// Samba checks a client only when it connects, so those whose rights may have changed are disconnected.
    async fn reload(&mut self, old: &Settings, new: &Settings) -> Result<(), Problem> {
        let control = async |arguments: &[&str]| run("reload Samba", &mut samba("smbcontrol", arguments)).await;
        control(&["smbd", "reload-config"]).await?;
        for share in &old.shares {
            let current = new.shares.iter().find(|current| current.id == share.id);
            let rights = |of: &types::Export| {
                let flags = [of.read_only, of.root_squash, of.smb_encrypt, of.audit_reads, of.no_snapshots, of.homes];
                (of.root, of.clients.clone(), flags)
            };
            if current.map(rights) != Some(rights(share)) {
                control(&["smbd", "close-share", &share.name]).await?;
            }
        }
        // Messages are handled in order, so a client that is disconnected below meets the new settings when it returns.
        control(&["smbd", "ping"]).await?;
        self.disconnect_blocked_hosts(old, new).await;
        let changed = old.users.iter().filter(|(name, user)| new.users.get(*name) != Some(user));
        let members = old.domain_members.keys().chain(new.domain_members.keys()).copied();
        let members = members.filter(|uid| old.domain_members.get(uid) != new.domain_members.get(uid));
        let mut uids: BTreeSet<_> = changed.map(|(_, (user, _))| user.run_as.uid).chain(members).collect();
        uids.extend(old.demoted_in(new));
        uids.extend(new.blocked.difference(&old.blocked));
        if !uids.is_empty() {
            peers::end_sessions(|session| uids.contains(&session.uid)).await?;
        }
        if old.access_version != new.access_version {
            Box::pin(open_files::disconnect_withdrawn(&self.vfs, new)).await?;
        }
        self.unbroken.extend(old.caching.difference(&new.caching));
        Box::pin(self.break_leases(&BTreeSet::new())).await;
        Ok(())
    }

    /// Breaks the leases on some files, and those in `unbroken`. A failure leaves them for the next call.
    async fn break_leases(&mut self, files: &BTreeSet<Lin>) {
        let Err(problem) = leases::break_leases(files, &self.unbroken).await else { return self.unbroken.clear() };
        tracing::warn!("clients may be caching changed files: {problem}; retrying");
        if !files.is_empty() {
            self.unbroken.extend(self.applied.iter().flat_map(|settings| &settings.caching));
        }
    }

    /// Leases come first, so that a client that is notified does not read its cache.
    async fn announce(&mut self, Changes { notifications, mut files, roots }: Changes) {
        let Some(Settings { caching, .. }) = &self.applied else { return };
        files.retain(|lin| !caching.is_empty() && self.vfs.may_have_open(*lin));
        self.unbroken.extend(roots.intersection(caching));
        self.break_leases(&files).await;
        if let Err(error) = blocking(move || messages::notify(&notifications)).await {
            tracing::warn!("cannot notify the clients of changes: {error}");
        }
    }

    async fn flush(&self) -> Result<(), Problem> {
        leases::wait_for_cached_writes().await;
        self.vfs.flush_all().await.map_err(cannot("commit the clients' writes"))
    }

    async fn disconnect_blocked_hosts(&self, old: &Settings, new: &Settings) {
        let ip = new.address;
        let clients = blocking(move || connections::list(ip)).await;
        let blocked = clients.iter().filter(|connection| old.is_newly_blocked_in(new, connection.client.ip()));
        self.disconnect(blocked.map(|connection| connection.socket).collect()).await;
    }

    async fn disconnect(&self, sockets: BTreeSet<u64>) {
        let listener = self.listener;
        if !sockets.is_empty() {
            blocking(move || connections::close(&sockets, listener)).await;
        }
    }
}

async fn restore_computer_account(secrets: &str) -> Result<(), Problem> {
    sandbox::run_with_input("restore the computer account", Command::new("tdbrestore").arg(SECRETS), secrets).await?;
    Ok(())
}

async fn search(membership: &SmbDomain, secrets: &str) -> Result<Reply, Problem> {
    settings::check_domain(membership)?;
    sandbox::write(CONFIGURATION, &settings::global_section(Some(membership)), 0o644)?;
    restore_computer_account(secrets).await?;
    let mut command = samba("net", &["ads", "search", "--machine-pass", domain::FILTER]);
    command.args(domain::ATTRIBUTES).args(membership.server.iter().map(|server| format!("--server={server}")));
    let output = run(&format!("list the accounts of {}", membership.realm), &mut command).await?;
    domain::parse(&output, &membership.sid).map(Reply::Found)
}

async fn join(mut domain: SmbDomain, user: &str, password: &str) -> Result<Reply, Problem> {
    let server = domain.server.iter().map(|server| format!("--server={server}")).collect::<Vec<_>>();
    let net = |arguments: &[&str]| {
        let mut command = samba("net", arguments);
        command.args(&server);
        command
    };
    let after = |output: String, prefix: &str| {
        let found = output.lines().find_map(|line| Some(line.strip_prefix(prefix)?.trim().to_owned()));
        found.ok_or_else(|| format!("Samba's `net` has not printed {prefix:?}"))
    };
    sandbox::write(CONFIGURATION, &settings::global_section(Some(&domain)), 0o644)?;
    let action =
        format!("find a domain controller of {} (check the node's DNS server, or name the server)", domain.realm);
    domain.workgroup = after(run(&action, &mut net(&["ads", "workgroup"])).await?, "Workgroup:")?;
    settings::check_workgroup(&domain.workgroup)?;

    sandbox::write(CONFIGURATION, &settings::global_section(Some(&domain)), 0o644)?;
    // DNS must name the floating addresses, not this node's.
    let mut joining = net(&["ads", "join", "--no-dns-updates", &format!("--user={user}")]);
    run("create the computer account", joining.env("PASSWD", password)).await?;
    let sids = run("read the domain's SID", &mut samba("net", &["getdomainsid"])).await?;
    domain.sid = after(sids, &format!("SID for domain {} is:", domain.workgroup))?;
    settings::check_domain(&domain)?;
    let secrets = run("read the computer account", Command::new("tdbdump").arg(SECRETS)).await?;
    Ok(Reply::Joined(Box::new(domain), secrets))
}
