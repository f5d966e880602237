//! Which address moves next. A pure function of the records and of what the leader has observed.

use std::collections::BTreeSet;
use std::net::IpAddr;

use types::{FloatingAddress, NodeId};

use crate::host::{Host, Obstacle};

/// A node as the leader sees it.
#[derive(Clone, Debug)]
pub struct Candidate {
    pub node: NodeId,
    pub host: Host,
    pub lease: Lease,
    /// Whether it is registered, and neither in maintenance nor leaving.
    pub is_in_service: bool,
}

/// How reliably a node renews its lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Lease {
    /// For long enough that it may be given addresses that work elsewhere.
    Steady,
    Current,
    /// It keeps its addresses, but gets no others.
    Late,
    /// Its addresses are gone from its interfaces.
    Expired,
}

/// The addresses that have SMB shares. A move closes their clients' files.
#[derive(Debug, Default)]
pub struct SmbAddresses {
    pub all: BTreeSet<IpAddr>,
    /// Those with connections, which do not move merely for the balance.
    pub in_use: BTreeSet<IpAddr>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    /// Frees all addresses of a node.
    Expire(NodeId),
    Assign(FloatingAddress, NodeId),
    /// Asks a node to free an address.
    Recall(FloatingAddress, NodeId),
}

/// Returns the next step. Free addresses come first, then those of nodes that are out of service, and then the balance.
pub fn next_step(addresses: &[&FloatingAddress], nodes: &[Candidate], smb: &SmbAddresses) -> Option<Step> {
    if let Some(expired) = nodes.iter().find(|node| node.lease == Lease::Expired && !node.host.held.is_empty()) {
        return Some(Step::Expire(expired.node));
    }
    let mut free = addresses.iter().filter(|address| !nodes.iter().any(|node| node.host.holds(address.ip)));
    if let Some(step) = free.find_map(|&address| Some(Step::Assign(address.clone(), target(address, nodes, smb)?.node)))
    {
        return Some(step);
    }
    let holdings = || nodes.iter().flat_map(|node| node.host.held.iter().map(move |holding| (node, holding)));
    let is_moving = holdings().any(|(_, holding)| holding.is_recalled || !holding.is_up);
    let is_better = |from: &Candidate, to: &Candidate| {
        let is_lighter = to.lease == Lease::Steady && to.host.held.len() + 1 < from.host.held.len();
        to.is_in_service && (!from.is_in_service || (is_lighter && !is_moving))
    };
    let (from, holding) = holdings()
        .filter(|(_, holding)| !holding.is_recalled)
        .filter(|(from, holding)| !from.is_in_service || !smb.in_use.contains(&holding.address.ip))
        .find(|(from, holding)| target(&holding.address, nodes, smb).is_some_and(|to| is_better(from, to)))?;
    Some(Step::Recall(holding.address.clone(), from.node))
}

/// Returns the best node for an address. One that is out of service is still better than none.
fn target<'a>(address: &FloatingAddress, nodes: &'a [Candidate], smb: &SmbAddresses) -> Option<&'a Candidate> {
    if nodes.iter().any(|node| node.host.report(address) == Some(&Some(Obstacle::InUse))) {
        return None;
    }
    let able = nodes.iter().filter(|node| node.lease <= Lease::Current && node.host.can_host(address));
    // A rolling restart begins with the nodes that serve no SMB, so from one of those the address need not move again.
    let avoids_smb = smb.all.contains(&address.ip) && nodes.iter().any(|node| !node.is_in_service);
    let is_avoided = |node: &Candidate| avoids_smb && smb.all.iter().any(|ip| node.host.holds(*ip));
    able.min_by_key(|node| (!node.is_in_service, is_avoided(node), node.lease, node.host.held.len()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::host::Holding;

    fn address(number: u8) -> FloatingAddress {
        FloatingAddress::new(&format!("192.0.2.{number}/24"), "eth0").unwrap()
    }

    /// Returns a node that can host the addresses 1 and 2.
    fn node(id: u64, lease: Lease, held: &[u8]) -> Candidate {
        let holding = |number: &u8| Holding {
            address: address(*number),
            is_up: true,
            is_recalled: false,
            interface: String::new(),
        };
        let reports = vec![(address(1), None), (address(2), None)];
        let host = Host { renewals: 1, held: held.iter().map(holding).collect(), reports };
        Candidate { node: NodeId(id), host, lease, is_in_service: true }
    }

    fn next(nodes: &[Candidate]) -> Option<Step> {
        next_step(&[&address(1), &address(2)], nodes, &SmbAddresses::default())
    }

    #[test]
    fn rolling_restart_moves_an_smb_address_once() {
        let all = BTreeSet::from([address(1).ip, address(2).ip]);
        let smb = SmbAddresses { in_use: all.clone(), all };
        let next = |nodes: &[Candidate]| next_step(&[&address(1), &address(2)], nodes, &smb);
        let stopping = |held: &[u8]| Candidate { is_in_service: false, ..node(1, Lease::Steady, held) };
        // Node 3 has just been restarted, and node 2 will be next.
        let mut nodes = [stopping(&[1]), node(2, Lease::Steady, &[2]), node(3, Lease::Current, &[])];
        assert_eq!(next(&nodes), Some(Step::Recall(address(1), NodeId(1))));
        nodes[0] = stopping(&[]);
        assert_eq!(next(&nodes), Some(Step::Assign(address(1), NodeId(3))));
        assert_eq!(next(&[node(1, Lease::Steady, &[]), node(2, Lease::Steady, &[1, 2])]), None);
    }

    #[test]
    fn address_is_assigned_only_once_its_holder_has_lost_it() {
        let other = node(2, Lease::Steady, &[2]);
        assert_eq!(next(&[node(1, Lease::Late, &[1]), other.clone()]), None);
        assert_eq!(next(&[node(1, Lease::Expired, &[1]), other.clone()]), Some(Step::Expire(NodeId(1))));
        assert_eq!(next(&[node(1, Lease::Expired, &[]), other]), Some(Step::Assign(address(1), NodeId(2))));
    }

    #[test]
    fn returning_node_gets_an_address_only_once_it_is_steady() {
        let loaded = node(1, Lease::Steady, &[1, 2]);
        assert_eq!(next(&[loaded.clone(), node(2, Lease::Current, &[])]), None);
        assert_eq!(next(&[loaded, node(2, Lease::Steady, &[])]), Some(Step::Recall(address(1), NodeId(1))));
        let mut nodes = [node(1, Lease::Steady, &[2]), node(2, Lease::Steady, &[]), node(3, Lease::Steady, &[])];
        assert_eq!(next(&nodes), Some(Step::Assign(address(1), NodeId(2))));
        nodes[1] = node(2, Lease::Steady, &[1]);
        assert_eq!(next(&nodes), None);
    }

    #[test]
    fn node_out_of_service_keeps_an_address_that_no_other_can_host() {
        let leaving = Candidate { is_in_service: false, ..node(1, Lease::Steady, &[1]) };
        let mut nodes = [leaving, node(2, Lease::Current, &[2])];
        assert_eq!(next(&nodes), Some(Step::Recall(address(1), NodeId(1))));
        nodes[1].host.reports[0].1 = Some(Obstacle::NoLink("eth0".into()));
        assert_eq!(next(&nodes), None);
    }

    #[test]
    fn address_that_a_node_has_as_its_own_is_not_assigned() {
        let mut nodes = [node(1, Lease::Steady, &[2]), node(2, Lease::Late, &[])];
        nodes[1].host.reports[0].1 = Some(Obstacle::InUse);
        assert_eq!(next(&nodes), None);
    }
}
