//! A client that overwrites and discards pages of a small image, with pauses in which the defragmenter rewrites it.
//!
//! Each page must have the content of its last acknowledged write, or of one whose outcome is unknown.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

use client::{Client, ClientError, FileUpdate, Options, Piece, Session};
use runtime::{Clock, Seed, Tasks};
use types::{Clearing, Create, FileKind, Lin, NewInode, Timestamp};
use wire::ErrorCode;

use super::name;
use super::operator::Operator;
use crate::{Failure, Process, Run, Workload};

const CHECKER: &str = "overwrites";
const FILE: &str = "overwritten";
const PAGE: usize = 4096;
const PAGES: usize = 48;
/// A write of up to eight pages is a patch, and a longer one a packed block.
const WRITTEN_PAGES_MAX: u64 = 12;
/// Spans the times after which tails are flushed and windows go cold.
const PAUSE_MS_MAX: u64 = 4000;
const TIMEOUT: Duration = Duration::from_secs(20);
const LIMIT: Duration = Duration::from_secs(120);
/// The version of a discarded page.
const HOLE: u64 = 0;

/// Checks that rewrites keep every byte.
pub struct Overwrites {
    model: Rc<Model>,
    writer: Option<Process<()>>,
}

struct Model {
    run: Run,
    seed: Seed,
    lin: Cell<Lin>,
    pages: RefCell<Vec<Page>>,
    last_version: Cell<u64>,
    /// The first page that was read with other content.
    misread: RefCell<Option<String>>,
}

#[derive(Clone, Debug)]
struct Page {
    acknowledged: u64,
    /// Writes that have failed, and may take effect at any time.
    uncertain: BTreeSet<u64>,
}

fn content(page: usize, version: u64) -> Vec<u8> {
    if version == HOLE { vec![0; PAGE] } else { testkit::noise(version * PAGES as u64 + page as u64, PAGE) }
}

impl Overwrites {
    pub(crate) fn new(run: &Run) -> Self {
        let model = Model {
            run: run.clone(),
            seed: run.world.seed(CHECKER),
            lin: Cell::new(Lin::ROOT),
            pages: RefCell::new(vec![Page { acknowledged: 1, uncertain: BTreeSet::new() }; PAGES]),
            last_version: Cell::new(1),
            misread: RefCell::default(),
        };
        Self { model: Rc::new(model), writer: None }
    }
}

impl Workload for Overwrites {
    fn start(&mut self, run: &Run) -> Result<(), Failure> {
        let lin = run.ask(CHECKER, 0, LIMIT, |client| async move {
            let session = client.open_session(CHECKER).await?;
            let mut writer =
                session.write_file(Create::new(Lin::ROOT, name(FILE), NewInode::new(FileKind::File, 0o644)));
            let bytes: Vec<u8> = (0..PAGES).flat_map(|page| content(page, 1)).collect();
            Box::pin(writer.write(0, &bytes)).await?;
            let lin = Box::pin(writer.finish()).await?.lin;
            session.close().await?;
            Ok(lin)
        })?;
        self.model.lin.set(lin);
        let model = Rc::clone(&self.model);
        self.writer = Some(run.world.spawn(&run.add_client_machine(CHECKER), &[], async move { model.work().await }));
        Ok(())
    }

    fn tick(&mut self, _: &Run) -> Result<(), Failure> {
        self.model.misread.take().map_or(Ok(()), |message| Err(Failure::new(CHECKER, message)))
    }

    fn check(&mut self, run: &Run) -> Result<(), Failure> {
        self.writer.take().expect("the workload has started").kill(|| ());
        let model = Rc::clone(&self.model);
        run.ask(
            CHECKER,
            run.any_node(),
            LIMIT,
            move |client| async move { Ok(Box::pin(model.verify(&client)).await?) },
        )?;
        self.tick(run)
    }

    fn remove_data(&mut self, run: &Run) -> Result<bool, Failure> {
        Operator::new(run, CHECKER, Duration::ZERO).delete(&format!("fs rm /{FILE}")).map(|()| true)
    }
}

