//! Describes the files of a suspected attack, their writers, and the remedies that undo it.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use namespace::{View, Writer};
use serde::{Deserialize, Serialize};
use types::problem::Remedy;
use types::{Actor, Directory, Export, Lin, SnapshotId, Timestamp};

use super::Result;
use super::suspects::{user_argument, users};

/// The most directories, and the most writers, that the alert names.
const NAMED_MAX: usize = 8;
/// The most characters in each of those lists. A notification is cut at 1,000, and the writers follow the directories.
const LIST_LENGTH_MAX: usize = 240;

/// A file that looks encrypted.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Victim {
    pub file: Lin,
    /// Who put that version there, if the file audit knows.
    pub writer: Option<Actor>,
    /// Otherwise, those who may have.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub involved: Vec<Actor>,
    /// A snapshot from before it was encrypted.
    pub clean: SnapshotId,
    /// When it was found, in state time.
    pub found: Timestamp,
}

/// What was encrypted, and by whom.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Evidence {
    /// A lower bound.
    pub files: usize,
    pub directories: String,
    pub writers: String,
    /// The directory that contains all of the files. If that is in an export, the export's root, since not all damage is noticed.
    #[serde(default)]
    pub path: String,
    /// The name of that export.
    #[serde(default)]
    export: Option<String>,
    /// The writers that the file audit knows, with the most files first.
    #[serde(default)]
    pub suspects: Vec<Suspect>,
    /// The snapshot that has the files intact, and covers `path`.
    #[serde(default)]
    pub source: Option<Locked>,
}

/// The snapshot that an incident has locked for one root.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Locked {
    pub id: SnapshotId,
    pub name: String,
    /// The directory that it covers.
    pub path: String,
    /// Whether it has no encrypted file. Otherwise it is the best that is left.
    pub is_clean: bool,
    /// The backups of this snapshot and of older ones have no encrypted file below that root.
    pub clean: SnapshotId,
}

impl Locked {
    /// Returns whether a rollback to this snapshot can restore all of `path`.
    pub fn covers(&self, path: &str) -> bool {
        types::path_is_within(path.as_bytes(), self.path.as_bytes())
    }
}

/// A writer of encrypted files.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Suspect {
    pub actor: Actor,
    pub files: usize,
    /// The argument of `user block` and `--changed-by`; empty if there is none.
    pub user: String,
}

impl Evidence {
    /// Describes files by their directory at the head, and by their writer. Blocks.
    pub fn of(view: &View, victims: &[Victim]) -> Result<Self> {
        let users = users(view)?;
        let directories = directories(view, victims)?;
        let common = common_directory(directories.keys());
        let (path, export) = enclosing_export(view, &common)?.map_or((common, None), |(path, name)| (path, Some(name)));
        let mut writers = BTreeMap::<String, usize>::new();
        let mut suspects = BTreeMap::<String, Suspect>::new();
        for Victim { file, writer, involved, .. } in victims {
            let description = match writer {
                Some(actor) => printable(&actor.describe(&users)),
                None if !involved.is_empty() => {
                    printable(&Vec::from_iter(involved.iter().map(|actor| actor.describe(&users))).join(" or "))
                }
                None => {
                    let source = view.writer(*file)?.map(|last| format!(", with data from {}", describe(last, &users)));
                    format!("an unknown user{}", source.unwrap_or_default())
                }
            };
            if let Some(actor) = writer {
                let new = || Suspect { actor: actor.clone(), files: 0, user: user_argument(actor, &users) };
                suspects.entry(description.clone()).or_insert_with(new).files += 1;
            }
            *writers.entry(description).or_default() += 1;
        }
        let mut suspects = Vec::from_iter(suspects.into_values());
        suspects.sort_by_key(|suspect| Reverse(suspect.files));
        suspects.truncate(NAMED_MAX);
        let (directories, writers) = (most_frequent(directories), most_frequent(writers));
        Ok(Self { files: victims.len(), directories, writers, path, export, suspects, source: None })
    }

    /// Describes the files of each export by its name, and those in no export under `/`. Blocks.
    pub fn by_export(view: &View, victims: &[Victim]) -> Result<BTreeMap<String, Self>> {
        let mut exports = BTreeMap::<Lin, String>::new();
        let mut groups = BTreeMap::<String, Vec<Victim>>::new();
        for victim in victims {
            let links = control::optional(view.links(victim.file))?.unwrap_or_default();
            let Some(&(directory, _)) = links.first() else { continue };
            let export = match exports.entry(directory) {
                Entry::Occupied(known) => known.into_mut(),
                Entry::Vacant(unknown) => {
                    let path = view.directory_path(directory)?.unwrap_or_default();
                    let export = enclosing_export(view, &String::from_utf8_lossy(&path))?;
                    unknown.insert(export.map_or_else(|| "/".to_owned(), |(_, name)| name))
                }
            };
            groups.entry(export.clone()).or_default().push(victim.clone());
        }
        groups.into_iter().map(|(export, victims)| Ok((export, Self::of(view, &victims)?))).collect()
    }

