//! Exit codes and output of commands that fail in part, and listings.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};

use sim::cluster::{Cluster, simulate};

fn arg(path: &Path) -> String {
    path.display().to_string()
}

#[test]
fn init_fails_early_if_the_context_cannot_be_saved() {
    simulate(|| {
        let cluster = Cluster::start(1).unwrap();
        let home = config_dir(&cluster);
        fs::create_dir_all(home.join("holdfast")).unwrap();
        // Block the directory where the new context's credentials would go.
        fs::write(home.join("holdfast/holdfast"), b"in the way").unwrap();
        let init = ["cluster", "init", "--bootstrap-expect", "1"];

        let rejected = cluster.cli(1).run(&init);
        assert_ne!(rejected.code, Some(0));
        assert!(rejected.stderr.contains("holdfast/holdfast"), "{}", rejected.stderr);

        fs::remove_file(home.join("holdfast/holdfast")).unwrap();
        cluster.cli(1).ok(&init);
    });
}

/// Returns the CLI's configuration directory.
fn config_dir(cluster: &Cluster) -> PathBuf {
    cluster.path("home/config")
}

#[test]
fn failing_path_does_not_stop_the_others() {
    simulate(|| {
        let cluster = Cluster::formed(1).unwrap();
        let cli = cluster.cli(1);
        let path = |name: &str| arg(&cluster.path(name));
        for name in ["a", "b"] {
            fs::write(cluster.path(name), name).unwrap();
        }

        let put = cli.run(&["fs", "put", &path("a"), &path("missing"), &path("b"), "/"]);
        assert_eq!(put.code, Some(1), "{}", put.stderr);
        assert!(put.stderr.contains("missing"), "{}", put.stderr);
        assert_eq!(cli.ok("fs ls /"), "a\nb\n");

        let cat = cli.run("fs cat /a /missing /b");
        assert_eq!((cat.code, &cat.stdout[..]), (Some(1), &b"ab"[..]));
        let json = cli.run("--json fs stat /missing /b");
        assert!(json.stderr.starts_with(r#"{"warning":{"code":"no_entry","message":"/missing: "#), "{}", json.stderr);
        assert_eq!(json.stdout.iter().filter(|&&byte| byte == b'\n').count(), 1);

        fs::create_dir(cluster.path("back")).unwrap();
        let get = cli.run(&["fs", "get", "/missing", "/b", &path("back")]);
        assert_eq!((get.code, fs::read(cluster.path("back/b")).unwrap()), (Some(1), b"b".to_vec()));
        assert_eq!(cli.run("fs rm /a /missing /b").code, Some(1));
        assert_eq!(cli.ok("fs ls /"), "");
        // With a single path, the exit code identifies the error.
        assert_eq!(cli.run("fs rm /missing").code, Some(3));
    });
}

#[test]
fn get_does_not_create_a_missing_parent_directory() {
    simulate(|| {
        let cluster = Cluster::formed(1).unwrap();
        fs::write(cluster.path("a"), b"a").unwrap();
        cluster.cli(1).ok(&["fs", "put", &arg(&cluster.path("a")), "/a"]);
        let get = cluster.cli(1).run(&["fs", "get", "/a", &arg(&cluster.path("misspelt/a"))]);
        assert_eq!(get.code, Some(3), "{}", get.stderr);
        assert!(!cluster.path("misspelt").exists());
    });
}

#[test]
fn repo_ls_matches_fs_ls_and_site_in_use_cannot_be_removed() {
    simulate(|| {
        let cluster = Cluster::formed(1).unwrap();
        let cli = cluster.cli(1);
        let path = |name: &str| arg(&cluster.path(name));
        fs::create_dir_all(cluster.path("tree/below")).unwrap();
        fs::write(cluster.path("tree/below/file"), b"content").unwrap();
        symlink("below/file", cluster.path("tree/link")).unwrap();
        fs::write(cluster.path("passphrase"), b"correct horse battery staple").unwrap();
        fs::create_dir(cluster.path("repository")).unwrap();
        let url = format!("file://{}", path("repository"));
        cli.ok("fs mkdir /a");
        cli.ok(&["fs", "put", "-r", &path("tree"), "/a/tree"]);
        cli.ok(&["site", "add", "cloud", &url, "--passphrase-file", &path("passphrase")]);
        cli.ok(&["repo", "kit", "cloud", "--passphrase-file", &path("passphrase"), "--output", &path("kit")]);
        cli.ok("policy create daily --site cloud /a/tree");
        assert_eq!(cli.run("job show").code, Some(3), "no jobs yet");
        cli.ok("backup run daily");
        assert_eq!(cli.json("job show")["phase"], "succeeded");

        for options in [&["-lR"][..], &["-l"], &["-R"], &[]] {
            for listed in ["/a/tree", "/a/tree/below/file", "/a/tree/"] {
                let in_cluster = cli.ok(&[&["fs", "ls"], options, &[listed]].concat());
                let in_backup = cli.ok(&[&["repo", "ls", "--kit", &path("kit")], options, &[listed]].concat());
                assert_eq!(in_cluster, in_backup, "{options:?} {listed}");
            }
        }
        assert!(cli.ok("fs ls -l /a/tree").ends_with("link -> below/file\n"));
        for (above, listed) in [("/", "a\n"), ("/a", "tree\n")] {
            assert_eq!(cli.ok(&["repo", "ls", "--kit", &path("kit"), above]), listed);
        }
        assert_eq!(cli.run(&["repo", "ls", "--kit", &path("kit"), "/b"]).code, Some(3));

        let rejected = cli.run("site remove cloud");
        assert_eq!(rejected.code, Some(4));
        assert!(rejected.stderr.contains("daily"), "{}", rejected.stderr);
        cli.ok("policy delete daily");
        cli.ok("site remove cloud");
        assert_eq!(cli.run("site test cloud").code, Some(3));
        cli.ok(&["repo", "kit", "--verify", &path("kit")]);
    });
}
