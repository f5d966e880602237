//! Finds in the file audit who has put ciphertext in the place of a file.
//!
//! The writer of the bytes need not be that person: anyone can rename a colleague's random-looking file over a document.
//! Where the events fit two stories, everyone involved is named, and nobody is a suspect.

use std::collections::BTreeMap;

use bytes::Bytes;
use namespace::{Failure, View};
use types::{Actor, FileAction, FileEvent, FileEventFilter, Lin, Revision, SnapshotId};

use super::changes::Replacement;

/// Events per read, and the reads per search.
const PAGE_EVENTS: usize = 1000;
const PAGES_MAX: usize = 1000;

/// Who has last taken each step of a [`Replacement`].
#[derive(Clone, Default)]
pub struct Roles {
    /// Whether the file was overwritten, so that only its writers matter.
    is_in_place: bool,
    creator: Option<Actor>,
    /// Who wrote the new data.
    writer: Option<Actor>,
    /// Who rewrote it afterwards. That is usually a defragmentation, but can change the data. At most two are kept.
    rewriters: Vec<Actor>,
    /// Who gave the new file its name.
    namer: Option<Actor>,
    /// Who removed the old file, or a later version under its name.
    remover: Option<Actor>,
    /// Whether the data was written after the removal, and nobody else has renamed the file since.
    is_written_last: bool,
}

fn is_same(one: &Option<Actor>, other: &Option<Actor>) -> bool {
    one.as_ref().map(Actor::identity) == other.as_ref().map(Actor::identity)
}

impl Roles {
    /// Takes an event of the new file. Events arrive newest first.
    fn note(&mut self, action: FileAction, actor: &Actor) {
        if self.writer.is_none() {
            if matches!(action, FileAction::Write | FileAction::Create) {
                self.writer = Some(actor.clone());
                let is_named_by_other = self.namer.is_some() && !is_same(&self.namer, &self.writer);
                self.is_written_last = self.remover.is_none() && !is_named_by_other;
            } else if action == FileAction::Rewrite && self.rewriters.len() < 2 && !self.rewriters.contains(actor) {
                self.rewriters.push(actor.clone());
            }
        }
        let names = matches!(action, FileAction::Create | FileAction::Link | FileAction::Rename | FileAction::Exchange);
        if names && !self.is_in_place {
            self.namer.get_or_insert_with(|| actor.clone());
        }
        if action == FileAction::Create {
            self.creator = Some(actor.clone());
        }
    }

    fn is_complete(&self) -> bool {
        self.writer.is_some() && (self.is_in_place || (self.creator.is_some() && self.remover.is_some()))
    }

    /// Returns who is responsible, or else everyone who may be.
    pub fn responsible(self) -> Vec<Actor> {
        let is_written_by_creator = is_same(&self.writer, &self.creator);
        let has_overwritten = self.is_written_last && self.creator.is_some() && !is_written_by_creator;
        let actors = if self.is_in_place || has_overwritten {
            vec![self.writer]
        } else if self.namer.is_none() || self.remover.is_none() {
            // Events are missing, and those that are left may be a bystander's.
            return Vec::new();
        } else if is_written_by_creator && is_same(&self.namer, &self.remover) {
            vec![self.namer]
        } else {
            vec![self.namer, self.remover, self.writer]
        };
        let mut distinct: Vec<Actor> = Vec::new();
        for actor in actors.into_iter().flatten().chain(self.rewriters) {
            if distinct.iter().all(|known| known.identity() != actor.identity()) {
                distinct.push(actor);
            }
        }
        distinct
    }
}

/// A search of the file audit, from the newest event to the oldest.
#[derive(Default)]
struct Search {
    /// By the file that has the new data.
    roles: BTreeMap<Lin, Roles>,
    /// The new file for each removed one.
    by_original: BTreeMap<Lin, Lin>,
    /// The new file for each directory and name that a removed one had.
    by_name: BTreeMap<(Lin, Bytes), Lin>,
}

impl Search {
    fn note(&mut self, event: &FileEvent) {
        let exchanged = event.displaced.filter(|_| event.action == FileAction::Exchange);
        for file in exchanged.into_iter().chain([event.lin]) {
            self.roles.entry(file).and_modify(|roles| roles.note(event.action, &event.actor));
        }
        let loses_name = matches!(event.action, FileAction::Delete | FileAction::Rename | FileAction::Exchange);
        let left = loses_name.then_some((event.lin, &event.place));
        let displaced = event.displaced.zip(event.places().last());
        for (lin, place) in left.into_iter().chain(displaced) {
            let named = place.name().and_then(|name| self.by_name.get(&(place.parent, name.to_bytes())));
            // To rename the ciphertext itself removes nothing.
            let file = self.by_original.get(&lin).or(named).filter(|file| **file != lin);
            if let Some(roles) = file.and_then(|file| self.roles.get_mut(file)) {
                roles.remover.get_or_insert_with(|| event.actor.clone());
            }
        }
    }
}

