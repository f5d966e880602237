//! Restores with a full disk or without root privileges. Each test re-executes itself in a new namespace.

use std::path::PathBuf;
use std::process::Command;

use restore::{Existing, LocalTarget, RestoreError, TargetError};
use types::ErrorKind;

use crate::fixture::{Fixture, Options, mode_of};

/// Set in the re-executed process, to the directory that the test may use.
const INSIDE: &str = "HOLDFAST_TEST_INSIDE";

/// Re-executes a test after the shell `command`, in which `"$@"` is the test's command line. Skips the test if that
/// setup is not permitted, which shows as output without `begins`.
fn run_inside(test: &str, command: &str, inside: &std::path::Path) {
    let script = format!("{command} echo begins; exec \"$@\"");
    let this = std::env::current_exe().unwrap();
    let mut shell = Command::new("unshare");
    shell.args(["--map-root-user", "--mount", "sh", "-c", &script, "sh"]).arg(this).args([
        "--exact",
        test,
        "--nocapture",
    ]);
    let Ok(output) = shell.env(INSIDE, inside).output() else {
        return testkit::skip("unshare is not installed");
    };
    let text = String::from_utf8_lossy(&output.stdout).into_owned() + &String::from_utf8_lossy(&output.stderr);
    if text.contains("begins") {
        assert!(output.status.success() && text.contains("1 passed"), "{text}");
    } else {
        testkit::skip(&format!("cannot set up the test namespace: {}", text.trim()));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn full_disk_names_file_and_leaves_no_partial_files() {
    let Some(disk) = std::env::var_os(INSIDE).map(PathBuf::from) else {
        let dir = tempfile::tempdir().unwrap();
        let command = "mount -t tmpfs -o size=1m tmpfs \"$HOLDFAST_TEST_INSIDE\" &&";
        let test = "restricted::full_disk_names_file_and_leaves_no_partial_files";
        return run_inside(test, command, dir.path());
    };
    let fixture = Fixture::new().await;
    std::os::unix::fs::symlink(&disk, fixture.out()).unwrap();
    let large = disk.join("srv/data/d/large");
    std::fs::create_dir_all(large.parent().unwrap()).unwrap();
    std::fs::write(&large, "old content").unwrap();

    let plan = fixture.plan(None, Options::Default).await.unwrap();
    let target = LocalTarget::open(&fixture.out(), Existing::Overwrite).unwrap();
    let error = restore::run(&plan, target, std::sync::Arc::default()).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::NoSpace);
    assert!(matches!(&error, RestoreError::Target(TargetError::Entry { .. })), "{error:?}");
    assert!(error.to_string().contains("/srv/data/d/"), "{error}");
    assert_eq!(std::fs::read(&large).unwrap(), b"old content");
    let mut queue = vec![disk];
    while let Some(dir) = queue.pop() {
        for path in std::fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path()) {
            let stat = path.symlink_metadata().unwrap();
            assert!(!path.to_string_lossy().contains(".holdfast-"), "{}", path.display());
            match path.file_name().unwrap().to_str().unwrap() {
                _ if stat.is_dir() => queue.push(path),
                small if small.starts_with("small-") => assert_eq!(std::fs::read(&path).unwrap().len(), 5000),
                _ => {}
            }
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn unprivileged_user_restores_read_only_directories() {
    use std::os::unix::fs::PermissionsExt;
    if std::env::var_os(INSIDE).is_none() {
        let test = "restricted::unprivileged_user_restores_read_only_directories";
        // Without capabilities, root is treated like any other owner.
        let command = "set -- setpriv --inh-caps=-all --bounding-set=-all \"$@\";";
        return run_inside(test, command, &std::env::temp_dir());
    }
    let fixture = Fixture::new().await;
    let (_, first) = fixture.restore(Some("/srv/data"), Existing::Reject, Options::Default).await;
    let out = fixture.out();
    let set_mode = |path: &str, mode| {
        std::fs::set_permissions(out.join(path), std::fs::Permissions::from_mode(mode)).unwrap();
    };
    ["", "d", "d/deep"].into_iter().for_each(|path| set_mode(path, 0o700));
    std::fs::remove_file(out.join("d/large")).unwrap();
    ["d/deep", "d", ""].into_iter().for_each(|path| set_mode(path, 0o500));
    assert!(std::fs::write(out.join("d/x"), "x").is_err(), "the process must be unprivileged");
    let (_, again) = fixture.restore(Some("/srv/data"), Existing::Overwrite, Options::Default).await;
    assert_eq!((first.failed, again.failed), (0, 0), "{:?} {:?}", first.failures, again.failures);
    assert_eq!((again.restored.directories, again.restored.files, again.files_kept), (3, 44, 42));
    assert_eq!(out.metadata().unwrap().permissions().mode() & 0o7777, mode_of(1));
}
