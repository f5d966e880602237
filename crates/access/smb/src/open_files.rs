//! Lists the files that SMB clients have open, and ends their connections.
