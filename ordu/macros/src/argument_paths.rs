//! The options `removed` and `ignorable` of a method, which list arguments that may be dropped.

use syn::meta::ParseNestedMeta;
use syn::{Error, LitStr, Result};

use crate::versions::parse_paths;

/// A receiver reads no more than so many paths of a call.
const IGNORABLE_MAX: usize = 64;

#[derive(Default)]
pub(crate) struct ArgumentPaths {
    /// What this release drops from the calls of older ones.
    pub(crate) removed: Vec<LitStr>,
    /// What older releases may drop from the calls of this one.
    pub(crate) ignorable: Vec<LitStr>,
}

impl ArgumentPaths {
    /// Returns `false` for another option.
    pub(crate) fn parse_option(&mut self, meta: &ParseNestedMeta<'_>) -> Result<bool> {
        match meta.path.require_ident()?.to_string().as_str() {
            "removed" => self.removed.extend(parse_paths(meta)?),
            "ignorable" => self.ignorable.extend(parse_paths(meta)?),
            _ => return Ok(false),
        }
        Ok(true)
    }

    /// Refuses the paths that would have no effect. `parameters` has the names in messages, unless
    /// these are unknown. `has_messages` is `false` for a hook.
    pub(crate) fn check(&self, has_messages: bool, parameters: Option<&[String]>) -> Result<()> {
        if let Some(path) = self.removed.iter().chain(&self.ignorable).find(|_| !has_messages) {
            let advice = "only a method or a job has named arguments; remove this option";
            return Err(Error::new_spanned(path, advice));
        }
        if let Some(path) = self.ignorable.get(IGNORABLE_MAX) {
            let advice = format!("a method can list {IGNORABLE_MAX} ignorable arguments");
            return Err(Error::new_spanned(path, advice));
        }
        let is_unknown = |path: &&LitStr| {
            let path = path.value();
            let first = path.split('.').next().unwrap_or_default();
            parameters.is_some_and(|names| names.iter().all(|name| name != first))
        };
        let advice = "begin this path with the name that a parameter has in messages, or list a \
                      former parameter as `removed`";
        self.ignorable
            .iter()
            .find(is_unknown)
            .map_or(Ok(()), |path| Err(Error::new_spanned(path, advice)))
    }
}
