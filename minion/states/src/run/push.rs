//! `cp.push`: a file of this host goes to the minion's master.

use super::engine::failed;
use crate::files;
use crate::masters::Masters;
use saltern_modules::{Args, ArgumentError, HostMut, Invocation, Outcomes};
use saltern_wire::catalog;
use serde_json::json;

/// Gives the master that has the file now: unlike the state tree, what minions push is not
/// replicated.
pub(super) fn push(host: &HostMut, masters: Option<&dyn Masters>, call: &Invocation) -> Outcomes {
    let args = Args::bind(
        catalog::parameters_of(&call.function).unwrap_or_default(),
        &call.arguments,
        &call.keywords,
    )?;
    let masters = masters.ok_or_else(|| failed("cp.push needs a master: leave out --local"))?;
    let path = args.required_text("path")?;
    if !path.starts_with('/') || path.split('/').any(|name| name == "..") {
        return Err(
            ArgumentError(format!("path {path:?} has to be absolute, and without `..`")).into()
        );
    }

    let own = if args.flag("keep_symlinks", false)? {
        path.clone()
    } else {
        host.resolve(&path).display().to_string()
    };
    let name = args.text("upload_path")?.unwrap_or(own);
    let file = host.open_existing(&path)?;
    let version = || file.metadata().ok().map(|found| (found.len(), found.modified().ok()));
    let pushed = version();
    let master = files::push(masters, &file, &name);
    let master = master.map_err(|error| failed(format!("Cannot push {path}: {error}")))?;

    if args.flag("remove_source", false)? {
        if version() != pushed {
            return Err(failed(format!(
                "{path} changed while it was pushed, and is not removed: push it again"
            )));
        }
        host.remove(&path)?;
    }

    let path = format!("minions/{}/files/{}", host.context.id, name.trim_start_matches('/'));
    Ok(json!({ "master": master, "path": path }).into())
}
