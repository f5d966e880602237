//! Alerts about the roles of a primary and its standby.

use sim::cluster::Cluster;
use types::problem::Action;
use wire::AlertCode;

use super::admin::{Admin, ONE_BLOCK, form, restart};

const KIT: [(&str, &str); 1] = [("FILE", "kit")];

/// A primary that has a backup, and a standby that follows it.
struct Pair {
    clusters: [Cluster; 2],
    primary: Admin,
    standby: Admin,
}

impl Pair {
    fn new() -> Self {
        let (first, primary) = form(1, "");
        primary.protect_on_disk("");
        let second = Cluster::formed(1).unwrap();
        let standby = Admin::on(&second, 1).beside(&primary);
        standby.ok("cluster follow --kit DIR/kit");
        Self { clusters: [first, second], primary, standby }
    }
}

/// Backs up a new file on one cluster, and returns a check that the other has got it.
fn send<'a>(name: &'a str, from: &Admin, to: &'a Admin) -> impl FnMut() -> bool + use<'a> {
    from.put(name, ONE_BLOCK);
    from.ok("backup run p");
    move || to.can_read(name)
}

pub fn standby_is_tested_and_promoted() {
    let Pair { primary, standby, .. } = &Pair::new();
    standby.ok("cluster promote --test");
    let alert = standby.sees(AlertCode::StandbyTesting);
    alert.run(Action::EndStandbyTest);
    alert.assert_cured(send("second", primary, standby));

    let alert = standby.sees(AlertCode::ClusterStandby);
    alert.run(Action::CheckPromotion);
    alert.run(Action::PromoteStandby);
    alert.assert_cured(|| standby.can_write());
}

pub fn lagging_standby_gets_its_policy_back() {
    let Pair { primary, standby, .. } = &Pair::new();
    primary.ok("policy delete p");
    let alert = standby.sees(AlertCode::StandbyLagging);
    alert.look_up(Action::ShowJob, "deleted");
    primary.ok("policy create p / --site cloud");
    alert.assert_cured(send("second", primary, standby));
}

pub fn demoted_cluster_resumes_or_follows() {
    let Pair { primary, standby, .. } = &Pair::new();
    primary.ok("cluster demote");
    let alert = primary.sees(AlertCode::ClusterDemoted);
    alert.run(Action::UndoDemotion);
    alert.assert_cured(|| primary.can_write());

    primary.ok("cluster demote");
    let alert = primary.sees(AlertCode::ClusterDemoted);
    alert.by_hand(Action::PromoteOtherCluster, || standby.all_ok(&["cluster promote"]));
    alert.run_with(Action::FollowPrimary, &KIT);
    alert.assert_cured(send("second", standby, primary));
}

pub fn superseded_cluster_is_forced_or_follows() {
    let Pair { clusters, primary, standby } = &mut Pair::new();
    standby.ok("cluster promote");
    // A cluster looks at its sites when it starts.
    restart(&mut clusters[0], 1);
    let alert = primary.sees(AlertCode::ClusterSuperseded);
    alert.run(Action::ForcePromotion);
    alert.assert_cured(|| primary.can_write());

    let alert = primary.sees(AlertCode::SiteNotOwned);
    alert.run_with(Action::AdoptSite, &KIT);
    alert.assert_cured(|| primary.succeeds("backup run p") && primary.can_restore("probe"));

    restart(&mut clusters[1], 1);
    let alert = standby.sees(AlertCode::ClusterSuperseded);
    alert.run_with(Action::FollowPrimary, &KIT);
    alert.assert_cured(send("second", primary, standby));
}
