//! Embeds the commit in `holdfastd` and `holdfast`: `$HOLDFAST_COMMIT`, or that of the checkout.

use std::process::Command;

fn main() {
    println!("cargo::rerun-if-env-changed=HOLDFAST_COMMIT");
    let commit = std::env::var("HOLDFAST_COMMIT").ok().or_else(commit_of_checkout);
    println!("cargo::rustc-env=HOLDFAST_COMMIT={}", commit.as_deref().unwrap_or("unknown"));
}

/// Returns `None` in a source archive.
fn commit_of_checkout() -> Option<String> {
    // Use git to find the path: `.git` is a file in a linked worktree, and a missing path would force every rebuild.
    println!("cargo::rerun-if-changed={}", rev_parse(&["--git-path", "logs/HEAD"])?);
    rev_parse(&["--short=12", "HEAD"])
}

fn rev_parse(arguments: &[&str]) -> Option<String> {
    let output = Command::new("git").arg("rev-parse").args(arguments).output().ok()?;
    let text = String::from_utf8(output.stdout).ok()?;
    output.status.success().then(|| text.trim().to_owned())
}