/// Reads the events after the snapshot `base`, up to the revision `last`. Returns the roles by the file that has the new data.
pub fn roles(
    view: &View,
    replaced: &[Replacement],
    base: SnapshotId,
    last: Revision,
) -> Result<BTreeMap<Lin, Roles>, Failure> {
    let older = view.at(base)?;
    let after = older.revision();
    let mut search = Search::default();
    for &Replacement { original, file, .. } in replaced {
        search.roles.insert(file, Roles { is_in_place: original == file, ..Roles::default() });
        if original != file {
            search.by_original.insert(original, file);
            let names = older.links(original)?.into_iter();
            search.by_name.extend(names.map(|(parent, name)| ((parent, name.to_bytes()), file)));
        }
    }
    // An attacker who floods the audit loses his own events, which must not make an earlier writer the last.
    let gaps = view.file_audit_gaps(after)?;
    let is_reliable = |event: &&FileEvent| {
        event.revision > after && !gaps.iter().any(|gap| event.revision <= gap.until && gap.concerns(&event.place.path))
    };
    let mut before = Some(last.next());
    for _ in 0..PAGES_MAX {
        if search.roles.values().all(Roles::is_complete) || before.is_none_or(|before| before <= after) {
            break;
        }
        let page = view.file_events(&FileEventFilter::default(), before, PAGE_EVENTS)?;
        page.events.iter().filter(is_reliable).for_each(|event| search.note(event));
        before = page.next;
    }
    Ok(search.roles)
}

#[cfg(test)]
mod tests {
    use types::{EventPlace, FileKind, Origin, Principal, Timestamp};

    use super::*;

    /// Runs commands such as `bob rename new doc` in a directory with the file `doc`. Returns who is responsible for
    /// replacing that by the file that is created last.
    fn responsible(script: &str) -> String {
        let original = Lin(10);
        let mut file = original;
        let mut names = BTreeMap::from([("doc", original)]);
        let place = |name: &&str| EventPlace::new(Lin::ROOT, format!("/{name}"));
        let mut events = Vec::new();
        for line in script.split(';') {
            let words: Vec<_> = line.split_whitespace().collect();
            let action = FileAction::from_name(words[1]).unwrap();
            file.0 += u64::from(action == FileAction::Create);
            let lin = if action == FileAction::Create { file } else { names.remove(words[2]).unwrap() };
            let displaced = if action == FileAction::Delete { None } else { names.insert(words[words.len() - 1], lin) };
            events.push(FileEvent {
                revision: Revision::default(),
                at: Timestamp::default(),
                actor: Actor { principal: Some(Principal::Client(words[0].to_owned())), origin: Origin::INTERNAL },
                action,
                lin,
                kind: FileKind::File,
                place: place(&words[2]),
                to: words.get(3).map(place),
                displaced,
                count: 1,
            });
        }
        let mut search = Search {
            roles: [(file, Roles { is_in_place: file == original, ..Roles::default() })].into(),
            by_original: [(original, file)].into(),
            by_name: [((Lin::ROOT, "doc".into()), file)].into(),
        };
        events.iter().rev().for_each(|event| search.note(event));
        let actors = search.roles.remove(&file).unwrap().responsible();
        Vec::from_iter(actors.iter().filter_map(Actor::client)).join(" ")
    }

    #[test]
    fn whoever_replaces_the_document_is_responsible() {
        for script in [
            "ann write doc; bob write doc; ann rename doc other",
            "bob rewrite doc",
            "bob create doc.locked; bob delete doc",
            "ann create random; bob rename random doc",
            "ann create random; bob rename random doc; ann write doc",
            "ann create random; bob delete doc; bob rename random doc.locked",
            "ann create doc; bob write doc",
            "ann create doc; bob write doc; bob rename doc doc.locked",
            "ann create doc; bob create doc.locked; bob delete doc",
        ] {
            assert_eq!(responsible(script), "bob", "{script}");
        }
    }

    #[test]
    fn nobody_is_blamed_alone_if_either_may_have_framed_the_other() {
        for script in [
            "bob create doc.locked; ann delete doc",
            "bob delete doc; ann create doc; ann write doc",
            "ann create new; bob write new; ann rename new doc",
            "bob create doc; ann rename doc doc.broken",
            "ann write doc; bob rewrite doc",
        ] {
            assert!(["ann bob", "bob ann"].contains(&responsible(script).as_str()), "{script}");
        }
    }
}
