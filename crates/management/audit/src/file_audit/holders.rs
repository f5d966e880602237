//! Identifies the client sessions and SMB connections that hold files open, and closes them at an administrator's
//! request.

use std::net::IpAddr;
use std::str::FromStr;
use std::time::Duration;

use cluster::net::Traffic;
use namespace::{SessionState, StoreError, View};
use types::problem::Remedy;
use types::{Action, AuditEvent, ErrorKind, Node, Operation, Principal, SessionId};
use wire::{ErrorCode, Failure, invalid_setting, v1};

use crate::{Context, Result};

/// The timeout of a request to another node that lists or closes the open files of its SMB servers.
pub const PEER_TIMEOUT: Duration = Duration::from_secs(11);

/// A client that holds files open. Its text form, `session-N` or `smb-PID@ADDRESS`, is the ID that `holdfast fs open`
/// shows.
#[derive(Clone, Copy, Debug, PartialEq, Eq, derive_more::Display)]
pub enum Holder {
    /// The cluster session of a mount, a CLI command or an NFSv4 client.
    #[display("session-{}", _0.0)]
    Session(SessionId),
    /// An SMB client's connection: the ID of the Samba process that serves it, and the floating address of that server.
    #[display("smb-{process}@{server}")]
    Smb { process: u32, server: IpAddr },
}

/// A running SMB server: the floating address that it serves, and the node that it runs on.
pub struct SmbServer {
    pub ip: IpAddr,
    pub node: Node,
}

impl FromStr for Holder {
    type Err = Failure;

    fn from_str(id: &str) -> Result<Self, Failure> {
        let session = || Some(Self::Session(SessionId(id.strip_prefix("session-")?.parse().ok()?)));
        let connection = || {
            let (process, server) = id.strip_prefix("smb-")?.split_once('@')?;
            Some(Self::Smb { process: process.parse().ok()?, server: server.parse().ok()? })
        };
        let invalid = || {
            invalid_setting("expected the ID of a holder of open files: session-N or smb-PID@ADDRESS")
                .remedy(Remedy::list_open_files())
        };
        session().or_else(connection).ok_or_else(invalid)
    }
}

impl Holder {
    /// Returns the audit event for closing this holder. Fails if the session or SMB server no longer exists, or if the
    /// session is a node's own, which all its NFS or SMB clients share. Performs blocking I/O.
    pub fn audit_event(self, view: &View) -> Result<AuditEvent> {
        let Self::Session(id) = self else {
            self.smb_node(view)?;
            return Ok(AuditEvent { action: Action::CloseFile, resource: self.to_string() });
        };
        let session = view.session(id)?.ok_or_else(|| self.missing())?;
        if is_server_session(&session) {
            let text = format!("{self} serves all NFS or SMB clients of a node: choose one of those");
            return Err(invalid_setting(text).remedy(Remedy::list_open_files()).into());
        }
        let owner = session.owner.map(|owner| format!(" of {owner}")).unwrap_or_default();
        Ok(AuditEvent { action: Action::CloseFile, resource: format!("{self}{owner}: {}", session.label) })
    }

    /// Closes the session or the SMB connection. For a connection to another node, the request is forwarded there.
    pub async fn close(self, context: &Context) -> Result<()> {
        if let Self::Session(session) = self {
            // The fence keeps a mount from reclaiming its locks.
            let fence = Operation::FenceSessions { sessions: vec![session], update: types::RecordUpdate::default() };
            context.state.propose(fence).await?;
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

    /// Closes an SMB connection to a server on this node. Fails for any other holder.
    pub async fn close_here(self, context: &Context) -> Result<()> {
        let Self::Smb { process, server } = self else { return Err(self.missing().into()) };
        let smb = context.smb.clone();
        if Box::pin(smb.disconnect(server, process)).await? { Ok(()) } else { Err(self.missing().into()) }
    }

    fn smb_node(self, view: &View) -> Result<Node> {
        let is_own = |found: &SmbServer| matches!(self, Self::Smb { server, .. } if server == found.ip);
        Ok(smb_servers(view)?.into_iter().rfind(is_own).ok_or_else(|| self.missing())?.node)
    }

    fn missing(self) -> Failure {
        let text = format!("{self} has ended, or never existed");
        Failure::new(ErrorKind::NotFound, ErrorCode::NoRecord, text).remedy(Remedy::list_open_files())
    }
}

/// Returns whether a session belongs to a node's own NFS gateway or SMB server. The label alone does not prove that,
/// since a client can choose any label, so the owner must also be a local user of the node.
pub fn is_server_session(session: &SessionState) -> bool {
    matches!(session.owner, Some(Principal::User(_))) && gateway::is_session_label(&session.label)
}

/// Returns the running SMB servers, oldest first, which it finds by the labels of their sessions. Performs blocking
/// I/O.
pub fn smb_servers(view: &View) -> Result<Vec<SmbServer>, StoreError> {
    let nodes = view.nodes()?;
    let sessions =
        view.find_sessions(|session| is_server_session(session) && !session.has_expired && !session.is_fenced)?;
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
