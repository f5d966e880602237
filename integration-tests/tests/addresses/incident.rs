//! A ransomware incident through SMB, NFS and a mount, from the alert to the undo.
