//! Checks the access rules against the proto files.

use std::collections::BTreeSet;
use std::path::Path;

use auth::{Access, Caller, RolePolicy};
use types::{NodeId, UserRole};

/// The standard services that nodes serve besides their own.
const STANDARD: [&str; 4] = [
    "/grpc.health.v1.Health/Check",
    "/grpc.health.v1.Health/Watch",
    "/grpc.reflection.v1.ServerReflection/ServerReflectionInfo",
    "/grpc.reflection.v1alpha.ServerReflection/ServerReflectionInfo",
];

/// Returns the gRPC paths of all methods in the proto files and of the standard services.
fn methods_of_protocol() -> BTreeSet<String> {
    let root = Path::new("../../../proto");
    let files: Vec<_> = ["holdfast/v1", "holdfast/peer/v1"]
        .into_iter()
        .flat_map(|package| runtime::Files::real().list(&root.join(package)).expect("list proto directory"))
        .filter(|entry| entry.path.extension().is_some_and(|extension| extension == "proto"))
        .map(|entry| entry.path)
        .collect();
    let descriptors = protox::compile(files, [root]).expect("compile proto files");
    let mut methods = BTreeSet::from(STANDARD.map(str::to_owned));
    for file in &descriptors.file {
        for service in &file.service {
            for method in &service.method {
                methods.insert(format!("/{}.{}/{}", file.package(), service.name(), method.name()));
            }
        }
    }
    methods
}

fn user(role: UserRole) -> Caller {
    Caller::User { name: "ada".to_owned(), role, generation: 1, address: None }
}

#[test]
fn every_method_has_exactly_one_rule() {
    let ruled: Vec<String> = RolePolicy::rules().map(|rule| rule.method.to_owned()).collect();
    let distinct: BTreeSet<String> = ruled.iter().cloned().collect();
    assert_eq!(ruled.len(), distinct.len(), "a method has two rules");
    let protocol = methods_of_protocol();
    assert!(protocol.len() > 30, "the protocol was not read: {protocol:?}");
    assert_eq!(distinct, protocol);
}

#[test]
fn only_enrolment_is_public() {
    let policy = RolePolicy::of_protocol();
    let open: Vec<_> =
        methods_of_protocol().into_iter().filter(|method| policy.allows(method, &Caller::Anonymous)).collect();
    assert!(
        !open.is_empty() && open.iter().all(|method| method.starts_with("/holdfast.peer.v1.Enrolment/")),
        "{open:?}"
    );
}

#[test]
fn peer_methods_require_node_role() {
    let policy = RolePolicy::of_protocol();
    let callers = [Caller::Local { uid: 0 }, user(UserRole::Admin), Caller::Anonymous];
    for method in methods_of_protocol() {
        let internal = method.starts_with("/holdfast.peer.") && !method.contains(".Enrolment/");
        if internal {
            assert!(policy.allows(&method, &Caller::Node { node: NodeId(1) }), "{method}");
            assert!(!callers.iter().any(|caller| policy.allows(&method, caller)), "{method}");
        }
    }
}

#[test]
fn init_and_join_require_local_socket() {
    let rules: Vec<_> =
        RolePolicy::rules().filter(|rule| rule.access == Access::Local).map(|rule| rule.method).collect();
    assert_eq!(
        rules,
        ["/holdfast.v1.Cluster/Initialize", "/holdfast.v1.Cluster/Join", "/holdfast.v1.Diagnosis/DiagnoseCandidate"]
    );
    let policy = RolePolicy::of_protocol();
    assert!(!policy.allows("/holdfast.v1.Cluster/Initialize", &user(UserRole::Admin)));
}

#[test]
fn unknown_methods_are_denied() {
    let policy = RolePolicy::of_protocol();
    let callers =
        [Caller::Local { uid: 0 }, user(UserRole::Admin), Caller::Node { node: NodeId(1) }, Caller::Anonymous];
    for caller in callers {
        assert!(!policy.allows("/holdfast.v1.Cluster/Unheard", &caller));
        assert!(!policy.allows("", &caller));
    }
}
