use super::*;

#[test]
fn viewer_sees_no_path_in_any_field_of_any_alert() {
    const PATH: &str = "/hr/dismissals";
    for &code in AlertCode::ALL {
        let subject = if code.subject("").may_name_file() { PATH } else { "nas1" };
        let text = text!("{} on {}: {}", Span::path(PATH), Span::node("nas1"), format!("cannot open {PATH}"));
        let mut alert =
            code.alert(subject, text.clone()).with_risk(text).preferring([Remedy::delete_placement_rule(PATH)]);
        alert.causes = vec![alert.key(), format!("of_a_later_release {PATH}")];
        let seen = alert.for_viewer();
        assert!(!format!("{seen:?}").contains("dismissals"), "{seen:?}");
        assert!(seen.summary.contains("nas1") && seen.causes[0] == seen.key(), "{seen:?}");
    }
}

#[test]
fn plain_wording_without_spans_does_not_reach_a_viewer() {
    let secret = || "/hr/dismissals".to_owned();
    let alert =
        v1::Alert { subject: secret(), summary: secret(), risk: secret(), remedy: secret(), ..Default::default() };
    assert!(!format!("{:?}", alert.for_viewer()).contains("dismissals"));
}

#[test]
fn usual_risk_suits_the_console_and_no_usual_remedy_starts_by_destroying() {
    for code in AlertCode::ALL {
        let alert = code.alert("nas1", "");
        assert!(!["`", "--", "docs/"].iter().any(|sign| alert.risk.contains(sign)), "{alert:?}");
        assert!(alert.remedies.first().is_none_or(|remedy| !remedy.destructive), "{alert:?}");
    }
}

#[test]
fn group_offers_each_remedy_once_and_the_destructive_ones_last() {
    let down = AlertCode::NodeDown
        .alert("nas1", "")
        .with_remedies([Remedy::remove_node_accepting_loss("nas1"), Remedy::start_node("nas1")]);
    let caused = |alert: v1::Alert| v1::Alert { causes: vec![down.key()], ..alert };
    let unreadable = caused(AlertCode::DataUnreadable.alert("", "").preferring([Remedy::start_node("nas1")]));
    let alerts = [down.clone(), unreadable, caused(AlertCode::UnderReplicated.alert("", ""))];
    assert_eq!(
        AlertGroup::all(&alerts)[0].remedies(),
        [Remedy::start_node("nas1"), Remedy::list_unreadable_files(), Remedy::remove_node_accepting_loss("nas1")]
    );
}

#[test]
fn failed_backup_is_repeated_after_the_remedies_of_its_cause() {
    let own = [Remedy::start_newest_image(), Remedy::adopt_site("cloud")];
    let cause = Problem::from("the site is ahead").with_remedies(own.clone());
    let alert = AlertCode::BackupFailing.alert("p", "It has failed.").reporting(&[cause]);
    assert_eq!(alert.typed_remedies(), [&own[..], &[Remedy::retry_backup("p")]].concat());
}
