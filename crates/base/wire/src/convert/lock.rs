use types::{HeldLock, Lock, LockRange};

use crate::v1;

same_fields!(LockRange: start, end);
message!(Lock: kind, owner, range, mode);
message!(HeldLock: session, lock; blank: label);
