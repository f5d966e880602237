//! Sessions, time, quotas and cluster records.

use types::{
    Account, Action, AuditEvent, Change, ConsistencyCheck, Content, FileKind, Generation, Limits, Operation, Outcome,
    QuotaOperation, Registration, ReplicaOperation, RepositoryId, SessionId, Site, SiteId, Timestamp,
};
use uuid::Uuid;

use crate::{Fixture, Prepare};

pub const OPERATIONS: &[(&str, Prepare)] = &[
    ("open a session", |fixture| {
        // Also close the previous iteration's session, to stay below the session limit.
        let Outcome::Session(opened) = fixture.open_session() else { panic!("a session") };
        for session in [SessionId(opened.0 - 1), opened] {
            fixture.apply(Operation::CloseSession { session });
        }
        Operation::OpenSession { label: "bench".to_owned() }
    }),
    ("close a session", |fixture| {
        let Outcome::Session(session) = fixture.open_session() else { panic!("a session") };
        Operation::CloseSession { session }
    }),
    ("raise a block mark", |fixture| Operation::RaiseBlockMark { session: fixture.session, mark: fixture.blocks }),
    ("count a tick", |fixture| {
        // Renew the lease, or the session would expire during the benchmark.
        fixture.change(Change::CloseHandle { lin: fixture.long_lived });
        Operation::Tick { after: fixture.view().ticks() }
    }),
    ("count time", |fixture| Operation::CountTime { after: fixture.view().confirmed_time(), length_ms: 1000 }),
    ("accept the time", |_| Operation::AcceptTime { shown: Timestamp::default() }),
    ("request a consistency check", |_| Operation::CheckConsistency(ConsistencyCheck::default())),
    ("record an audit note", |_| {
        Operation::Audit(AuditEvent { action: Action::CreateTokens, resource: "0a1b2c3d".to_owned() })
    }),
    ("record a lost replica", |fixture| {
        fixture.file_of_a_block();
        Operation::Replicas(ReplicaOperation::Lost { node: fixture.node, blocks: vec![fixture.last_block()] })
    }),
    ("record a repaired replica", |fixture| {
        fixture.file_of_a_block();
        let node = fixture.node;
        let blocks = vec![fixture.last_block()];
        fixture.apply(Operation::Replicas(ReplicaOperation::Lost { node, blocks: blocks.clone() }));
        let volume = *fixture.view().node(node).unwrap().volumes.first().unwrap();
        Operation::Replicas(ReplicaOperation::Repaired { node, volume, blocks })
    }),
    ("add a node", |fixture| Operation::Register(Registration::AddNode(fixture.new_node()))),
    ("start a node", |fixture| {
        Operation::Register(Registration::StartNode {
            node: fixture.node,
            name: "node".to_owned(),
            address: "127.0.0.1:1".to_owned(),
        })
    }),
    // A pool is formed only once, so this measures the no-op path.
    ("form the pool again", |fixture| {
        Operation::Register(Registration::FormPool { replicas: 1, groups: 1, nodes: vec![fixture.node] })
    }),
    ("add a site", |fixture| {
        let site = site(fixture);
        fixture.apply(Operation::Register(Registration::RemoveSite { site }));
        add_site()
    }),
    ("remove a site", |fixture| Operation::Register(Registration::RemoveSite { site: site(fixture) })),
    ("export a recovery kit", |fixture| Operation::Register(Registration::KitExported { site: site(fixture) })),
];

/// Run last: once a quota exists, every change pays for scope lookups.
pub const QUOTAS: &[(&str, Prepare)] = &[
    ("set a quota", |fixture| {
        fixture.apply(set_quota(OWNER));
        fixture.apply(remove_quota(OWNER));
        set_quota(OWNER)
    }),
    ("remove a quota", |fixture| {
        fixture.apply(set_quota(OWNER));
        remove_quota(OWNER)
    }),
    ("count the entries for a quota", |fixture| {
        let Outcome::Inode(directory) = fixture.change(fixture.create(FileKind::Directory, Content::Empty, 0)) else {
            panic!("a directory")
        };
        for _ in 0..ENTRIES {
            let create = fixture.create_in(directory.lin, FileKind::File, Content::Empty, 0);
            fixture.change(create);
        }
        fixture.apply(set_quota(Account::Directory(directory.lin)));
        count()
    }),
];

/// A user without files.
const OWNER: Account = Account::User(7);
/// Directory entries counted per step.
const ENTRIES: u32 = 100;
const SITE: &str = "measured";

fn set_quota(account: Account) -> Operation {
    Operation::Quota(QuotaOperation::Set { account, limits: Limits { bytes: Some(u64::MAX), inodes: None } })
}

fn remove_quota(account: Account) -> Operation {
    Operation::Quota(QuotaOperation::Remove { account })
}

fn count() -> Operation {
    // One extra, so that the step reaches the end of the directory.
    Operation::Quota(QuotaOperation::Count { entries_max: ENTRIES + 1 })
}

fn add_site() -> Operation {
    let repository = RepositoryId(Uuid::nil());
    let site = Site::proposed(SITE.to_owned(), "file:///srv/backup".to_owned(), repository, Generation(1));
    Operation::Register(Registration::AddSite(site.into()))
}

/// Returns the site, adding it if needed.
pub fn site(fixture: &mut Fixture) -> SiteId {
    if let Ok(site) = fixture.view().site_by_name(SITE) {
        return site.id;
    }
    let Outcome::Site(site) = fixture.apply(add_site()) else { panic!("a site") };
    site.id
}
