//! Directory leases, with a scripted holder whose changes reach the cluster only when it is asked for them.

use client::{Client, FilePath, LastLink, Options, Session};
use serde_json::Value;
use testkit::cluster::Cluster;
use tokio::runtime::Runtime;
use types::{Change, Content, Create, FileKind, LeaseMode, Lin, LogPosition, Name, NewInode, Outcome, Timestamp};

/// A session of node 1's admin socket.
pub struct Holder {
    session: Session,
    position: LogPosition,
    runtime: Runtime,
}

impl Holder {
    pub fn new(cluster: &mut Cluster) -> Self {
        let runtime = Runtime::new().unwrap();
        let options = Options::new(vec![wire::Endpoint::Unix(cluster.node(1).socket())], runtime::Tasks::new("test"));
        let client = runtime.block_on(Client::connect(options)).unwrap();
        let session = runtime.block_on(client.open_session("scripted holder")).unwrap();
        client.read_as(session.id());
        Self { session, position: LogPosition::default(), runtime }
    }

    pub fn lin(&self, path: &'static str) -> Lin {
        let path = FilePath::new(path).unwrap();
        self.runtime.block_on(self.session.client().resolve(&path, LastLink::Keep, None)).unwrap().lin
    }

    /// Acquires an exclusive lease.
    pub fn lease(&mut self, directory: Lin) {
        let granted = self.log(Change::AcquireLeases { directories: vec![directory], mode: LeaseMode::Exclusive });
        assert_eq!(granted, Outcome::Leases(vec![directory]));
    }

    /// Runs `action`, which must cause a recall or a flush request. Only then is `buffered` sent.
    pub fn while_buffering<T: Send>(&mut self, buffered: Change, action: impl FnOnce() -> T + Send) -> T {
        std::thread::scope(|scope| {
            let action = scope.spawn(action);
            let mut buffered = Some(buffered);
            while !action.is_finished() {
                let recalls = self.runtime.block_on(self.session.poll_recalls()).unwrap().recalls;
                if !recalls.is_empty() {
                    for change in buffered.take().into_iter().chain([Change::ReleaseLeases { recalls }]) {
                        self.log(change);
                    }
                }
            }
            let result = action.join().unwrap();
            assert_eq!(buffered, None, "the holder was not asked for its changes");
            result
        })
    }

    fn log(&mut self, change: Change) -> Outcome {
        let results = self.session.apply_logged(self.position, vec![(Timestamp::default(), change)]);
        self.position.index += 1;
        self.runtime.block_on(results).unwrap().remove(0).unwrap()
    }
}

/// Returns the creation of a file that contains its name.
pub fn create(parent: Lin, name: &'static str) -> Create {
    let content = Content::Inline(name.into());
    let inode = NewInode { content, size: name.len() as u64, ..NewInode::new(FileKind::File, 0o644) };
    Create::new(parent, Name::new(name).unwrap(), inode)
}

#[test]
fn incremental_backup_includes_buffered_file_with_lin_older_than_its_base() {
    let mut cluster = Cluster::formed(1).unwrap();
    let cli = &cluster.cli(1);
    let run = |line: &str| String::from_utf8(cli.ok(&line.split(' ').collect::<Vec<_>>()).unwrap()).unwrap();
    let [bucket, kit, passphrase] =
        ["bucket", "kit", "passphrase"].map(|name| cluster.path(name).display().to_string());
    std::fs::create_dir(&bucket).unwrap();
    std::fs::write(&passphrase, "public test passphrase\n").unwrap();
    run("fs mkdir -p /data/sub");
    run(&format!("site add local file://{bucket} --passphrase-file {passphrase}"));
    run(&format!("repo kit local --passphrase-file {passphrase} --output {kit}"));
    run("policy create daily --site local /data");

    let mut holder = Holder::new(&mut cluster);
    let Outcome::Lin(lin) = holder.log(Change::ReserveLins { count: 10 }) else { panic!("no reservation") };
    run("backup run daily");
    let directory = holder.lin("/data/sub");
    holder.lease(directory);
    let buffered = Create { lin: Some(lin), ..create(directory, "late") };
    holder.while_buffering(Change::Create(buffered), || run("backup run daily"));
    assert_eq!(run(&format!("repo cat --kit {kit} /data/sub/late")), "late");
    run("fsck");

    let listed: Value = serde_json::from_str(&run("--json fs leases /data")).unwrap();
    let fields = ["path", "mode", "label", "recalled"].map(|key| listed[key].to_string());
    assert_eq!(fields, [r#""/data/sub""#, r#""exclusive""#, r#""scripted holder""#, "false"]);
    assert_eq!(run("--json fs leases /data/su"), "");
    let status = || cli.command(&["status", "/data/sub/later"]).output().unwrap().stdout;
    assert!(!holder.while_buffering(Change::Create(create(directory, "later")), status).is_empty());
}
