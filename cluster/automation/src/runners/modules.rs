//! The `saltutil.sync_*` functions, which list the custom modules in the environment `base`.
//!
//! Masters load modules from the current revision, so nothing is copied. Salt lists the modules
//! that have changed since the last call. The masters keep no such state, and list all of them.

use super::arguments::Arguments;
use super::python::MODULE_DIRS;
use super::{Caller, CallerKind, Runners, files};
use saltern_api_types::{ApiError, ApiErrorCode};
use saltern_fileserver::EditsWaiter;
use saltern_model::automation::runner_response::RunnerResponse;
use saltern_sources::Pusher;
use saltern_sources::browse::Browser;
use saltern_wire::files::{Environment, TreeKind};
use saltern_wire::runner::catalog::{RUNNERS, Work};
use saltern_wire::{Map, Value};

/// The start of the name of each function.
const PREFIX: &str = "saltutil.sync_";

/// The function that covers all kinds of modules.
const SYNC_ALL: &str = "saltutil.sync_all";

/// Runs a `saltutil.sync_*` function. The lists are empty if `caller` may not read the state tree,
/// so that an orchestration that only syncs does not fail for lack of that permission.
pub(super) async fn list(
    runners: &Runners,
    arguments: &Arguments,
    caller: Caller,
) -> Result<RunnerResponse, ApiError> {
    if arguments.text_or("saltenv", "base")? != "base" {
        return Err(arguments.wrong("saltenv", "masters load modules only from base"));
    }

    // A script may sync right after writing a module into a watched directory, so wait for that
    // edit.
    let waiter = match caller.kind {
        CallerKind::Operator => EditsWaiter::Operator,
        CallerKind::Internal => EditsWaiter::Automatic,
    };
    runners.0.services()?.files.wait_for_edits(waiter).await;

    let browser = Browser {
        sources: &runners.0.followers()?.sources,
        reader: Pusher { actor: caller.actor, grant: caller.grant },
        tree: TreeKind::Files,
        environment: Environment::base(),
    };
    let mut warnings = Vec::new();
    let entries = match files::read_entries(&browser).await {
        Err(error) if error.code == ApiErrorCode::NotFound => Vec::new(),
        Err(error) if error.code == ApiErrorCode::Forbidden => {
            warnings.push(format!("the modules are not listed, because {}", error.message));
            Vec::new()
        }
        entries => entries?,
    };

    let files = entries.iter().filter(|entry| entry.size.is_some());
    let paths: Vec<&str> = files.map(|entry| entry.path.as_str()).collect();
    let mut response = report(&paths, arguments, runners.has_host_access())?;
    response.warnings.extend(warnings);
    Ok(response)
}

/// Returns the result of a `saltutil.sync_*` runner for a tree with the files `paths`. The result
/// warns about modules that the masters never load, and about modules that they still load although
/// `extmod_whitelist` or `extmod_blacklist` excludes them.
fn report(
    paths: &[&str],
    arguments: &Arguments,
    runs_python: bool,
) -> Result<RunnerResponse, ApiError> {
    let is_all = arguments.function() == SYNC_ALL;
    let rows = RUNNERS.iter().filter(|row| row.work == Work::ListModules && row.name != SYNC_ALL);

    let mut by_kind = Map::new();
    let mut warnings = Vec::new();
    for row in rows.filter(|row| is_all || row.name == arguments.function()) {
        // Two functions are not named after their directory.
        let (key, kind) = match row.name.trim_start_matches(PREFIX) {
            "proxymodules" => ("proxymodules", "proxy"),
            "eauth_tokens" => ("tokens", "tokens"),
            kind => (kind, kind),
        };
        let directory = format!("_{kind}/");
        let mut modules: Vec<String> = paths
            .iter()
            .filter_map(|path| path.strip_prefix(directory.as_str())?.strip_suffix(".py"))
            .map(|stem| stem.replace('/', "."))
            .collect();

        let total = modules.len();
        if let Some(allowed) = filter(arguments, "extmod_whitelist", kind)? {
            modules.retain(|module| allowed.contains(module));
        }
        if let Some(denied) = filter(arguments, "extmod_blacklist", kind)? {
            modules.retain(|module| !denied.contains(module));
        }

        let is_loaded = MODULE_DIRS.iter().any(|loaded| directory.starts_with(loaded));
        if is_loaded && runs_python && modules.len() < total {
            warnings.push(format!(
                "masters still load the modules of _{kind} that the filter leaves out; remove \
                 them from the state tree"
            ));
        } else if is_loaded && !runs_python && !modules.is_empty() {
            warnings.push(format!(
                "this master runs no Python runners, so they cannot use _{kind}; to change that, \
                 set pillar_host_access on all masters"
            ));
        } else if !is_loaded && !modules.is_empty() {
            warnings.push(format!(
                "runners do not load the modules of _{kind}; run `saltern migrate assess` to see \
                 where they work"
            ));
        }

        let names: Value = modules.iter().map(|module| format!("{kind}.{module}")).collect();
        by_kind.insert(key.into(), names);
    }

    let value =
        if is_all { by_kind.into() } else { by_kind.values().next().cloned().unwrap_or_default() };
    Ok(RunnerResponse { value, warnings, ..RunnerResponse::default() })
}

/// Returns the modules of `kind` that the argument `name` lists, or `None` if it does not apply to
/// that kind. A map has a list for each kind, and anything else applies to all kinds.
fn filter(arguments: &Arguments, name: &str, kind: &str) -> Result<Option<Vec<String>>, ApiError> {
    let Some(value) = arguments.value(name) else { return Ok(None) };
    if !value.is_object() {
        return arguments.items(name).map(Some);
    }

    let by_kind = arguments.nested(name)?;
    by_kind.value(kind).map(|_| by_kind.items(kind)).transpose()
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn sync(kind: &str, keywords: Value) -> RunnerResponse {
        let paths = ["_runners/a.py", "_runners/b/c.py", "_runners/README", "_proxy/d.py", "e.py"];
        report(&paths, &Arguments::of(&format!("{PREFIX}{kind}"), keywords), true).unwrap()
    }

    #[test]
    fn a_sync_lists_the_modules_of_its_kind() {
        let expected = RunnerResponse::from(json!(["runners.a", "runners.b.c"]));
        assert_eq!(sync("runners", json!({})), expected);

        let all = sync("all", json!({}));
        assert_eq!(all.value.as_object().map(Map::len), Some(24));
        assert_eq!(all.value["proxymodules"], json!(["proxy.d"]));
        assert_eq!(all.value["tokens"], json!([]));
        assert!(all.warnings.concat().contains("do not load the modules of _proxy"), "{all:?}");
    }

    #[test]
    fn a_filter_shortens_the_list_with_a_warning() {
        for keywords in [
            json!({"extmod_whitelist": "a,x"}),
            json!({"extmod_blacklist": {"runners": ["b.c"]}, "extmod_whitelist": {"utils": []}}),
        ] {
            let response = sync("runners", keywords);

            assert_eq!(response.value, json!(["runners.a"]));
            assert!(response.warnings.concat().contains("masters still load"), "{response:?}");
        }
    }
}
