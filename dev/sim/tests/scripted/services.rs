//! The simulated sites, kernels and notifications, and the workloads that use them.

use std::time::Duration;

use sim::checkers::consistent::converge;
use sim::cluster::{Cluster, simulate, world};
use sim::services::{Inbox, SiteProblem, Sites};
use sim::workloads::{Backups, Nfs};
use sim::{Run, Workload, World};

fn work(run: &Run, workload: &mut dyn Workload, seconds: u32) {
    for _ in 0..seconds * 10 {
        run.world.advance(Duration::from_millis(100));
        workload.tick(run).unwrap();
    }
}

#[test]
fn node_reaches_a_directory_site_and_a_webhook() {
    simulate(|| {
        let inbox = Inbox::install(&world());
        let cluster = Cluster::formed(1).unwrap();
        let cli = cluster.cli(1);
        std::fs::create_dir(cluster.path("site")).unwrap();
        cli.add_site("file://DIR/site");
        cli.with_input(b"content").ok("fs put - /file");
        cli.all_ok(&["policy create all / --site cloud", "backup run all"]);
        assert_eq!(cluster.cli_without_cluster().ok("repo cat --kit DIR/kit /file"), "content");
        assert!(cluster.path("site/commits").is_dir());

        cli.ok("notify create ops --webhook https://ops.example.org/alerts");
        assert!(inbox.take()[0]["text"].as_str().unwrap().starts_with("This is a test."));
    });
}

#[test]
fn backups_restore_after_site_errors_lost_replies_and_wrong_answers() {
    World::run(201, |world| {
        let sites = Sites::install(world);
        let run = Run::form(world, 1, "").unwrap();
        let mut backups = Backups::new(&run);
        backups.start(&run).unwrap();
        for problem in [SiteProblem::Error, SiteProblem::LostReply] {
            sites.set_problem(problem, 25);
            work(&run, &mut backups, 40);
            sites.set_problem(problem, 0);
            assert!(world.trace().counts().contains_key(problem.name()));
        }
        sites.set_problem(SiteProblem::WrongStatus, 25);
        sites.set_problem(SiteProblem::WrongBytes, 25);
        backups.check(&run).unwrap();
    });
}

#[test]
fn nfs_writes_survive_the_move_of_an_address_from_a_paused_node() {
    World::run(202, |world| {
        let run = Run::form(world, 3, Nfs::TABLES).unwrap();
        let mut nfs = Nfs::new(&run);
        nfs.start(&run).unwrap();
        work(&run, &mut nfs, 3);
        let floating = |node: usize| run.nodes.machine(node).addresses().len() - 1;
        let holder = (0..3).find(|node| floating(*node) > 0).unwrap();

        run.nodes.pause(holder);
        work(&run, &mut nfs, 20);
        assert_eq!(floating(holder), 0);
        assert_eq!((0..3).map(floating).sum::<usize>(), 2);
        run.nodes.resume(holder);
        work(&run, &mut nfs, 5);
        converge(&run).unwrap();
        nfs.check(&run).unwrap();
    });
}
