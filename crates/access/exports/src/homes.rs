//! The checks of an export with homes. The SMB servers create them (docs/protocols/access.md#homes-and-recycle-bins).

use namespace::View;
use types::problem::{Problem, Remedy, Span};
use types::{Directory, Export, Lin, text};

use crate::Result;

/// The most homes that are examined; as many as a domain may have accounts.
pub const HOMES_MAX: usize = 20_000;

/// Returns why no home can be created in a directory, if that is so.
pub fn unfit_parent(view: &View, root: Lin) -> Result<Option<Problem>> {
    let directory = view.attributes(root)?;
    let path = client::printable(&view.directory_path(root)?.unwrap_or_default());
    let text = text!("only root may write to the parent of homes, but others can write to {}", Span::path(&path));
    Ok(match directory.uid {
        _ if smb::can_hold_homes(&directory) => None,
        0 => Some(text.remedy(Remedy::protect_parent(path))),
        _ => Some(text!("{}: make root its owner", text).into()),
    })
}

/// Returns what keeps a user from getting a home in an export, if anything does.
pub fn obstacle(view: &View, accounts: &Directory, export: &Export) -> Result<Option<Problem>> {
    if !export.homes || control::optional(view.attributes(export.root))?.is_none() {
        return Ok(None);
    }
    for entry in view.read_directory(export.root, None, HOMES_MAX)? {
        let name = String::from_utf8_lossy(entry.name.as_bytes());
        let is_named = |uid: &u32| accounts.user_name(*uid).is_some_and(|own| own.eq_ignore_ascii_case(&name));
        if let Some(uid) = accounts.uid(&name).filter(is_named)
            && view.attributes(entry.lin)?.uid != uid
        {
            let path = client::printable(&view.directory_path(export.root)?.unwrap_or_default());
            let path = format!("{}/{name}", path.trim_end_matches('/'));
            let text = text!(
                "{} is refused, because {} has another owner: make {} its owner, or start a new home",
                Span::user(&name),
                Span::path(&path),
                Span::user(&name)
            );
            return Ok(Some(text.remedy(Remedy::move_aside(&path, format!("{path}.former")))));
        }
    }
    unfit_parent(view, export.root)
}
