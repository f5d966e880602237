//! What each address should serve, and what the nodes report.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use cluster::membership::{Health, NodeStates};
use namespace::View;
use serde::{Deserialize, Serialize};
use types::problem::{self, Remedy, Span};
use types::{
    Condition, DomainAccount, DomainMember, Export, FloatingAddress, Lin, LocalGroup, LocalUser, Node, NodeId, Record,
    RecordUpdate, SmbDomain, text,
};
use wire::{AlertCode, ErrorCode, v1};

use crate::audience::Audience;
use crate::{Problem, Result, features, leases};

/// The name of the only [`SmbDomain`] record.
pub const DOMAIN: &str = "membership";

/// From this version on, Previous Versions can bring back a deleted folder, and shares grant leases.
pub const RECOMMENDED_SAMBA: (u32, u32) = (4, 22);

/// A node's report. Only that node writes it, and only when it changes.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Host {
    /// What the node lacks to run a server.
    pub obstacle: Option<Problem>,
    pub servers: BTreeMap<IpAddr, Report>,
}

impl Record for Host {
    const KIND: &'static str = "SMB status";
}

impl Host {
    pub fn read(view: &View, node: NodeId) -> Result<Option<Self>> {
        Ok(view.record(&node.to_string())?.map(|stored| stored.value))
    }
}

/// The node that serves the shares at [`Export::OWN_ADDRESS`]. Its clients know it by its own name or address, so it keeps them
/// until it leaves the cluster.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub struct OwnServer {
    pub node: NodeId,
}

impl Record for OwnServer {
    const KIND: &'static str = "default SMB node";
}

impl OwnServer {
    /// The name of the only record.
    pub const NAME: &str = "node";

    /// Returns the node, unless none has claimed the shares or it has been removed.
    pub fn read(view: &View) -> Result<Option<Node>> {
        let Some(claim) = view.record::<Self>(Self::NAME)? else { return Ok(None) };
        Ok(view.nodes()?.into_iter().find(|node| node.id == claim.value.node))
    }
}

/// The state of one server.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Report {
    /// The [`Plan::digest`] that it has applied last; `None` if it has failed.
    pub applied: Option<String>,
    pub problem: Option<Problem>,
    /// The version of Samba that it runs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub samba: Option<String>,
    /// The IDs of the exports that it serves.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub shares: BTreeSet<u64>,
    /// For a server on the node's own addresses, the one to show to clients.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub host: Option<IpAddr>,
}

/// The records that a server follows.
///
/// Nodes of consecutive releases compare digests of its JSON, so the fields that are omitted while empty must stay so.
#[derive(Serialize)]
pub struct Plan {
    pub shares: Vec<Export>,
    pub users: BTreeMap<String, LocalUser>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub groups: BTreeMap<String, u32>,
    pub domain: Option<SmbDomain>,
    /// By the name of the share.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub audiences: BTreeMap<String, Audience>,
    /// By UID.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub domain_members: BTreeMap<u32, Membership>,
    /// Changes with the copy of the domain's accounts, which is too large to read for every check.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub domain_revision: Option<u64>,
    /// The UIDs of the blocked users.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub blocked: BTreeSet<u32>,
    /// The roots of the shares that grant leases.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub caching: BTreeSet<Lin>,
    /// Changes with the access lists.
    #[serde(skip_serializing_if = "types::encoding::is_default")]
    pub access_version: u64,
}

/// The local groups of a user of the domain.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Membership {
    /// As winbind spells it, since Samba looks for that in `/etc/group`.
    pub name: String,
    pub groups: BTreeSet<u32>,
}

fn domain_members(view: &View) -> Result<BTreeMap<u32, Membership>> {
    let mut members = BTreeMap::new();
    let Some(domain) = view.record::<SmbDomain>(DOMAIN)?.map(|stored| stored.value) else { return Ok(members) };
    for member in view.records::<DomainMember>()?.into_iter().filter(|member| member.value.domain_sid == domain.sid) {
        if let (Ok(uid), Some(account)) = (member.name.parse::<u32>(), view.record::<DomainAccount>(&member.name)?) {
            let name = format!("{}\\{}", domain.workgroup.to_ascii_uppercase(), account.value.name.to_lowercase());
            members.insert(uid, Membership { name, groups: member.value.groups });
        }
    }
    Ok(members)
}

