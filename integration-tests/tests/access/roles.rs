//! What each role may call, and the life cycle of a certificate.

use std::collections::BTreeSet;
use std::fs;

use auth::RolePolicy;
use testkit::cluster::Cluster;
use tonic::Code;

use super::{Certificate, DENIED};

/// The methods of each role, stated independently of the server's table. `Service/*` stands for all of a service.
const EVERYONE: &str = "Cluster/ListAddresses Users/Renew Shares/ListSlots Health/* ServerReflection/* Enrolment/* \
    Accounts/Resolve";
const CLIENT: &str = "Namespace/* Blocks/* Files/* Exports/Attach Exports/ResolveAccess Tiering/Describe Exports/VisibleSnapshots \
    Placement/ChoosePools Shares/Create Shares/List Shares/Get Shares/Revoke Shares/OfferSlot Shares/WithdrawSlot \
    Leases/ApplyLog Leases/PollRecalls Leases/Reset Leases/Headroom Leases/ReportLoss";
const VIEWER: &str = "Cluster/Status Alerts/List Notifications/List Pools/List Exports/List Snapshots/List Sites/List \
    Policies/Get Policies/List Schedules/Get Schedules/List Schedules/Status Snapshots/GetSpace Cluster/ListHolds \
    Exports/Get Sites/Get Snapshots/Get Quotas/Get Quotas/List Billing/Invoices Billing/Payouts Billing/Prices \
    Jobs/Get Jobs/List Jobs/Watch Backups/List Audit/List Console/CreateLink Catalog/ListRetained \
    Accounts/ListAccounts Accounts/ListGroups Accounts/GetSignInPolicy \
    Cluster/GetCapacityHistory Smb/GetDomain Activity/Get Users/ChangeConsolePassword \
    Addresses/List Tiering/Status Verification/Status Verification/DescribePath Placement/ListRules Placement/Explain";
const OPERATOR: &str = "Cluster/Fsck Snapshots/Create Snapshots/Diff Snapshots/Lock Schedules/* Backups/Run \
    Jobs/Cancel Pools/Scrub Verification/Verify Catalog/Browse Shares/BookSlot Shares/CancelBooking \
    FileAudit/List FileAudit/ListOpenFiles FileAudit/GetIncident";
const NOT_ADMIN: &str = "Cluster/Initialize Cluster/Join Diagnosis/DiagnoseCandidate Probes/* \
    Liveness/* Replicas/* Raft/* Work/* Keys/*";

fn is_listed(method: &str, list: &str) -> bool {
    let name = method.rsplit('.').next().unwrap();
    list.split_whitespace()
        .any(|entry| entry.strip_suffix('*').map_or(name == entry, |service| name.starts_with(service)))
}

fn methods(is_expected: impl Fn(&str) -> bool) -> BTreeSet<&'static str> {
    RolePolicy::rules().map(|rule| rule.method).filter(|method| is_expected(method)).collect()
}

/// Sends an empty request to every method, and returns those that got past the role check.
async fn callable(user: &Certificate) -> BTreeSet<&'static str> {
    let mut grpc = tonic::client::Grpc::new(user.channel().await);
    let mut callable = BTreeSet::new();
    for method in methods(|_| true) {
        grpc.ready().await.unwrap();
        let path = http::uri::PathAndQuery::from_static(method);
        let codec = tonic_prost::ProstCodec::<(), ()>::default();
        let response = grpc.server_streaming(tonic::Request::new(()), path, codec).await;
        if !response
            .is_err_and(|status| status.code() == Code::PermissionDenied && status.message().contains("may not call"))
        {
            callable.insert(method);
        }
    }
    callable
}

#[tokio::test(flavor = "multi_thread")]
async fn every_method_is_tried_with_every_role() {
    let cluster = Cluster::formed(1).unwrap();
    cluster.cli_without_cluster().ok("export create all /");
    for (name, options, allowed) in [
        ("laptop", "--role client --export all", vec![EVERYONE, CLIENT]),
        ("dashboard", "--role viewer", vec![EVERYONE, VIEWER]),
        ("backup-bot", "--role operator", vec![EVERYONE, VIEWER, OPERATOR]),
    ] {
        let expected = methods(|method| allowed.iter().any(|list| is_listed(method, list)));
        assert_eq!(callable(&Certificate::create(&cluster, name, options)).await, expected, "{options}");
    }
    let admin = Certificate::create(&cluster, "ada", "--role admin");
    assert_eq!(callable(&admin).await, methods(|method| !is_listed(method, NOT_ADMIN)));
}

#[test]
fn certificates_are_issued_renewed_and_revoked() {
    let cluster = Cluster::formed(1).unwrap();
    let cli = cluster.cli_without_cluster();
    let socket = &cluster.cli(1);
    let exit = |line: &str| cli.run(line).code;
    let admin = cli.json("user list")["name"].as_str().unwrap().to_owned();
    cluster.cli_without_cluster().ok("user create backup-bot --role operator");
    for (line, code) in [
        ("user create backup-bot --role viewer", 4),
        ("user create laptop --role client", 2),
        ("user create laptop --role client --export missing", 3),
        ("user create laptop --role viewer --export missing", 2),
        ("user create lap:top --role viewer", 2),
        ("user create laptop --role viewer --valid-for 4000d", 2),
        ("link create /", 4),
        ("user revoke nobody", 3),
    ] {
        assert_eq!(exit(line), Some(code), "{line}");
    }

    let output = cluster.path("handed-over").display().to_string();
    cluster.cli_without_cluster().ok(&format!("user create one --role admin --output {output}"));
    assert_eq!(exit(&format!("user create two --role viewer --output {output}")), Some(4));

    cluster.cli_without_cluster().ok("--context backup-bot snapshot create monday");
    let record = cli.json("audit --limit 1");
    assert_eq!(record["principal"]["operator"], "backup-bot", "{record}");
    for line in
        ["fs ls /", "user list", "cluster token", "export create all /", "job cancel prune-1", "job cancel restore-1"]
    {
        assert_eq!(exit(&format!("--context backup-bot {line}")), DENIED, "{line}");
    }
    assert_eq!(exit("--context backup-bot job cancel verify-1"), Some(3));
    cluster.cli_without_cluster().ok("user create ada --role viewer");
    assert_eq!(exit("--context backup-bot user renew ada"), DENIED);

    let config = std::path::PathBuf::from(cli.json("user renew backup-bot")["config"].as_str().unwrap());
    let pem = config.with_file_name("backup-bot/user.pem");
    let key = config.with_file_name("backup-bot/user.key");
    let before = fs::read(&pem).unwrap();
    cluster.cli_without_cluster().ok("--context backup-bot user renew");
    let stolen = [&pem, &key].map(|file| (file, fs::read(file).unwrap()));
    assert_ne!(stolen[0].1, before);
    cluster.cli_without_cluster().ok("--context backup-bot snapshot list");

    cluster.cli_without_cluster().ok("user revoke backup-bot");
    assert_eq!(exit("--context backup-bot user renew"), DENIED);
    cluster.cli_without_cluster().ok("user create backup-bot --role viewer");
    cluster.cli_without_cluster().ok("--context backup-bot snapshot list");
    stolen.iter().for_each(|(file, bytes)| fs::write(file, bytes).unwrap());
    assert_eq!(exit("--context backup-bot snapshot list"), DENIED, "an earlier generation stays revoked");

    cluster.cli_without_cluster().ok(&format!("user revoke {admin}"));
    assert_eq!(exit("user list"), DENIED);
    socket.json("user create rescue --role admin");
    cluster.cli_without_cluster().ok("--context rescue user list");
}
