//! Finds the states that fail in the release of Salt that `salt_compatibility` names, but succeed
//! in Saltern.
//!
//! Such a state and its dependents may change a host that Salt has left alone. Runs therefore warn
//! about it, and an assessment counts it against the host.

use saltern_sls::Error;
use saltern_sls::compile::State;
use saltern_sls::data::Value;
use saltern_wire::master_options::SaltVersion;

/// Explains why Salt of this `version` fails `state` although Saltern does not. Returns `None` if
/// no such reason is known.
pub fn failure_only_in_salt(state: &State, version: SaltVersion) -> Option<Error> {
    let is_absolute = |url: &Value| url.as_str().is_some_and(|url| url.starts_with("salt:///"));
    let has_absolute_url = |name| state.list(name).iter().any(is_absolute);
    let has_items = |name| !state.list(name).is_empty();

    let reason = if version == SaltVersion::V3006
        && ["source", "sources", "name"].into_iter().any(has_absolute_url)
    {
        "Salt 3006 does not find a source that begins with salt:///, but Saltern does; write two \
         slashes"
    } else if state.module == "service"
        && ["disabled", "enabled", "masked", "unmasked"].contains(&state.function.as_str())
        && ["watch", "watch_any", "listen"].into_iter().any(has_items)
    {
        "Salt fails this state when a watched state changes, but Saltern only checks it again; use \
         require, or service.running for a restart"
    } else {
        return None;
    };
    Some(state.location.error(format!("state '{}': {reason}", state.id)))
}