impl Plan {
    pub fn read(view: &View, ip: IpAddr) -> Result<Self> {
        // Samba's share modes and leases hold only within one server, so a share that moves waits until its former one lets go.
        let elsewhere = served_elsewhere(view, ip)?;
        let mut shares = shares(view)?;
        shares.retain(|share| share.smb_address == Some(ip) && !elsewhere.contains(&share.id));
        let mut audiences = BTreeMap::new();
        for share in &mut shares {
            // Samba must also report the reads of a share that overlaps an export which audits them.
            share.audit_reads |= view.audits_reads_in(share.root)?;
            audiences.extend(Audience::read(view, share.root)?.map(|audience| (share.name.clone(), audience)));
        }
        Ok(Self {
            access_version: view.access_version()?,
            caching: leases::caching_roots(view, &shares)?,
            shares,
            audiences,
            domain_revision: view.record::<SmbDomain>(DOMAIN)?.map(|stored| stored.modified.0),
            blocked: cluster::accounts::blocklist(view)?.users.iter().filter_map(|user| user.uid).collect(),
            domain_members: domain_members(view)?,
            users: view.records()?.into_iter().map(|stored| (stored.name, stored.value)).collect(),
            groups: view.records::<LocalGroup>()?.into_iter().map(|stored| (stored.name, stored.value.gid)).collect(),
            domain: view.record(DOMAIN)?.map(|stored| stored.value),
        })
    }

    pub fn digest(&self) -> String {
        blake3::hash(&serde_json::to_vec(self).unwrap_or_default()).to_string()
    }
}

/// Returns the exports that are SMB shares.
pub fn shares(view: &View) -> Result<Vec<Export>> {
    let exports = view.records::<Export>()?.into_iter().map(|stored| stored.value);
    Ok(exports.filter(|export| export.smb_address.is_some()).collect())
}

/// Returns the IDs of the exports that only servers at other addresses than `ip` report. A node that returns may briefly repeat
/// a report that has been [abandoned], which must not take a share from its new server.
fn served_elsewhere(view: &View, ip: IpAddr) -> Result<BTreeSet<u64>> {
    let (mut here, mut elsewhere) = (BTreeSet::new(), BTreeSet::new());
    for node in view.nodes()? {
        for (address, report) in Host::read(view, node.id)?.unwrap_or_default().servers {
            if address == ip { here.extend(report.shares) } else { elsewhere.extend(report.shares) }
        }
    }
    Ok(&elsewhere - &here)
}

/// A server that reports a share which has moved to another address, and cannot let go because its node is down.
pub struct Abandoned {
    pub node: NodeId,
    pub ip: IpAddr,
    /// Removes its report, which lets the new server start. Its sessions must be closed first, since it may only be cut off.
    pub removal: RecordUpdate,
}

/// Returns one of the abandoned servers, given all `shares`.
pub fn abandoned(view: &View, states: &NodeStates, shares: &[Export]) -> Result<Option<Abandoned>> {
    let has_moved = |ip: IpAddr, report: &Report| {
        shares.iter().any(|share| report.shares.contains(&share.id) && share.smb_address != Some(ip))
    };
    for node in view.nodes()?.iter().filter(|node| states.of(node.id).health != Health::Up) {
        let Some(mut host) = view.record::<Host>(&node.id.to_string())? else { continue };
        if let Some((&ip, _)) = host.value.servers.iter().find(|(ip, report)| has_moved(**ip, report)) {
            host.value.servers.remove(&ip);
            let removal = RecordUpdate::default().put(&host.name, &host.value, Condition::Unchanged(host.modified));
            return Ok(Some(Abandoned { node: node.id, ip, removal }));
        }
    }
    Ok(None)
}

