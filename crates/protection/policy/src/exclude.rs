//! Exclude patterns, in the syntax of gitignore(5).
//!
//! Patterns apply as if they were in a `.gitignore` file in each root. As an extension, a pattern that starts with the
//! path of a root is matched against absolute paths, as restic does.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;

use ignore::gitignore::{Gitignore, GitignoreBuilder, Glob};
use thiserror::Error;

/// Why a list of exclude patterns is invalid.
#[derive(Debug, Error)]
pub enum ExcludeError {
    /// One pattern is malformed.
    #[error("invalid exclude pattern {pattern:?}: {reason}")]
    Pattern {
        /// The pattern as given.
        pattern: String,
        /// What is wrong with it.
        reason: String,
    },
    /// The patterns exceed the size limit of the matcher.
    #[error("cannot compile the exclude patterns, use fewer or simpler ones: {0}")]
    TooComplex(String),
}

/// Checks exclude patterns. Each is one line of a gitignore file; blank lines and comments are allowed.
pub fn validate(patterns: &[String]) -> Result<(), ExcludeError> {
    compile(patterns).map(drop)
}

/// Compiled exclude patterns.
pub struct Excludes {
    /// Consecutive patterns of the same kind, in order.
    groups: Vec<Group>,
    depend_on_path: bool,
}

struct Group {
    is_absolute: bool,
    patterns: Gitignore,
}

impl Excludes {
    /// Compiles the patterns of a set with these roots, which are absolute paths.
    pub fn new(patterns: &[String], roots: &[String]) -> Result<Self, ExcludeError> {
        let is_absolute = |pattern: &String| {
            roots.iter().any(|root| glob_of(pattern).strip_prefix(root).is_some_and(|rest| rest.starts_with('/')))
        };
        let groups = patterns
            .chunk_by(|one, next| is_absolute(one) == is_absolute(next))
            .map(|group| Ok(Group { is_absolute: group.iter().any(is_absolute), patterns: compile(group)? }));
        let is_anchored = |pattern: &String| glob_of(pattern).trim_start_matches("**/").contains('/');
        let depend_on_path = patterns.iter().filter(|pattern| !pattern.starts_with('#')).any(is_anchored);
        Ok(Self { groups: groups.collect::<Result<_, _>>()?, depend_on_path })
    }

    /// Returns whether any pattern matches more than the last component of a path.
    pub const fn depend_on_path(&self) -> bool {
        self.depend_on_path
    }

    /// Returns whether the last matching pattern excludes an absolute path, whose first `root_length` bytes name its
    /// root.
    pub fn matches(&self, path: &[u8], root_length: usize, is_directory: bool) -> bool {
        let verdict = self.groups.iter().rev().find_map(|group| {
            let start = if group.is_absolute { 0 } else { root_length };
            let relative = OsStr::from_bytes(path.get(start + 1..)?);
            group.patterns.matched(relative, is_directory).inner().copied().map(Glob::is_whitelist)
        });
        verdict == Some(false)
    }
}

/// A pattern without its negation and directory markers.
fn glob_of(pattern: &str) -> &str {
    let glob = pattern.strip_prefix('!').unwrap_or(pattern).trim_end_matches(' ');
    glob.strip_suffix('/').unwrap_or(glob)
}

fn compile(patterns: &[String]) -> Result<Gitignore, ExcludeError> {
    let mut builder = GitignoreBuilder::new(".");
    builder.allow_unclosed_class(false);
    for pattern in patterns {
        let invalid = |reason: &str| ExcludeError::Pattern { pattern: pattern.clone(), reason: reason.to_owned() };
        if pattern.starts_with('#') || pattern.trim().is_empty() {
            continue;
        }
        if glob_of(pattern).is_empty() || glob_of(pattern).split('/').any(|name| matches!(name, "." | "..")) {
            return Err(invalid("it can never match; write `/name` for an entry directly in a path of the policy"));
        }
        builder.add_line(None, pattern).map_err(|error| match error {
            ignore::Error::Glob { err, .. } => invalid(&err),
            other => invalid(&other.to_string()),
        })?;
    }
    builder.build().map_err(|error| ExcludeError::TooComplex(error.to_string()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn patterns_are_anchored_at_the_root_unless_they_start_with_it() {
        // A trailing slash marks a directory.
        for (patterns, path, excluded) in [
            ("*.tmp", &b"/home/a/caf\xe9.tmp"[..], true),
            ("*.tmp !keep.tmp", b"/home/keep.tmp", false),
            ("build/", b"/home/a/build/", true),
            ("build/", b"/home/a/build", false),
            ("/build", b"/home/build", true),
            ("/build", b"/home/a/build", false),
            ("a/*.o", b"/home/a/x.o", true),
            ("a/*.o", b"/home/a/b/x.o", false),
            ("a/**/*.o", b"/home/a/b/x.o", true),
            ("/home/*/cache", b"/home/a/cache/", true),
            ("/home/a", b"/home/home/a", false),
            ("/homework", b"/home/homework", true),
            ("*.o !/home/x.o", b"/home/x.o", false),
            ("!/home/x.o *.o", b"/home/x.o", true),
        ] {
            let lines: Vec<_> = patterns.split(' ').map(str::to_owned).collect();
            let excludes = Excludes::new(&lines, &["/home".to_owned()]).unwrap();
            let directory = path.strip_suffix(b"/");
            let found = excludes.matches(directory.unwrap_or(path), "/home".len(), directory.is_some());
            assert_eq!(found, excluded, "{patterns} on {}", path.escape_ascii());
        }
    }

    #[test]
    fn malformed_patterns_are_named() {
        for pattern in ["[abc", "[z-a]", "{a,b", "./build", "!", "/"] {
            let error = validate(&["# [".to_owned(), String::new(), pattern.to_owned()]).unwrap_err();
            assert!(error.to_string().contains(&format!("{pattern:?}")), "{error}");
        }
    }
}
