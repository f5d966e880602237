//! Tells systemd that the node has started, as described in sd_notify(3).

use std::os::unix::net::UnixDatagram;

/// Makes `systemctl start` return. Does nothing outside a unit with `Type=notify`.
pub fn notify() {
    let Some(path) = std::env::var_os("NOTIFY_SOCKET") else { return };
    if let Err(error) = UnixDatagram::unbound().and_then(|socket| socket.send_to(b"READY=1", &path)) {
        tracing::warn!(%error, socket = %path.display(), "failed to notify the service manager");
    }
}