/// Returns the running node that has an address, and its report on that server.
pub fn server(view: &View, ip: IpAddr) -> Result<Option<(Node, Option<Report>)>> {
    let node = if ip == Export::OWN_ADDRESS {
        let states = NodeStates::read(view)?;
        OwnServer::read(view)?.filter(|node| states.of(node.id).health == Health::Up)
    } else {
        let Some(address) = view.record::<FloatingAddress>(&ip.to_string())? else { return Ok(None) };
        let holder = address::serving_node(view, &address.value)?;
        view.nodes()?.into_iter().find(|node| Some(node.id) == holder)
    };
    let Some(node) = node else { return Ok(None) };
    let report = Host::read(view, node.id)?.and_then(|mut host| host.servers.remove(&ip));
    Ok(Some((node, report)))
}

/// Returns for each node whether it can run a server, if it has reported that.
pub fn obstacles(view: &View) -> Result<Vec<Option<Result<(), Problem>>>> {
    let of_node = |node: &Node| {
        let describe =
            |host: Host| host.obstacle.map_or(Ok(()), |obstacle| Err(format!("on node {}, {obstacle}", node.name)));
        Ok(Host::read(view, node.id)?.map(describe))
    };
    view.nodes()?.iter().map(of_node).collect()
}

/// Says why an address has no [`server`], unless a node is about to claim the shares on its own addresses.
fn absence(view: &View, ip: IpAddr, share: &str) -> Result<Option<problem::Problem>> {
    if ip != Export::OWN_ADDRESS {
        let remedies = [Remedy::show_address(ip), Remedy::move_share_to_node(share, Export::OWN_ADDRESS)];
        let reason = text!("no node has the address {}", Span::address(ip));
        return Ok(Some(ErrorCode::SmbNotApplied.problem(reason).with_remedies(remedies)));
    }
    if let Some(Node { name, .. }) = OwnServer::read(view)? {
        let remedies = [Remedy::start_node(&name), Remedy::move_shares_to_address()];
        let reason = text!("node {}, which serves it on its own addresses, is down", Span::node(&name));
        return Ok(Some(ErrorCode::SmbNotApplied.problem(reason).with_remedies(remedies)));
    }
    let reasons: Option<Vec<_>> = obstacles(view)?.into_iter().flatten().map(Result::err).collect();
    Ok(reasons.filter(|reasons| !reasons.is_empty()).map(|reasons| problem::Problem::opaque(reasons.join("; "))))
}

/// Says why a share is not served, or not to all users.
fn outage(view: &View, export: &Export) -> Result<Option<problem::Problem>> {
    let Some(ip) = export.smb_address else { return Ok(None) };
    if is_removed(view, export)? {
        let remedies = [Remedy::restore_missing_files(), Remedy::delete_export(&export.name)];
        return Ok(Some(ErrorCode::NoInode.problem("its directory has been removed").with_remedies(remedies)));
    }
    let Some((node, report)) = server(view, ip)? else { return absence(view, ip, &export.name) };
    let describe = |reason| text!("on node {}, {}", Span::node(&node.name), Span::detail(reason));
    Ok(report.and_then(|report| report.problem).map(describe).map(|text| ErrorCode::SmbNotApplied.problem(text)))
}

fn is_removed(view: &View, export: &Export) -> Result<bool> {
    Ok(control::optional(view.attributes(export.root))?.is_none_or(|root| root.nlink == 0))
}

/// How far the slowest server has followed the records.
pub enum Progress {
    /// Each has applied them, or has failed.
    Settled,
    /// An address with shares has no server yet. The one that starts will read the current records.
    Starting,
    /// A server runs with earlier records.
    Outdated { ip: IpAddr, node: String },
}

impl Progress {
    pub fn read(view: &View) -> Result<Self> {
        let mut progress = Self::Settled;
        let floating = view.records::<FloatingAddress>()?.into_iter().map(|address| address.value.ip);
        let shares = shares(view)?;
        for ip in floating.chain([Export::OWN_ADDRESS]) {
            let has_shares = shares.iter().any(|share| share.smb_address == Some(ip));
            match server(view, ip)? {
                Some((node, Some(Report { applied: Some(digest), .. })))
                    if digest != Plan::read(view, ip)?.digest() =>
                {
                    return Ok(Self::Outdated { ip, node: node.name });
                }
                None | Some((_, None)) if has_shares => progress = Self::Starting,
                _ => {}
            }
        }
        Ok(progress)
    }
}

