//! Makes the grains about Salt's version follow the option `salt_compatibility`, and gives the
//! version of the operating system the type that it has in Salt.
//!
//! Trees choose their syntax by these grains. A minion reports the newest release, because it
//! learns the cluster's setting only with a job, so they are replaced for each rendering.

use crate::data::{self, Value, from_json, get, python_str, to_json};
use saltern_wire::master_options::SaltVersion;
use serde_json::json;

/// The minor release of Salt 3006 with which Saltern is compared.
const MINOR_OF_3006: u64 = 30;

/// Lowers the version in the `grains` of a native minion to the one that `options` select. A stock
/// minion keeps its real version.
pub(super) fn adjust(grains: &Value, options: &Value) {
    let option = get(options, "salt_compatibility").as_ref().map(to_json).unwrap_or_default();
    let is_newest = |version: Value| python_str(&version).starts_with("3008.");
    if SaltVersion::from_option(&option) == SaltVersion::V3006
        && get(grains, "saltern_version").is_some()
        && get(grains, "saltversion").is_some_and(is_newest)
        && let Some(grains) = grains.downcast_object_ref::<data::Map>()
    {
        grains.insert("saltversion".into(), format!("3006.{MINOR_OF_3006}").into());
        grains.insert("saltversioninfo".into(), from_json(&json!([3006, MINOR_OF_3006]), false));
    }
}

/// Makes the grain `osrelease_info` a tuple, as it is on Salt's minions. Salt's master gets a list.
pub(super) fn restore_tuple(grains: &Value, options: &Value) {
    if get(options, "__role").is_none_or(|role| role.as_str() != Some("master"))
        && let Some(release) = get(grains, "osrelease_info").filter(data::values::is_list)
        && let Some(grains) = grains.downcast_object_ref::<data::Map>()
    {
        grains.insert("osrelease_info".into(), data::tuple(data::items(&release)));
    }
}