impl Model {
    async fn work(&self) {
        let clock = Clock::real();
        let mut session = None;
        loop {
            let outcome = clock.timeout(TIMEOUT, Box::pin(self.step(&mut session))).await;
            if matches!(outcome, Ok(Err(error)) if error.code() == ErrorCode::NoSession) {
                session = None;
            }
            clock.sleep(Duration::from_millis(self.seed.below(PAUSE_MS_MAX))).await;
        }
    }

    async fn step(&self, session: &mut Option<Session>) -> Result<(), ClientError> {
        let session = match session {
            Some(session) => session,
            None => {
                let options = Options::new(self.run.endpoints(0..self.run.nodes.count()), Tasks::new(CHECKER));
                session.insert(Box::pin(Client::connect(options)).await?.open_session(CHECKER).await?)
            }
        };
        Box::pin(self.verify(session.client())).await?;
        if self.seed.below(6) == 0 {
            Box::pin(self.discard(session)).await
        } else {
            Box::pin(self.write(session)).await
        }
    }

    async fn write(&self, session: &Session) -> Result<(), ClientError> {
        let version = self.last_version.get() + 1;
        self.last_version.set(version);
        let count = 1 + self.seed.below(WRITTEN_PAGES_MAX);
        let pages: BTreeSet<usize> = (0..count).map(|_| self.seed.below(PAGES as u64) as usize).collect();
        let piece = |page: &usize| Piece { offset: (page * PAGE) as u64, bytes: content(*page, version).into() };
        let ranges = pages.iter().map(piece).collect();
        let update =
            FileUpdate { lin: self.lin.get(), created_in: None, ranges, mtime: Timestamp::default(), attributes: None };
        for staged in Box::pin(session.stage(vec![update])).await? {
            self.change(&pages, version, Box::pin(session.publish_update(staged))).await?;
        }
        Ok(())
    }

    async fn discard(&self, session: &Session) -> Result<(), ClientError> {
        let first = self.seed.below(PAGES as u64) as usize;
        let pages: BTreeSet<usize> = (first..PAGES).take(1 + self.seed.below(PAGES as u64 / 2) as usize).collect();
        let (offset, length) = ((first * PAGE) as u64, (pages.len() * PAGE) as u64);
        self.change(&pages, HOLE, Box::pin(session.clear_range(self.lin.get(), offset, length, Clearing::KeepLength)))
            .await
    }

    /// Records a change before it is attempted, because it may be cancelled.
    async fn change<T>(
        &self,
        pages: &BTreeSet<usize>,
        version: u64,
        attempt: impl Future<Output = Result<T, ClientError>>,
    ) -> Result<(), ClientError> {
        let before = self.pages.borrow().clone();
        let changed = |index: usize| pages.contains(&index);
        for (_, page) in self.pages.borrow_mut().iter_mut().enumerate().filter(|(index, _)| changed(*index)) {
            page.uncertain.insert(version);
        }
        attempt.await?;
        let acknowledge = |(index, page)| if changed(index) { Page { acknowledged: version, ..page } } else { page };
        self.pages.replace(before.into_iter().enumerate().map(acknowledge).collect());
        self.run.world.record(format_args!("wrote version {version} of the pages {pages:?}"));
        Ok(())
    }

    async fn verify(&self, client: &Client) -> Result<(), ClientError> {
        let mut file = vec![0; PAGES * PAGE];
        let mut reader = client.read_file(self.lin.get(), None).await?;
        while let Some(Piece { offset, bytes }) = reader.next().await? {
            file.iter_mut().skip(offset as usize).zip(bytes).for_each(|(byte, read)| *byte = read);
        }
        for (index, (found, page)) in file.chunks(PAGE).zip(self.pages.borrow().iter()).enumerate() {
            if !page.uncertain.iter().chain([&page.acknowledged]).any(|version| content(index, *version) == found) {
                self.misread
                    .borrow_mut()
                    .get_or_insert_with(|| format!("page {index} is none of the versions {page:?}"));
            }
        }
        Ok(())
    }
}
