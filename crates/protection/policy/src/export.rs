//! The one list of the settings of exports.
//!
//! Each entry gives a flag of `export create` and `export update`, a key of an `apply` file, a field of the JSON output
//! and of the audit log, and the parser of a field of the console. To add a setting, give it a field of the same name in
//! [`Export`] and in its message, a place in their `message!` in `wire`, an entry here, and a label in the console.

use std::net::IpAddr;

use clap::ArgAction;
use clap::builder::{BoolValueParser, TypedValueParser as _};
use types::{Export, Network};

use crate::patch::{Negated, patch};
use crate::values::{Period, QuotaSize};

patch! {
    /// Changes to the settings of an export, other than its name, its directory and the lists of who has access.
    ExportPatch for Export {
        /// Admit clients only from these networks, which replace any earlier list; an export without a list admits client
        /// certificates and SMB users from anywhere
        #[arg(long, value_name = "CIDR", value_delimiter = ',')]
        clients: Vec<Network> => clients,
            opposite "no-clients" "Remove all networks: admit client certificates and SMB users from anywhere";
        /// Reject changes
        #[arg(long)]
        read_only: bool => read_only, opposite "read-write" "Accept changes";
        /// Trust root on the clients, instead of mapping it to user 65534
        #[arg(long, action = ArgAction::SetTrue, value_parser = BoolValueParser::new().map(Negated))]
        no_root_squash: Negated => root_squash, opposite "root-squash" "Map root on the clients to user 65534";
        /// Also admit NFS clients from the export's networks, without authentication
        #[arg(long)]
        nfs: bool => nfs, opposite "no-nfs" "Admit no NFS clients";
        /// Admit NFS calls from unprivileged ports, which lets any user of a client act as any other
        #[arg(long)]
        insecure: bool => insecure, opposite "secure" "Admit NFS calls only from privileged ports";
        /// Floating address of the SMB share, or 0.0.0.0 for a node's own; a new one is created if another is in its subnet
        #[arg(long, value_name = "IP", requires = "smb")]
        address: Option<IpAddr> => smb_address, opposite "no-smb" "Stop serving it over SMB";
        /// Require SMB clients to encrypt
        #[arg(long)]
        encrypt: bool => smb_encrypt,
            opposite "no-encrypt" "Let SMB clients choose whether to encrypt",
            remark "SMB clients must encrypt.";
        /// Let no SMB client cache files, so that a file is safe from a node's crash once the program has closed it
        #[arg(long)]
        no_caching: bool => smb_no_caching,
            opposite "caching" "Let SMB clients cache files if nothing else serves them",
            remark "SMB clients may not cache files.";
        /// Also record in the file audit who reads files
        #[arg(long)]
        audit_reads: bool => audit_reads,
            opposite "no-audit-reads" "Record only changes and denials",
            remark "The file audit also records reads.";
        /// Block a user or host automatically if it appears to encrypt files
        #[arg(long)]
        block_suspects: bool => block_suspects,
            opposite "no-block-suspects" "Only raise an alert if files appear to be encrypted",
            remark "A user or host that appears to encrypt files is blocked automatically.";
        /// Hide snapshots from the clients, in .snapshot and in Previous Versions
        #[arg(long)]
        no_snapshots: bool => no_snapshots,
            opposite "snapshots" "Let clients read snapshots",
            remark "Clients cannot read snapshots.";
        /// Give each SMB user a private directory, which is created at first use and is all that the user sees of the share
        #[arg(long)]
        homes: bool => homes,
            opposite "no-homes" "Show SMB users the whole directory; the homes in it stay private",
            remark "Each SMB user sees only a private directory, which is created at first use.";
        /// Move the files that an SMB user deletes to that user's recycle bin, and keep them there for this long, such as 30d
        #[arg(long, value_name = "DURATION")]
        recycle_bin: Option<Period> => recycle_bin,
            opposite "no-recycle-bin" "Delete files at once; those that are in the recycle bins stay until you remove them",
            remark "Files that are deleted over SMB stay in the folder \"Recycle Bin\" for {}.";
        /// Limit the size of each home that has no quota of its own, such as 20GB
        #[arg(long, value_name = "SIZE")]
        home_quota: Option<QuotaSize> => home_quota,
            opposite "no-home-quota" "Remove the default quota of homes; their own quotas stay",
            remark "A home without a quota of its own is limited to {}.";
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_setting_parses_its_own_text_and_is_reset_by_an_empty_one() {
        let texts = [
            ("clients", "192.0.2.0/24, 2001:db8::/32"),
            ("address", "192.0.2.51"),
            ("recycle_bin", "30d"),
            ("home_quota", "20GB"),
        ];
        for setting in ExportPatch::SETTINGS {
            let text = texts.iter().find(|(key, _)| *key == setting.key).map_or(crate::CHECKED, |(_, text)| *text);
            let mut export = Export::default();
            (setting.set)(&mut export, text).unwrap();
            assert_ne!(export, Export::default(), "{}", setting.key);
            assert_eq!((setting.text)(&export), text);
            (setting.set)(&mut export, "").unwrap();
            assert_eq!(export, Export::default(), "{}", setting.key);
        }
    }
}
