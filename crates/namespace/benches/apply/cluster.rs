//! Sessions, time, quotas, and the cluster's own records.

use types::{
    Account, Act, Action, Change, Comparison, Content, CopyOperation, FileKind, Generation, Limits, Operation, Outcome,
    QuotaOperation, Registration, RepositoryId, SessionId, Site, SiteId, Timestamp,
};
use uuid::Uuid;

use crate::{Prepare, World};

/// Operations on what is no file.
pub const OPERATIONS: &[(&str, Prepare)] = &[
    ("open a session", |world| {
        // The one that was measured last is ended, too: there may not be as many as there are measurements.
        let Outcome::Session(opened) = world.open_session() else { panic!("a session") };
        for session in [SessionId(opened.0 - 1), opened] {
            world.apply(Operation::CloseSession { session });
        }
        Operation::OpenSession { label: "bench".to_owned() }
    }),
    ("close a session", |world| {
        let Outcome::Session(session) = world.open_session() else { panic!("a session") };
        Operation::CloseSession { session }
    }),
    ("raise a block mark", |world| Operation::RaiseBlockMark { session: world.session, mark: world.blocks }),
    ("count a tick", |world| {
        // A sign of life, or the session is over before the bench is.
        world.change(Change::Release { lin: world.lasting });
        Operation::Tick { after: world.view().ticks() }
    }),
    ("count time", |world| Operation::CountTime { after: world.view().counted_time(), length_ms: 1000 }),
    ("accept the time", |_| Operation::AcceptTime { shown: Timestamp::default() }),
    ("compare the states", |_| Operation::Compare(Comparison::default())),
    ("note an act", |_| Operation::Note(Act { action: Action::MakeTokens, object: "0a1b2c3d".to_owned() })),
    ("note a copy that was lost", |world| {
        world.file_of_a_block();
        Operation::Copies(CopyOperation::Lost { node: world.node, blocks: vec![world.last_block()] })
    }),
    ("note a copy that was made", |world| {
        world.file_of_a_block();
        let (node, blocks) = (world.node, vec![world.last_block()]);
        world.apply(Operation::Copies(CopyOperation::Lost { node, blocks: blocks.clone() }));
        Operation::Copies(CopyOperation::Made { node, blocks })
    }),
    ("add a node", |world| Operation::Register(Registration::AddNode(world.new_node()))),
    ("start a node", |world| {
        Operation::Register(Registration::StartNode { node: world.node, address: "127.0.0.1:1".to_owned() })
    }),
    // There is only one in the life of a cluster: this is what whoever forms it again finds.
    ("form the pool again", |world| {
        Operation::Register(Registration::FormPool { replicas: 1, groups: 1, nodes: vec![world.node] })
    }),
    ("add a site", |world| {
        let site = site(world);
        world.apply(Operation::Register(Registration::RemoveSite { site }));
        add_site()
    }),
    ("remove a site", |world| Operation::Register(Registration::RemoveSite { site: site(world) })),
    ("export a recovery kit", |world| Operation::Register(Registration::KitExported { site: site(world) })),
];

/// Operations on quotas. They come last: where there is one, every change looks for those that are above it.
pub const QUOTAS: &[(&str, Prepare)] = &[
    ("set a quota", |world| {
        world.apply(set_quota(OWNER));
        world.apply(remove_quota(OWNER));
        set_quota(OWNER)
    }),
    ("remove a quota", |world| {
        world.apply(set_quota(OWNER));
        remove_quota(OWNER)
    }),
    ("count the entries for a quota", |world| {
        let Outcome::Inode(directory) = world.change(world.create(FileKind::Directory, Content::Empty, 0)) else {
            panic!("a directory")
        };
        for _ in 0..ENTRIES {
            let create = world.create_in(directory.lin, FileKind::File, Content::Empty, 0);
            world.change(create);
        }
        world.apply(set_quota(Account::Directory(directory.lin)));
        count()
    }),
];

/// Someone who owns no file.
const OWNER: Account = Account::User(7);
/// Entries of a directory that are counted at once.
const ENTRIES: u32 = 100;
const SITE: &str = "measured";

fn set_quota(account: Account) -> Operation {
    Operation::Quota(QuotaOperation::Set { account, limits: Limits { bytes: Some(u64::MAX), inodes: None } })
}

fn remove_quota(account: Account) -> Operation {
    Operation::Quota(QuotaOperation::Remove { account })
}

fn count() -> Operation {
    // One more than there are: so it sees the end, too.
    Operation::Quota(QuotaOperation::Count { entries_max: ENTRIES + 1 })
}

fn add_site() -> Operation {
    let repository = RepositoryId(Uuid::nil());
    let site = Site::proposed(SITE.to_owned(), "file:///srv/backup".to_owned(), repository, Generation(1));
    Operation::Register(Registration::AddSite(site.into()))
}

/// The site, which is added if it is not there.
pub fn site(world: &mut World) -> SiteId {
    if let Ok(site) = world.view().site_by_name(SITE) {
        return site.id;
    }
    let Outcome::Site(site) = world.apply(add_site()) else { panic!("a site") };
    site.id
}
