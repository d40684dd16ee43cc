//! The `pillar_roots` functions that read and write the files of the pillar tree.
//!
//! An environment is a revision and has no directory on a master, so its root is called
//! `pillar/ENVIRONMENT`. As in Salt, an environment or a file that does not exist gives an empty
//! result. The [`Browser`] checks that the caller may read the tree.

use super::arguments::Arguments;
use super::{Caller, files, invalid};
use saltern_api_types::{ApiError, ApiErrorCode};
use saltern_model::automation::runner_response::RunnerResponse;
use saltern_sources::browse::Browser;
use saltern_sources::upload::{self, FileUpload};
use saltern_sources::{Followers, Pusher};
use saltern_store::Tables;
use saltern_wire::files::{Environment, TreeKind, split_path};
use saltern_wire::runner::catalog::PillarFiles;
use saltern_wire::{Map, Value};
use serde_json::json;
use tokio::io::AsyncReadExt;

/// The maximum size of a file that `pillar_roots.read` returns, in bytes. The response is held in
/// memory.
const FILE_BYTES_MAX: u64 = 4 << 20;

/// The maximum number of nested directories in a listing, which clients must be able to decode.
const DEPTH_MAX: usize = 50;

/// Runs `function` for `caller`.
pub(super) async fn run(
    followers: &Followers,
    tables: &Tables,
    function: PillarFiles,
    arguments: &Arguments,
    caller: Caller,
) -> Result<Value, ApiError> {
    let browse = |environment: Environment| Browser {
        sources: &followers.sources,
        reader: Pusher { actor: caller.actor.clone(), grant: caller.grant.clone() },
        tree: TreeKind::Pillar,
        environment,
    };
    let browser = browse(arguments.parsed("saltenv")?.unwrap_or_default());

    match function {
        PillarFiles::Find | PillarFiles::Read => {
            let path = arguments.text_or("path", "")?;
            show_file(&browser, &path, function).await
        }
        PillarFiles::ListEnvironment => list(&browser).await,
        PillarFiles::ListRoots => {
            let mut roots = Map::new();
            for record in tables.environments() {
                if record.tree == TreeKind::Pillar {
                    let listing = list(&browse(record.name.clone())).await?;
                    roots.insert(record.name.to_string(), json!([listing]));
                }
            }
            Ok(roots.into())
        }
    }
}

/// Runs `pillar_roots.write`, which publishes a revision and writes to no directory of a master.
pub(super) async fn write(
    followers: &Followers,
    arguments: &Arguments,
    caller: Caller,
) -> Result<RunnerResponse, ApiError> {
    let environment: Environment = arguments.parsed("saltenv")?.unwrap_or_default();
    let path = arguments.text_or("path", "")?;
    let index = arguments.number("index")?.unwrap_or(0);
    let content = arguments.text_or("data", "")?.into_bytes();

    // Scripts look for Salt's texts in the value. Salt returns them as a success.
    let refuse = |text: String| RunnerResponse {
        retcode: 1,
        errors: vec![text.clone()],
        ..Value::from(text).into()
    };
    if index != 0 {
        let text = format!("Specified index {index} in environment {environment} is not present");
        return Ok(refuse(text));
    }
    if path.starts_with('/') {
        return Ok(refuse(format!(
            "The path passed in {path:.200} is not relative to the environment {environment}"
        )));
    }
    let Some(names) = split_path(&path).ok().filter(|names| !names.is_empty()) else {
        return Ok(refuse("Invalid path".into()));
    };

    let path = names.join("/");
    let written = format!("Wrote data to file pillar/{environment}/{path}");
    let file = FileUpload { tree: TreeKind::Pillar, environment, path, content };
    let pusher = Pusher { actor: caller.actor, grant: caller.grant };
    let Some(published) = upload::write_file(&followers.sources, &pusher, &file).await? else {
        return Ok(refuse(format!("Named environment {} is not present", file.environment)));
    };

    let staging = published.is_staged.then(|| published.to_string());
    let warnings = published.warnings.into_iter().chain(staging).collect();
    Ok(RunnerResponse { warnings, ..Value::from(written).into() })
}

/// Runs `pillar_roots.find` or `pillar_roots.read`. As in Salt, the latter skips a binary file.
async fn show_file(
    browser: &Browser<'_>,
    path: &str,
    function: PillarFiles,
) -> Result<Value, ApiError> {
    let (size, stream, copy) = match browser.content(None, path).await {
        Err(error) if error.code == ApiErrorCode::NotFound => return Ok(json!([])),
        opened => opened?,
    };
    let name = format!("pillar/{}/{path}", browser.environment);
    if size > FILE_BYTES_MAX {
        return Err(invalid(format!(
            "{name} exceeds the limit of {FILE_BYTES_MAX} bytes for a runner; read it with \
             `saltern files show --pillar`"
        )));
    }

    let mut content = Vec::new();
    let mut stream = stream.take(size);
    let (received, ()) = futures::join!(stream.read_to_end(&mut content), copy);
    if received.is_err() || content.len() as u64 != size {
        let message = format!("this master could not read {name}; try again");
        return Err(ApiError::new(ApiErrorCode::Busy, message));
    }

    let text = String::from_utf8(content).ok().filter(|text| !text.contains('\0'));
    let shown = if function == PillarFiles::Read {
        text
    } else {
        Some(if text.is_some() { "txt" } else { "bin" }.to_owned())
    };
    Ok(shown.map_or_else(|| json!([]), |shown| json!([{ name: shown }])))
}

/// Runs `pillar_roots.list_env`, which returns nested maps with `f` for each file.
async fn list(browser: &Browser<'_>) -> Result<Value, ApiError> {
    let entries = match files::read_entries(browser).await {
        Err(error) if error.code == ApiErrorCode::NotFound => return Ok(json!({})),
        entries => entries?,
    };

    // The entries are sorted by path, so a directory comes before its content.
    let mut tree = json!({});
    for entry in entries.iter().filter(|entry| !entry.path.is_empty()) {
        if entry.path.matches('/').count() > DEPTH_MAX {
            return Err(invalid(format!(
                "the pillar tree has more than {DEPTH_MAX} nested directories; list it with \
                 `saltern files list --pillar`"
            )));
        }
        let node = entry.path.split('/').fold(&mut tree, |parent, name| &mut parent[name]);
        *node = if entry.size.is_some() { "f".into() } else { json!({}) };
    }

    let root = format!("pillar/{}", browser.environment);
    Ok(json!({ root: tree }))
}
