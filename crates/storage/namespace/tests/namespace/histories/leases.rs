//! Generates logged changes and the operations of nodes on leases.

use types::{
    Change, Create, LeaseConflict, LeaseMode, LeaseOperation, Lin, LogPosition, LoggedChange, Operation, Recall,
    Request, Revision, SessionId, Timestamp,
};

use super::History;
use crate::fixture::request;

impl History {
    pub fn lease_request(&mut self) -> Request {
        // The newest few, so that they meet each other's leases.
        let sessions: Vec<SessionId> = self.model.sessions.keys().rev().take(2).copied().collect();
        let session = self.one_of(sessions).filter(|_| self.below(3) > 0).unwrap_or(self.session);
        if self.below(4) == 0 {
            return request(Operation::Lease(self.lease_operation(session)));
        }
        let next = self.model.leases.log(session);
        let position = match self.below(20) {
            0 => LogPosition { epoch: next.epoch.saturating_sub(1), ..next },
            1 | 2 => LogPosition { index: self.below(next.index + 3), ..next },
            _ => next,
        };
        let time = Timestamp { seconds: self.clock - 100 + i64::try_from(self.below(200)).unwrap(), nanoseconds: 7 };
        let change = self.logged_change(session);
        request(Operation::Logged(Box::new(LoggedChange {
            session,
            position,
            time,
            subject: None,
            change,
            precondition: None,
        })))
    }

    fn logged_change(&mut self, session: SessionId) -> Change {
        match self.below(12) {
            0 | 1 => Change::ReserveLins { count: 1 + u32::try_from(self.below(4)).unwrap() },
            2..=5 => {
                let reserved = self.model.leases.reserved.get(&session).map(|lins| lins.concat()).unwrap_or_default();
                let lin = self.one_of(reserved.into_iter().take(2).collect()).filter(|_| self.below(10) > 0);
                let lin = Some(lin.unwrap_or(Lin(self.below(self.model.revision.0))));
                Change::Create(Create { lin, ..Create::new(self.directory(), self.name(), self.inode()) })
            }
            6 | 7 => {
                let mode = [LeaseMode::Shared, LeaseMode::Exclusive][self.below(2) as usize];
                Change::AcquireLeases { directories: vec![self.directory(), self.directory()], mode }
            }
            8 | 9 => {
                let recalled = self.one_of(self.model.leases.recalls.keys().map(|(_, directory)| *directory).collect());
                let recall = |directory| Recall { directory, keep_shared: self.below(2) == 0 };
                Change::ReleaseLeases { recalls: vec![recall(recalled.flatten()), recall(Some(self.directory()))] }
            }
            _ => self.change(),
        }
    }

    fn lease_operation(&self, session: SessionId) -> LeaseOperation {
        let recall = self.one_of(self.model.leases.recalls.iter().collect());
        match (self.below(8), recall) {
            (0, None) => LeaseOperation::Flush,
            (0, Some(_)) => LeaseOperation::FlushSessions(vec![session]),
            (1, _) => LeaseOperation::Reset { session, epoch: self.below(self.model.leases.log(session).epoch + 1) },
            (2, _) => LeaseOperation::EndCooldowns(vec![self.directory(), self.directory()]),
            (3 | 4, Some((&(session, directory), (issued, _)))) => {
                LeaseOperation::Revoke { session, directory, issued: Revision(issued.0 - self.below(2)) }
            }
            _ => {
                let leased = self.one_of(self.model.leases.held.keys().map(|(lin, _)| *lin).collect());
                LeaseOperation::Recall(LeaseConflict {
                    directories: leased.into_iter().chain([self.directory()]).collect(),
                    keep_shared: self.below(2) == 0,
                    requester: (self.below(2) == 0).then_some(session),
                    moved: None,
                })
            }
        }
    }

    fn one_of<T>(&self, choices: Vec<T>) -> Option<T> {
        let index = self.below(choices.len().max(1) as u64) as usize;
        choices.into_iter().nth(index)
    }
}
