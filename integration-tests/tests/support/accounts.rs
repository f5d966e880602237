//! Users and groups that exist only for the programs under test.

use std::fmt::Write as _;
use std::fs;
use std::path::Path;
use std::process::Command;

const PASSWD: &str = "root:x:0:0::/:
ada:x:1000:1000::/:
bob:x:1001:1001::/:
busy:x:1002:1002::/:
busier:x:1003:1003::/:
";
const GROUP: &str = "root:x:0:
ada:x:1000:
bob:x:1001:
wheel:x:10:root
design:x:5000:ada
";
const SCRIPT: &str = r#"set -e
for file in passwd group nsswitch.conf; do mount --bind "${0%/*}/$file" "/etc/$file"; done
[ ! -d /run/nscd ] || mount -t tmpfs none /run/nscd
exec "$@"
"#;

/// The last of the 512 groups of `busy`. `busier` has one more.
pub const LAST_GROUP: u32 = 4_000_000_511;

/// Writes the accounts to `dir`, and returns a wrapper that runs a program with them in a mount namespace of its own. Skips
/// the test if that is not permitted.
pub fn wrapper(dir: &Path) -> Option<String> {
    let mut groups = format!("{GROUP}extra:x:5001:busier\n");
    for gid in LAST_GROUP - 510..=LAST_GROUP {
        writeln!(groups, "team{gid}:x:{gid}:busy,busier").unwrap();
    }
    let files = [("passwd", PASSWD), ("group", &groups), ("nsswitch.conf", "passwd: files\ngroup: files\n")];
    for (name, text) in files {
        fs::write(dir.join(name), text).unwrap();
    }
    let script = dir.join("with-accounts");
    fs::write(&script, SCRIPT).unwrap();
    let probe = Command::new("unshare").args(["--mount", "sh"]).arg(&script).arg("true").output();
    if !probe.is_ok_and(|output| output.status.success()) {
        testkit::skip("cannot create a mount namespace");
        return None;
    }
    Some(format!("unshare --mount sh {}", script.display()))
}