    /// Names the snapshot to roll back to, and narrows the path to what that covers.
    pub fn restored_from(mut self, source: &Locked) -> Self {
        if !source.covers(&self.path) {
            self.path.clone_from(&source.path);
        }
        Self { source: Some(source.clone()), ..self }
    }

    /// Returns whether it has more files than `other`, or as many with a newer snapshot, whose rollback loses less. The snapshot of a
    /// directory displaces that of the cluster only if it can restore the same path.
    pub fn is_better_than(&self, other: &Self) -> bool {
        let is_of_cluster = other.source.as_ref().is_some_and(|source| source.path == "/");
        let is_narrower = self.source.as_ref().is_some_and(|source| !source.covers(&other.path));
        self.rank() > other.rank() && !(is_of_cluster && is_narrower)
    }

    /// Orders evidence by its files, and then by its snapshot.
    pub fn rank(&self) -> impl Ord + use<> {
        (self.files, self.source.as_ref().map(|source| source.id))
    }

    /// Returns the remedies that stop the main suspect and undo its changes since a snapshot. Without a suspect, they undo
    /// everyone's changes.
    pub fn remedies(&self, snapshot: &str) -> Vec<Remedy> {
        let snapshot = self.source.as_ref().map_or(snapshot, |source| &source.name);
        let path = if self.path.is_empty() { "/" } else { &self.path };
        let of_suspect = |Suspect { actor, user, .. }: &Suspect| {
            if !user.is_empty() {
                let preview = Remedy::preview_roll_back_user(snapshot, path, user);
                return Some(vec![Remedy::block_suspect(user), preview, Remedy::roll_back_user(snapshot, path, user)]);
            }
            let address = actor.origin.address.filter(|_| actor.principal.is_none())?;
            Some(vec![
                Remedy::block_suspect_host(self.export.as_ref()?, address),
                Remedy::preview_roll_back_host(snapshot, path, address),
                Remedy::roll_back_host(snapshot, path, address),
            ])
        };
        let of_everyone = || vec![Remedy::stop_writer(), Remedy::roll_back(snapshot, path)];
        self.suspects.first().and_then(of_suspect).unwrap_or_else(of_everyone)
    }

    /// Returns a sentence, after a space, if the main suspect may not be one person.
    pub fn caution(&self) -> &'static str {
        let Some(Suspect { actor, user, .. }) = self.suspects.first() else { return "" };
        if user.is_empty() || (!actor.origin.is_verified && actor.principal.is_some()) {
            " Blocking or undoing this writer affects every user of that host."
        } else if actor.origin.is_verified {
            ""
        } else {
            " The host has only asserted this user."
        }
    }
}

/// Counts the victims by the path of their directory.
fn directories(view: &View, victims: &[Victim]) -> Result<BTreeMap<String, usize>> {
    let mut by_lin = BTreeMap::<Lin, usize>::new();
    for victim in victims {
        if let Some((directory, _)) = control::optional(view.links(victim.file))?.unwrap_or_default().first() {
            *by_lin.entry(*directory).or_default() += 1;
        }
    }
    let mut by_path = BTreeMap::<String, usize>::new();
    for (lin, count) in by_lin {
        let path = view.directory_path(lin)?.map(|path| printable(&String::from_utf8_lossy(&path)));
        *by_path.entry(path.unwrap_or_else(|| format!("inode {lin}"))).or_default() += count;
    }
    Ok(by_path)
}

/// Returns the deepest directory that contains all paths, and whose name can be copied from an alert.
fn common_directory<'a>(mut paths: impl Iterator<Item = &'a String>) -> String {
    let is_exact = |name: &&str| !name.contains(['?', char::REPLACEMENT_CHARACTER]);
    let first = paths.next().filter(|path| path.starts_with('/'));
    let mut common = Vec::from_iter(first.into_iter().flat_map(|path| path.split('/')).take_while(is_exact));
    for path in paths {
        let shared = common.iter().zip(path.split('/')).take_while(|(ours, theirs)| *ours == theirs).count();
        common.truncate(shared);
    }
    if common.len() > 1 { common.join("/") } else { "/".to_owned() }
}

