//! Which LINs a backup set holds.

mod membership;

pub use membership::Membership;
pub(crate) use membership::if_there;

/// Resolves the roots of a set in a view, without following symbolic links.
pub fn roots(view: &namespace::View, set: &types::SetDefinition) -> Result<Vec<types::Lin>, namespace::Failure> {
    let resolve = |path: &String| {
        path.split('/').filter(|name| !name.is_empty()).try_fold(types::Lin::ROOT, |parent, name| {
            let name = types::Name::new(name.to_owned()).map_err(types::OperationError::from)?;
            Ok(view.lookup(parent, &name)?.lin)
        })
    };
    set.paths.iter().map(resolve).collect()
}
