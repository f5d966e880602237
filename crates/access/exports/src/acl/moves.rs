//! Works out whose access to a file changes if it is moved. The file keeps its own permissions, but other directories, access lists
//! and exports are then above it.

use namespace::View;
use types::{Acl, Attributes, Credentials, Directory, Export, FileKind, Lin, Permissions};
use wire::v1;

use super::Walk;
use crate::Result;

/// The most users that a preview names, of those who gain and of those who lose.
const NAMED_MAX: usize = 200;

/// What a user can do with a file or directory.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Level {
    None,
    /// Pass through a directory, to the files whose names the user knows.
    Enter,
    Read,
    Write,
}

impl Level {
    fn of(permissions: Permissions, kind: FileKind) -> Self {
        match kind {
            FileKind::Directory if !permissions.contains(Permissions::EXECUTE) => Self::None,
            _ if permissions.contains(Permissions::WRITE) => Self::Write,
            _ if permissions.contains(Permissions::READ) => Self::Read,
            FileKind::Directory => Self::Enter,
            _ => Self::None,
        }
    }

    const fn name(self) -> &'static str {
        match self {
            Self::None => "none",
            Self::Enter => "enter",
            Self::Read => "read",
            Self::Write => "write",
        }
    }
}

/// A file as it is, or would be, in a directory.
struct Placed<'a> {
    view: &'a View,
    file: &'a Attributes,
    directory: Lin,
    /// The access ACL as it applies there.
    acl: Option<Acl>,
    /// The exports that lead to it.
    exports: Vec<Export>,
}

impl<'a> Placed<'a> {
    /// `above` is the path of the directory, from the root on.
    fn new(view: &'a View, file: &'a Attributes, above: &[Lin]) -> Result<Self> {
        let is_on_path = |lin: Lin| lin == file.lin || above.contains(&lin);
        let lists = view.access_lists()?;
        let stored =
            control::optional(view.xattr(file.lin, &Acl::ACCESS.into()))?.and_then(|value| Acl::decode(&value));
        let acl = stored.map(|acl| match acl.alias().and_then(|alias| lists.by_alias.get(&alias)) {
            Some(list) if list.is_enforced && !is_on_path(list.directory) => acl.without_alias(),
            _ => lists.expand(acl),
        });
        let exports = view.records::<Export>()?.into_iter().map(|stored| stored.value);
        let exports = exports.filter(|export| is_on_path(export.root)).collect();
        Ok(Self { view, file, directory: above.last().copied().unwrap_or(Lin::ROOT), acl, exports })
    }

    fn level(&self, who: &Credentials) -> Result<Level> {
        let mut best = Level::None;
        for export in &self.exports {
            let subject = export.subject(who.clone());
            let mut limit = self.view.access_lists()?.limit(self.file.lin, &subject);
            if export.root != self.file.lin {
                if !self.view.permits(&subject, self.directory, Permissions::EXECUTE)? {
                    continue;
                }
                limit = limit & self.view.access_limit(&subject, self.directory)?;
            }
            if export.read_only {
                limit = limit & (Permissions::READ | Permissions::EXECUTE);
            }
            best = best
                .max(Level::of(subject.credentials.permissions(self.file, self.acl.as_ref()) & limit, self.file.kind));
        }
        Ok(best)
    }
}

/// Compares the access of every account before and after a move. Performs blocking I/O.
pub fn preview(view: &View, accounts: &Directory, request: &v1::PreviewMoveRequest) -> Result<v1::PreviewMoveResponse> {
    let (source, target) = (Walk::existing(view, &request.path)?, Walk::existing(view, &request.directory)?);
    let file = view.attributes(source.last())?;
    let before = Placed::new(view, &file, source.lins.split_last().map_or(&[], |(_, above)| above))?;
    let after = Placed::new(view, &file, &target.lins)?;
    let (mut gains, mut losses) = (Vec::new(), Vec::new());
    for who in accounts.accounts() {
        let (old, new) = (before.level(who)?, after.level(who)?);
        let Some(user) = accounts.user_name(who.uid).filter(|_| old != new) else { continue };
        let change = v1::AccessChange { user, before: old.name().to_owned(), after: new.name().to_owned() };
        if new > old { gains.push(change) } else { losses.push(change) }
    }
    let (gain_count, loss_count) = (gains.len() as u64, losses.len() as u64);
    for changes in [&mut gains, &mut losses] {
        changes.sort_by(|first, second| first.user.cmp(&second.user));
        changes.truncate(NAMED_MAX);
    }
    Ok(v1::PreviewMoveResponse { gains, losses, gain_count, loss_count })
}
