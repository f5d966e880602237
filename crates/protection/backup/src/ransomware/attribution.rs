//! Finds in the file audit who has put ciphertext in the place of a file.
//!
//! The writer of the bytes need not be that person: anyone can rename a colleague's random-looking file over a document.
//! Nor need the last writer be: the audit does not say which write brought the ciphertext.
//! Where the events fit two stories, everyone involved is named, and nobody is a suspect.

use std::collections::BTreeMap;

use bytes::Bytes;
use namespace::View;
use types::{Actor, FileAction, FileAuditGap, FileEvent, FileEventFilter, Lin, Protocol, Revision};

use super::Result;
use super::changes::Replacement;
use super::suspects::personal_uid;

/// Events per read.
const PAGE_EVENTS: usize = 1000;
/// The most people who are named for one file.
const INVOLVED_MAX: usize = 4;

/// Who has taken each step of a [`Replacement`].
#[derive(Clone, Default)]
pub struct Roles {
    /// The last revision at which the old data is known to have been in place.
    intact: Revision,
    /// Whether the file was overwritten, so that only its writers matter.
    is_in_place: bool,
    creator: Option<Actor>,
    /// Who wrote or rewrote the file under its last name, or may have during a gap in the audit.
    writers: Vec<Actor>,
    /// Who did so before it got that name.
    earlier_writers: Vec<Actor>,
    /// Who gave the new file its last name.
    namer: Option<Actor>,
    /// Who last removed the old file, or a later version under its name.
    remover: Option<Actor>,
}

/// Adds an actor to a list of different people. What the cluster restores is never an attack.
fn involve(actors: &mut Vec<Actor>, actor: &Actor) {
    let is_client = !matches!(actor.origin.protocol, Protocol::Internal | Protocol::Undo);
    if is_client && actors.len() < INVOLVED_MAX && actors.iter().all(|known| known.identity() != actor.identity()) {
        actors.push(actor.clone());
    }
}

fn have_same_uid(one: &Actor, other: &Actor) -> bool {
    personal_uid(one).is_some() && personal_uid(one) == personal_uid(other)
}

impl Roles {
    /// Takes an event of the new file. Events arrive newest first.
    fn note(&mut self, action: FileAction, actor: &Actor) {
        if matches!(action, FileAction::Write | FileAction::Rewrite) {
            involve(if self.namer.is_some() { &mut self.earlier_writers } else { &mut self.writers }, actor);
        }
        let names = matches!(action, FileAction::Create | FileAction::Link | FileAction::Rename | FileAction::Exchange);
        if names && !self.is_in_place {
            self.namer.get_or_insert_with(|| actor.clone());
        }
        if action == FileAction::Create {
            self.creator = Some(actor.clone());
        }
    }

    /// Returns who is responsible, or else those who may be.
    pub fn responsible(self) -> Vec<Actor> {
        let mut actors = self.involved();
        // The host that has asserted the account's UID is either that user's, or frames that user.
        if matches!(&actors[..], [one, other] if have_same_uid(one, other)) {
            actors.retain(|actor| !actor.origin.is_verified);
        }
        actors
    }

