//! Exit codes. The table also appears in `--help` and in `docs/cli.md`.

use types::ErrorKind;

/// The exit status of the process. [`TABLE`] describes each value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Exit {
    Success = 0,
    Failed = 1,
    /// The same code as clap's.
    Usage = 2,
    NotFound = 3,
    Conflict = 4,
    Denied = 5,
    Unavailable = 6,
    Corrupt = 7,
    NoSpace = 8,
    WrongKey = 9,
    DamageFound = 10,
    Unsupported = 11,
    OverQuota = 12,
    PartialBackup = 13,
    /// Shell convention: 128 plus the signal number.
    Interrupted = 130,
    Terminated = 143,
}

/// The exit codes as shown by `--help`.
pub const TABLE: &str = "Exit codes:
   0  success
   1  failure or partial failure
   2  invalid usage or request
   3  not found
   4  already exists, or conflicts with the current state
   5  permission denied
   6  unavailable; retry later
   7  corrupt data
   8  no space left
   9  wrong passphrase or key
  10  a check found damage
  11  unsupported, such as a format from a newer version
  12  quota exceeded
  13  partial backup: some files were unreadable
 130  interrupted (SIGINT)
 143  terminated (SIGTERM or SIGHUP)";

/// A signal that requests termination.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Signal {
    Interrupt,
    Terminate,
}

impl Exit {
    /// Returns the numeric exit code.
    pub const fn code(self) -> u8 {
        self as u8
    }
}

impl From<ErrorKind> for Exit {
    fn from(kind: ErrorKind) -> Self {
        match kind {
            ErrorKind::InvalidRequest => Self::Usage,
            ErrorKind::NotFound => Self::NotFound,
            ErrorKind::AlreadyExists | ErrorKind::Conflict => Self::Conflict,
            ErrorKind::Denied => Self::Denied,
            ErrorKind::NotLeader | ErrorKind::Unavailable => Self::Unavailable,
            ErrorKind::NoSpace => Self::NoSpace,
            ErrorKind::Corrupt => Self::Corrupt,
            ErrorKind::Unsupported => Self::Unsupported,
            ErrorKind::OverQuota => Self::OverQuota,
            ErrorKind::Internal => Self::Failed,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ALL: [Exit; 16] = [
        Exit::Success,
        Exit::Failed,
        Exit::Usage,
        Exit::NotFound,
        Exit::Conflict,
        Exit::Denied,
        Exit::Unavailable,
        Exit::Corrupt,
        Exit::NoSpace,
        Exit::WrongKey,
        Exit::DamageFound,
        Exit::Unsupported,
        Exit::OverQuota,
        Exit::PartialBackup,
        Exit::Interrupted,
        Exit::Terminated,
    ];

    #[test]
    fn table_lists_each_code_once_in_order() {
        let printed: Vec<u8> =
            TABLE.lines().skip(1).map(|line| line.split_whitespace().next().unwrap().parse().unwrap()).collect();
        assert_eq!(printed, ALL.map(Exit::code));
    }

    #[test]
    fn documentation_has_the_same_table() {
        let page = include_str!("../../../../docs/cli.md");
        let rows: Vec<_> = TABLE.lines().skip(1).filter_map(|line| line.trim().split_once("  ")).collect();
        assert_eq!(rows.len(), ALL.len());
        for (code, meaning) in rows {
            assert!(page.contains(&format!("| {code} | {} |\n", meaning.trim())), "{code}");
        }
    }

    #[test]
    fn error_kinds_have_distinct_codes() {
        let kinds = [
            ErrorKind::Internal,
            ErrorKind::InvalidRequest,
            ErrorKind::NotFound,
            ErrorKind::Conflict,
            ErrorKind::Denied,
            ErrorKind::Unavailable,
            ErrorKind::Corrupt,
            ErrorKind::NoSpace,
            ErrorKind::Unsupported,
            ErrorKind::OverQuota,
        ];
        let codes: std::collections::BTreeSet<u8> = kinds.map(|kind| Exit::from(kind).code()).into();
        assert_eq!(codes.len(), kinds.len());
        assert!(!codes.contains(&0));
    }
}