/// Returns the present path and the name of the innermost export that contains a directory.
fn enclosing_export(view: &View, directory: &str) -> Result<Option<(String, String)>> {
    let mut enclosing = Vec::new();
    for export in view.records::<Export>()? {
        if let Some(root) = control::optional(view.directory_path(export.value.root))?.flatten()
            && root.len() <= directory.len()
            && types::paths_overlap(&root, directory.as_bytes())
        {
            enclosing.push((String::from_utf8_lossy(&root).into_owned(), export.name));
        }
    }
    Ok(enclosing.into_iter().max())
}

fn describe(Writer { session, uid, owner, label }: Writer, users: &Directory) -> String {
    let owner = owner.map(|owner| format!(" of {owner}")).unwrap_or_default();
    let label = if label.is_empty() { label } else { format!(" [{}]", printable(&label)) };
    let name = |uid: u32| users.user_name(uid).unwrap_or_else(|| format!("uid {uid}"));
    let user = uid.map(|uid| format!(" as {}", printable(&name(uid)))).unwrap_or_default();
    format!("session {session}{owner}{label}{user}")
}

/// The attacker chooses names and labels. A backtick would mark the start of a command in the alert.
pub fn printable(text: &str) -> String {
    text.replace(|letter: char| letter == '`' || types::is_deceptive(letter), "?")
}

fn most_frequent(counts: BTreeMap<String, usize>) -> String {
    let mut counts = Vec::from_iter(counts);
    counts.sort_by_key(|(_, count)| Reverse(*count));
    let mut named = Vec::new();
    let mut length = 0;
    for (name, count) in counts.iter().take(NAMED_MAX) {
        let entry = match name.char_indices().nth(LIST_LENGTH_MAX) {
            Some((end, _)) => format!("{}… ({count})", name.split_at(end).0),
            None => format!("{name} ({count})"),
        };
        length += entry.chars().count();
        if length > LIST_LENGTH_MAX && !named.is_empty() {
            break;
        }
        named.push(entry);
    }
    let others = counts.len() - named.len();
    let named = named.join(", ");
    if others > 0 { format!("{named} and {others} more") } else { named }
}

#[cfg(test)]
mod tests {
    use types::{DirectoryRecords, Origin, Protocol};

    use super::*;

    #[test]
    fn writer_is_named_if_its_uid_has_a_name() {
        let users = Directory::new(DirectoryRecords::default());
        let writer = |uid| Writer { session: types::SessionId(7), uid: Some(uid), owner: None, label: String::new() };
        assert!(describe(writer(0), &users).ends_with(" as root"));
        assert!(describe(writer(12), &users).ends_with(" as uid 12"));
    }

    #[test]
    fn common_directory_has_only_whole_and_exact_names() {
        let common = |paths: &[&str]| common_directory(Vec::from_iter(paths.iter().map(ToString::to_string)).iter());
        assert_eq!(common(&["/a/bc/d", "/a/b", "/a/bc"]), "/a");
        assert_eq!(common(&["/a/b?c/d"]), "/a");
        for paths in [&["/a", "/b"][..], &["/"], &["/a", "inode 7"], &[]] {
            assert_eq!(common(paths), "/");
        }
    }

    #[test]
    fn chosen_name_cannot_forge_a_command_or_displace_the_writer() {
        assert_eq!(printable("/a`b\u{202e}c\n写"), "/a?b?c?写");
        let list =
            |length: usize| most_frequent((0..9_u8).map(|number| (number.to_string().repeat(length), 2)).collect());
        assert!(list(1).ends_with("6 (2), 7 (2) and 1 more"));
        assert!(list(100).ends_with("11 (2) and 7 more"));
        assert_eq!(list(4000), format!("{}… (2) and 8 more", "0".repeat(LIST_LENGTH_MAX)));
    }

    #[test]
    fn advice_is_quoted_and_falls_back_to_the_address() {
        let origin = Origin { protocol: Protocol::Nfs, address: Some([192, 0, 2, 7].into()), ..Origin::INTERNAL };
        let advice = |user: &str| {
            let suspects = vec![Suspect { actor: Actor { principal: None, origin }, files: 20, user: user.to_owned() }];
            let (path, export) = ("/it's $(x)".to_owned(), Some("a b".to_owned()));
            let evidence = Evidence {
                files: 20,
                directories: String::new(),
                writers: String::new(),
                path,
                export,
                suspects,
                source: None,
            };
            let commands = evidence.remedies("monday").into_iter().filter_map(|remedy| remedy.command());
            format!("{} {}", evidence.caution(), Vec::from_iter(commands).join("; "))
        };
        assert!(advice(r"CORP\bob").ends_with(r"rollback monday '/it'\''s $(x)' --changed-by 'CORP\bob'"));
        assert!(advice("bob").starts_with(" The host has only asserted this user. holdfast user block bob;"));
        assert!(advice("").contains("every user of that host. holdfast export update 'a b' --block 192.0.2.7;"));
    }
}
