//! The checks of an export with homes. The SMB servers create them (docs/protocols/access.md#homes-and-recycle-bins).

use namespace::View;
use types::{Directory, Export, Lin, shell_word};

use crate::Result;

/// The most homes that are examined; as many as a domain may have accounts.
pub const HOMES_MAX: usize = 20_000;

/// Returns why no home can be created in a directory, if that is so.
pub fn unfit_parent(view: &View, root: Lin) -> Result<Option<String>> {
    let directory = view.attributes(root)?;
    let path = client::printable(&view.directory_path(root)?.unwrap_or_default());
    let remedy = match directory.uid {
        _ if smb::can_hold_homes(&directory) => return Ok(None),
        0 => format!("run `holdfast fs acl {} --only everyone=read --only owning-group=read`", shell_word(&path)),
        _ => "make root its owner".to_owned(),
    };
    Ok(Some(format!("only root may write to the parent of homes, but others can write to {path}: {remedy}")))
}

/// Returns what keeps a user from getting a home in an export, if anything does.
pub fn obstacle(view: &View, accounts: &Directory, export: &Export) -> Result<Option<String>> {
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
            let (path, former) = (shell_word(&path), shell_word(&format!("{path}.former")));
            return Ok(Some(format!(
                "{name} is refused, because {path} has another owner: make {name} its owner or, for a new home, run \
                 `holdfast fs mv {path} {former}`"
            )));
        }
    }
    unfit_parent(view, export.root)
}
