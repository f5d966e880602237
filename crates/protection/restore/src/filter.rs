//! Include and exclude patterns, in the syntax of gitignore(5).

use policy::exclude::{self, ExcludeError, Excludes};

use crate::RelativePath;

/// Selects paths of a backup. The default selects all.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Filter {
    /// If there are any, only what they match is selected, with everything below it.
    pub include: Vec<String>,
    /// What these match is not selected, nor anything below it, even if it is included.
    pub exclude: Vec<String>,
}

/// A compiled [`Filter`].
pub struct Matcher {
    include: Option<Excludes>,
    exclude: Option<Excludes>,
}

impl Filter {
    /// Compiles the patterns. One that gitignore would anchor applies at `/` and at each of the `anchors`.
    pub fn compile(&self, anchors: &[RelativePath]) -> Result<Matcher, ExcludeError> {
        let compile = |patterns: &[String]| {
            exclude::validate(patterns)?;
            let anchored: Vec<_> = patterns.iter().flat_map(|pattern| at_anchors(pattern, anchors)).collect();
            (!patterns.is_empty()).then(|| Excludes::new(&anchored, &[])).transpose()
        };
        Ok(Matcher { include: compile(&self.include)?, exclude: compile(&self.exclude)? })
    }
}

impl Matcher {
    /// Returns whether a path in the cluster is selected.
    pub fn selects(&self, path: &RelativePath, is_directory: bool) -> bool {
        let covers = |patterns: &Excludes| {
            let path = path.absolute();
            let mut ancestors = (1..path.len()).filter(|end| path.get(*end) == Some(&b'/'));
            patterns.matches(&path, 0, is_directory)
                || ancestors.any(|end| patterns.matches(path.get(..end).unwrap_or_default(), 0, true))
        };
        self.include.as_ref().is_none_or(covers) && !self.exclude.as_ref().is_some_and(covers)
    }

    /// Returns whether a selected path may lie in a directory that is not selected.
    pub const fn has_includes(&self) -> bool {
        self.include.is_some()
    }
}

/// Returns the pattern and, if it is anchored, a copy for each anchor.
fn at_anchors(pattern: &str, anchors: &[RelativePath]) -> Vec<String> {
    let (negation, glob) = pattern.strip_prefix('!').map_or(("", pattern), |glob| ("!", glob));
    let is_anchored = !pattern.starts_with('#') && glob.trim_end_matches([' ', '/']).contains('/');
    let copies = anchors.iter().filter(|anchor| is_anchored && anchor.split().is_some()).map(|anchor| {
        let literal = String::from_utf8_lossy(anchor.as_bytes()).into_owned();
        let escaped = r"\*?[]{}".chars().fold(literal, |text, special| text.replace(special, &format!(r"\{special}")));
        format!("{negation}/{escaped}/{}", glob.trim_start_matches('/'))
    });
    copies.chain([pattern.to_owned()]).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn patterns_apply_to_ancestors_and_at_each_anchor() {
        let path = |text: &str| RelativePath::parse(text.as_bytes()).unwrap();
        let words = |text: &str| text.split_whitespace().map(str::to_owned).collect();
        for (include, exclude, file, selected) in [
            ("", "", "/h[o]me/a", true),
            ("*.txt", "", "/h[o]me/a/b.txt", true),
            ("*.txt", "", "/h[o]me/a/b.o", false),
            ("a/", "", "/h[o]me/a/b/c", true),
            ("a/", "", "/h[o]me/a", false),
            ("/a", "", "/h[o]me/a/b", true),
            ("/a", "", "/home/a/b", false),
            ("/a", "", "/h[o]me/b/a", false),
            ("a/*.o", "", "/h[o]me/a/x.o", true),
            ("/srv", "", "/srv/a", true),
            ("a", "*.o", "/h[o]me/a/x.o", false),
            ("", "*.o !/x.o", "/h[o]me/x.o", true),
            ("", "a !x.o", "/h[o]me/a/x.o", false),
        ] {
            let matcher = Filter { include: words(include), exclude: words(exclude) }.compile(&[path("/h[o]me")]);
            assert_eq!(matcher.unwrap().selects(&path(file), false), selected, "+{include} -{exclude} {file}");
        }
    }
}
