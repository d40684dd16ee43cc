//! Implements `cp.push`, which uploads a file from this host to the minion's master.

use super::engine::failed;
use crate::files;
use crate::masters::Masters;
use saltern_modules::{Args, ArgumentError, FunctionResult, HostMut, Invocation};
use saltern_wire::catalog;
use serde_json::json;

/// Runs `cp.push`. Returns the name of the master that now has the file, and the file's path there.
/// The master matters because pushed files are not replicated, unlike the state tree.
///
/// Fails if there is no master, the path is invalid or the upload fails. With `remove_source`, also
/// fails if the file changed during the upload.
pub(super) fn push(
    host: &HostMut,
    masters: Option<&dyn Masters>,
    call: &Invocation,
) -> FunctionResult {
    let args = Args::bind(
        catalog::parameters_of(&call.function).unwrap_or_default(),
        &call.arguments,
        &call.keywords,
    )?;
    let masters = masters.ok_or_else(|| {
        failed(
            "cp.push needs a master; run it without --local on a minion that is connected to one",
        )
    })?;
    let path = args.required_text("path")?;
    if !path.starts_with('/') || path.split('/').any(|name| name == "..") {
        return Err(ArgumentError(format!(
            "invalid path {path:?}: it must be absolute and must not contain `..`"
        ))
        .into());
    }

    // Choose the name under which the master stores the file.
    let local_name = if args.flag("keep_symlinks", false)? {
        path.clone()
    } else {
        host.resolve(&path).display().to_string()
    };
    let name = args.text("upload_path")?.unwrap_or(local_name);

    // Note the file's size and modification time, to detect a change during the upload.
    let file = host.open_existing(&path)?;
    let version =
        || file.metadata().ok().map(|metadata| (metadata.len(), metadata.modified().ok()));
    let version_before = version();
    let master = files::push(masters, &file, &name);
    let master = master.map_err(|error| failed(format!("Cannot push {path}: {error}")))?;

    if args.flag("remove_source", false)? {
        if version() != version_before {
            return Err(failed(format!(
                "{path} changed during the upload, so it was not removed; push it again"
            )));
        }
        host.remove(&path)?;
    }

    let path = format!("minions/{}/files/{}", host.context.id, name.trim_start_matches('/'));
    Ok(json!({ "master": master, "path": path }).into())
}