    fn involved(mut self) -> Vec<Actor> {
        if self.is_in_place {
            return self.writers;
        }
        // Without these, events are missing, and those that are left may be a bystander's.
        let (Some(namer), Some(remover)) = (self.namer, self.remover) else { return Vec::new() };
        // Whoever puts another's file in the place of a document answers for what its creator has written in it.
        if namer.identity() == remover.identity()
            && let Some(creator) = self.creator.take()
        {
            self.earlier_writers.retain(|writer| writer.identity() != creator.identity());
        }
        // A user does not get away by removing the document over another protocol.
        let remover = Some(remover).filter(|remover| !have_same_uid(remover, &namer));
        for actor in [namer].into_iter().chain(remover).chain(self.creator).chain(self.earlier_writers) {
            involve(&mut self.writers, &actor);
        }
        self.writers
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
            if let Some(roles) = self.roles.get_mut(&file).filter(|roles| roles.intact < event.revision) {
                roles.note(event.action, &event.actor);
            }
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

/// Reads the events since the files were intact, up to the revision `last`. Returns the roles by the file that has the new
/// data, except where everyone's events are missing.
pub fn roles(view: &View, replaced: &[Replacement], last: Revision) -> Result<BTreeMap<Lin, Roles>> {
    let gaps = view.file_audit_gaps(Revision::default())?;
    let mut search = Search::default();
    for &Replacement { original, file, base, .. } in replaced {
        let older = view.at_covered(base)?;
        let Some(writers) = unrecorded_writers(&older, original, &gaps)? else { continue };
        let roles = Roles { intact: older.revision(), is_in_place: original == file, writers, ..Roles::default() };
        search.roles.insert(file, roles);
        if original != file {
            search.by_original.insert(original, file);
            let names = older.links(original)?.into_iter();
            search.by_name.extend(names.map(|(parent, name)| ((parent, name.to_bytes()), file)));
        }
    }
    let Some(after) = search.roles.values().map(|roles| roles.intact).min() else { return Ok(search.roles) };
    let mut before = Some(last.next());
    while before > Some(after) {
        let page = view.file_events(&FileEventFilter::default(), before, PAGE_EVENTS)?;
        page.events.iter().filter(|event| event.revision > after).for_each(|event| search.note(event));
        before = page.next;
    }
    Ok(search.roles)
}

/// Returns who may have changed a file since the snapshot `older` without an event, or `None` if anyone may have. An attacker
/// who floods the audit loses his own events, which must not leave another writer as the only one.
fn unrecorded_writers(older: &View, file: Lin, gaps: &[FileAuditGap]) -> Result<Option<Vec<Actor>>> {
    let mut writers = Vec::new();
    for gap in gaps.iter().filter(|gap| gap.until > older.revision()) {
        let Some(actor) = &gap.actor else { return Ok(None) };
        for (parent, name) in older.links(file)? {
            let directory = older.directory_path(parent)?.unwrap_or_default();
            if gap.concerns(&[directory.strip_suffix(b"/").unwrap_or(&directory), b"/", name.as_bytes()].concat()) {
                involve(&mut writers, actor);
            }
        }
    }
    Ok(Some(writers))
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
                revision: Revision(1),
                at: Timestamp::default(),
                actor: Actor {
                    principal: Some(Principal::Client(words[0].to_owned())),
                    origin: Origin { protocol: Protocol::Native, ..Origin::INTERNAL },
                },
                action,
                lin,
                kind: FileKind::File,
                place: place(&words[2]),
                to: words.get(3).map(place),
                displaced,
                count: 1,
                links: types::OtherLinks::default(),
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
            "bob write doc; ann rename doc other",
            "bob rewrite doc",
            "bob create doc.locked; bob delete doc",
            "ann create random; bob rename random doc",
            "ann create random; bob delete doc; bob rename random doc.locked",
            "ann create doc; bob create doc.locked; bob delete doc",
        ] {
            assert_eq!(responsible(script), "bob", "{script}");
        }
    }

    #[test]
    fn user_is_responsible_despite_using_two_protocols() {
        let [smb, nfs] = [Protocol::Smb, Protocol::Nfs].map(|protocol| Actor {
            principal: None,
            origin: Origin { protocol, uid: Some(7), address: None, is_verified: protocol == Protocol::Smb },
        });
        let mut replaced = Roles { remover: Some(nfs.clone()), ..Roles::default() };
        replaced.note(FileAction::Create, &smb);
        let overwritten = Roles { is_in_place: true, writers: vec![smb.clone(), nfs.clone()], ..Roles::default() };
        assert_eq!([replaced.responsible(), overwritten.responsible()], [[smb], [nfs]]);
    }

    #[test]
    fn nobody_is_blamed_alone_if_either_may_have_framed_the_other() {
        for script in [
            "bob create doc.locked; ann delete doc",
            "bob delete doc; ann create doc; ann write doc",
            "ann create new; bob write new; ann rename new doc",
            "bob create doc; ann rename doc doc.broken",
            "ann write doc; bob rewrite doc",
            "bob write doc; ann write doc",
            "ann create random; bob rename random doc; ann write doc",
            "ann create doc; bob write doc",
            "ann create doc; bob write doc; bob rename doc doc.locked",
        ] {
            assert!(["ann bob", "bob ann"].contains(&responsible(script).as_str()), "{script}");
        }
    }
}
