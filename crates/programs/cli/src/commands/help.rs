//! The top-level help, which lists the commands in groups.

use std::fmt::Write as _;

use clap::CommandFactory as _;
use clap::builder::Styles;

/// The heading of each group, and its commands.
pub(super) const GROUPS: [(&str, &[&str]); 6] = [
    ("Cluster", &["status", "notify", "console", "apply", "cluster", "node", "disk", "pool", "job", "audit", "fsck"]),
    ("File", &["mount", "fs", "quota", "placement"]),
    ("Sharing", &["export", "address", "smb", "link", "user", "group", "billing"]),
    ("Protection", &["protect", "snapshot", "site", "policy", "backup"]),
    ("Recovery", &["repo", "restore"]),
    ("Local", &["context", "generate"]),
];

/// Returns the command tree. Clap has only one heading for subcommands, so a template lists them.
pub fn command() -> clap::Command {
    let root = super::Arguments::command();
    let styles = Styles::default();
    let header = styles.get_header();
    let literal = styles.get_literal();
    let mut groups = String::new();
    for (heading, names) in GROUPS {
        // Writing to a string cannot fail.
        let _ = writeln!(groups, "{header}{heading} commands:{header:#}");
        for command in names.iter().filter_map(|name| root.find_subcommand(name)) {
            let about = command.get_about().map(ToString::to_string).unwrap_or_default();
            let _ = writeln!(groups, "  {literal}{:10}{literal:#} {about}", command.get_name());
        }
        groups.push('\n');
    }
    let options = format!("{header}Options:{header:#}\n{{options}}");
    root.help_template(format!("{{about}}\n\n{{usage-heading}} {{usage}}\n\n{groups}{options}{{after-help}}"))
}
