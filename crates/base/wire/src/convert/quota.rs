use types::{Account, Limits, Quota};

use crate::v1;

same_fields!(Limits: bytes, inodes);
oneof!(Account in account as account::Account: Directory, User, Group);
// The service fills in the path.
message!(Quota: account, limits, used_bytes, used_inodes, state; blank: path);