/// Whether an export is served over SMB. The node and the problem are empty while its server starts or applies a change, and if it is no share.
#[derive(Default)]
pub struct ShareStatus {
    /// The name of the node that serves it.
    pub node: Option<String>,
    /// Why it is not served, or not to all users.
    pub problem: Option<String>,
    /// What does not work with the server's version of Samba.
    pub warning: Option<String>,
    /// The address to which clients connect, if it is known.
    pub host: Option<String>,
}

impl ShareStatus {
    /// Reads the status of an export.
    pub fn read(view: &View, export: &Export) -> Result<Self> {
        let Some(ip) = export.smb_address else { return Ok(Self::default()) };
        let reported = Self::reported(view, export)?;
        let report = server(view, ip)?.and_then(|(_, report)| report).unwrap_or_default();
        let plan = Plan::read(view, ip)?;
        let is_current = report.applied == Some(plan.digest()) && plan.shares.iter().any(|share| share.id == export.id);
        let host = match ip {
            Export::OWN_ADDRESS => {
                report.host.map(|host| host.to_string()).or(OwnServer::read(view)?.map(|node| node.name))
            }
            floating => Some(floating.to_string()),
        };
        Ok(Self { node: reported.node.filter(|_| is_current), host, ..reported })
    }

    /// Like [`Self::read`], but the server may still follow earlier records. This does not read the users.
    fn reported(view: &View, export: &Export) -> Result<Self> {
        let Some(ip) = export.smb_address else { return Ok(Self::default()) };
        let problem = outage(view, export)?.map(|problem| problem.to_string());
        if is_removed(view, export)? {
            return Ok(Self { problem, ..Self::default() });
        }
        match server(view, ip)? {
            None | Some((_, None)) => Ok(Self { problem, ..Self::default() }),
            Some((node, Some(Report { applied, samba, .. }))) => Ok(Self {
                host: None,
                warning: samba.and_then(|version| warning(&node.name, &version)),
                problem,
                node: applied.map(|_| node.name),
            }),
        }
    }
}

fn warning(node: &str, version: &str) -> Option<String> {
    let (major, minor) = RECOMMENDED_SAMBA;
    features::is_before(version, RECOMMENDED_SAMBA).then(|| {
        format!(
            "node {node} runs Samba {version}, with which Previous Versions cannot bring back a deleted folder: install Samba \
             {major}.{minor} from Debian's backports, and restart holdfastd"
        )
    })
}

/// Warns of the shares on a node's own addresses, once the cluster has enough nodes to outlast the loss of one.
fn dependence(view: &View, shares: &[Export]) -> Result<Option<v1::Alert>> {
    const NODES_MIN: usize = 3;
    let mut own = shares.iter().filter(|share| share.smb_address == Some(Export::OWN_ADDRESS));
    let Some(first) = own.next() else { return Ok(None) };
    if view.nodes()?.len() < NODES_MIN {
        return Ok(None);
    }
    let subject = match own.count() {
        0 => text!("The share {} is", Span::export(&first.name)),
        others => text!("The share {} and {} more are", Span::export(&first.name), others),
    };
    let node = OwnServer::read(view)?.map_or_else(|| text!("one node"), |node| text!("node {}", Span::node(node.name)));
    Ok(Some(AlertCode::SharesOnOneNode.alert("", text!("{} served only at the address of {}.", subject, node))))
}

/// Returns an alert for each share that has a problem, and one for those that depend on one node.
pub fn alerts(view: &View) -> Result<Vec<v1::Alert>> {
    let shares = shares(view)?;
    let mut alerts = Vec::from_iter(dependence(view, &shares)?);
    for share in shares {
        if let Some(problem) = outage(view, &share)? {
            let summary =
                text!("The SMB share {} is unavailable: {}.", Span::export(&share.name), problem.text.clone());
            alerts.push(AlertCode::SmbUnavailable.alert(&share.name, summary).reporting(&[problem]));
        }
    }
    Ok(alerts)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_old_samba_gets_a_warning() {
        let versions = ["4.9.5", "4.17.12-Debian", "4.22.6-Debian-4.22.6+dfsg", "5.0.0", "unknown"];
        assert_eq!(versions.map(|version| warning("n1", version).is_some()), [true, true, false, false, false]);
    }
}
