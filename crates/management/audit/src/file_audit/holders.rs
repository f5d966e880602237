//! The sessions and SMB connections that hold files open, and how they are ended.

use std::fmt;
use std::net::IpAddr;
use std::str::FromStr;
use std::time::Duration;

use cluster::ClusterError;
use cluster::net::Traffic;
use namespace::{SessionState, StoreError, View};
use service::invalid_setting;
use types::{Action, AuditEvent, ErrorKind, Node, Operation, Principal, SessionId};
use wire::{ErrorCode, Failure, v1};

use crate::Context;

/// How long another node may take to ask its SMB servers.
pub const PEER_TIMEOUT: Duration = Duration::from_secs(11);

/// What an ID in a listing of open files stands for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Holder {
    /// A mount, a command or an NFSv4 client.
    Session(SessionId),
    /// A connection to the SMB server at a floating address.
    Smb { process: u32, server: IpAddr },
}

/// A running SMB server.
pub struct SmbServer {
    pub ip: IpAddr,
    pub node: Node,
}

impl fmt::Display for Holder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Session(session) => write!(f, "session-{}", session.0),
            Self::Smb { process, server } => write!(f, "smb-{process}@{server}"),
        }
    }
}

impl FromStr for Holder {
    type Err = Failure;

    fn from_str(id: &str) -> Result<Self, Failure> {
        let session = || Some(Self::Session(SessionId(id.strip_prefix("session-")?.parse().ok()?)));
        let connection = || {
            let (process, server) = id.strip_prefix("smb-")?.split_once('@')?;
            Some(Self::Smb { process: process.parse().ok()?, server: server.parse().ok()? })
        };
        let invalid = || invalid_setting("expected an ID from `holdfast fs open`: session-N or smb-PID@ADDRESS");
        session().or_else(connection).ok_or_else(invalid)
    }
}

impl Holder {
    /// Checks that it can be closed, and returns the audit event for that.
    pub fn closing_event(self, view: &View) -> Result<AuditEvent, ClusterError> {
        let Self::Session(id) = self else {
            self.smb_node(view)?;
            return Ok(AuditEvent { action: Action::CloseFile, resource: self.to_string() });
        };
        let session = view.session(id)?.ok_or_else(|| self.missing())?;
        if is_server(&session) {
            let text = format!("{self} serves all NFS or SMB clients of a node: choose an ID from `holdfast fs open`");
            return Err(invalid_setting(text).into());
        }
        let owner = session.owner.map(|owner| format!(" of {owner}")).unwrap_or_default();
        Ok(AuditEvent { action: Action::CloseFile, resource: format!("{self}{owner}: {}", session.label) })
    }

    /// Ends it, on whichever node it is.
    pub async fn close(self, context: &Context) -> Result<(), ClusterError> {
        if let Self::Session(session) = self {
            return context.state.propose(Operation::CloseSession { session }).await.map(drop);
        }
        let node = context.state.read(move |view| self.smb_node(&view)).await?;
        if node.id == context.state.node {
            return Box::pin(self.close_here(context)).await;
        }
        let mut client = context.peers.channel(&node, Traffic::Urgent)?.file_audit();
        let closing = client.close_open_file(v1::CloseOpenFileRequest { id: self.to_string() });
        Box::pin(context.peers.call(node.id, PEER_TIMEOUT, closing)).await?;
        Ok(())
    }

    /// Ends a connection to an SMB server of this node.
    pub async fn close_here(self, context: &Context) -> Result<(), ClusterError> {
        let Self::Smb { process, server } = self else { return Err(self.missing().into()) };
        let smb = context.smb.clone();
        if Box::pin(smb.disconnect(server, process)).await? { Ok(()) } else { Err(self.missing().into()) }
    }

    fn smb_node(self, view: &View) -> Result<Node, ClusterError> {
        let is_own = |found: &SmbServer| matches!(self, Self::Smb { server, .. } if server == found.ip);
        Ok(smb_servers(view)?.into_iter().rfind(is_own).ok_or_else(|| self.missing())?.node)
    }

    fn missing(self) -> Failure {
        let text = format!("{self} has ended, or never existed: see `holdfast fs open`");
        Failure::new(ErrorKind::NotFound, ErrorCode::NoRecord, text)
    }
}

/// Returns whether a session is that of a node's gateway or SMB server. Clients choose their labels, but not their owners.
pub fn is_server(session: &SessionState) -> bool {
    matches!(session.owner, Some(Principal::User(_))) && gateway::is_session_label(&session.label)
}

/// Returns the SMB servers that have a session, in the order of their start.
pub fn smb_servers(view: &View) -> Result<Vec<SmbServer>, StoreError> {
    let nodes = view.nodes()?;
    let sessions = view.find_sessions(|session| is_server(session) && !session.has_expired && !session.is_fenced)?;
    let server = |session: &SessionState| {
        let ip: IpAddr = session.label.rsplit(' ').next()?.parse().ok()?;
        let node = nodes.iter().find(|node| gateway::address_session_label(node.id, ip) == session.label)?;
        Some(SmbServer { ip, node: node.clone() })
    };
    Ok(sessions.iter().filter_map(server).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn id_is_parsed_as_it_is_shown() {
        for id in ["session-12", "smb-400@192.0.2.51", "smb-1@2001:db8::1"] {
            assert_eq!(id.parse::<Holder>().unwrap().to_string(), id);
        }
        for invalid in ["", "12", "session-", "smb-400", "smb--1@192.0.2.51", "smb-400@host"] {
            assert!(invalid.parse::<Holder>().is_err(), "{invalid}");
        }
    }
}
