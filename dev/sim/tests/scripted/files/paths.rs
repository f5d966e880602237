//! Pathname resolution follows POSIX (XBD 4.13): only directories accept a trailing `/` or `..`, and the empty path is
//! invalid. Rejected operations change nothing.

use std::fs;

use sim::cluster::{Cluster, simulate};

const NOT_FOUND: Option<i32> = Some(3);
const INVALID: Option<i32> = Some(2);

/// Returns a cluster and the path of a local file. The cluster has `/file` and `/other`, which contain their names, the
/// non-empty directory `/full`, and the symlink `/link` to it.
fn cluster() -> (Cluster, String) {
    let cluster = Cluster::formed(1).unwrap();
    let cli = cluster.cli(1);
    for name in ["file", "other", "new"] {
        fs::write(cluster.path(name), name).unwrap();
    }
    let local = |name| cluster.path(name).display().to_string();
    cli.ok(&["fs", "put", &local("file"), &local("other"), "/"]);
    cli.ok("fs mkdir /full/");
    cli.ok(&["fs", "put", &local("file"), "/full/"]);
    cli.ok("fs ln -s full /link");
    let new = local("new");
    (cluster, new)
}

#[test]
fn paths_that_require_a_directory_are_rejected_without_changes() {
    simulate(|| {
        let (cluster, new) = cluster();
        let cli = cluster.cli(1);
        let before = cli.ok("fs ls -lR /");
        let rejected: [(&[&str], Option<i32>); 19] = [
            (&["put", &new, "/inbox/"], NOT_FOUND),
            (&["put", &new, "/inbox/."], NOT_FOUND),
            (&["put", &new, "/file/"], INVALID),
            (&["put", &new, "/file/."], INVALID),
            (&["put", &new, "/file/../other"], INVALID),
            (&["put", &new, ""], NOT_FOUND),
            (&["mv", "/other", "/inbox/"], NOT_FOUND),
            (&["mv", "/other", "/file/"], INVALID),
            (&["mv", "/other/", "/moved"], INVALID),
            (&["mv", "/full/file", ""], NOT_FOUND),
            (&["mv", "--exchange", "/other/", "/file"], INVALID),
            (&["clone", "/other", "/inbox/"], NOT_FOUND),
            (&["clone", "--replace", "/other", "/file/"], INVALID),
            (&["ln", "-s", "file", "/inbox/"], NOT_FOUND),
            (&["append", "/inbox/"], NOT_FOUND),
            (&["rm", "/file/"], INVALID),
            (&["rm", "/file/../other"], INVALID),
            (&["rm", "-r", "/link/"], INVALID),
            (&["cat", "/file/"], INVALID),
        ];
        for (line, code) in rejected {
            let output = cli.run(&[&["fs"], line].concat());
            assert_eq!(output.code, code, "{line:?}: {}", output.stderr);
        }
        assert_eq!(cli.ok("fs ls -lR /"), before);
        for path in ["/file", "/other"] {
            assert_eq!(cli.bytes(&["fs", "cat", path]), path.trim_start_matches('/').as_bytes());
        }
    });
}

#[test]
fn trailing_slash_on_a_directory_is_ignored() {
    simulate(|| {
        let (cluster, new) = cluster();
        let cli = cluster.cli(1);
        cli.ok(&["fs", "put", &new, "/link/"]);
        cli.ok("fs mv /full/ /moved/");
        assert_eq!(cli.bytes("fs cat /moved/./new /moved/../file"), b"newfile");
        cli.ok("fs rm -r /moved/");
        assert_eq!(cli.ok("fs ls /"), "file\nlink\nother\n");
    });
}
