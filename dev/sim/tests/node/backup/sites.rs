//! Site tests.

use runtime::Files;

use crate::harness::{Daemons, simulate, site_request};

#[test]
fn site_test_reports_missing_mount_and_writes_nothing() {
    simulate(async || {
        let daemons = Daemons::start(1);
        daemons.form().await;
        let client = daemons.client(0).await;
        let site = client.add_site(site_request(&daemons, "cloud", 7)).await.unwrap();
        let files = Files::real();
        let dir = daemons.home(0).with_file_name("cloud");
        files.rename(&dir, &dir.with_file_name("elsewhere")).unwrap();
        files.create_dirs(&dir).unwrap();
        let tests = client.test_site(site.id).await.unwrap();
        assert!(
            tests.iter().all(|test| format!("{:?}", test.problem).contains("no holdfast.json")) && !tests.is_empty(),
            "{tests:?}"
        );
        assert!(files.list(&dir).unwrap().is_empty());
    });
}
