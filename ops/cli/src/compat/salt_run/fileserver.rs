//! The `fileserver.*` runners and `git_pillar.update`, which list and refresh the masters' files.

use super::RunnerArguments;
use crate::cli::{CliError, Session, files};
use saltern_client::query;
use saltern_wire::Value;
use saltern_wire::api::ApiErrorCode;
use saltern_wire::api::files::FileView;
use saltern_wire::files::{Tree, TreeKind};

/// Executes the runner `fileserver.<verb>` and returns its result and the exit code.
pub(super) async fn run(
    verb: &str,
    mut arguments: RunnerArguments,
    session: &mut Session,
) -> Result<(Value, u8), CliError> {
    // Only the listing runners take an environment.
    let saltenv = if verb.ends_with("_list") { arguments.take("saltenv") } else { None };
    let saltenv = saltenv.unwrap_or_else(|| "base".into());
    if verb == "update" {
        // Ignore `backend`: all backends are updated, including the one that a script names.
        arguments.take("backend");
    }

    arguments.reject_unused()?;
    let value = match verb {
        // The exit code is 1 if a source could not be updated.
        "update" => {
            return files::update_sources(session)
                .await
                .map(|is_current| (is_current.into(), u8::from(!is_current)));
        }
        "envs" => {
            let views = files::fetch_environments(session)
                .await?
                .into_iter()
                .filter(|view| view.tree == TreeKind::Files);
            views.map(|view| view.name.to_string()).collect()
        }

        // Only files have a size. An empty directory has the git id of the empty tree.
        "file_list" => list_paths(&saltenv, |file| file.size.is_some(), session).await?,
        "dir_list" => list_paths(&saltenv, |file| file.size.is_none(), session).await?,
        "empty_dir_list" => {
            list_paths(&saltenv, |file| Tree::default().to_object().id() == Ok(file.id), session)
                .await?
        }
        // The only other runner is `symlink_list`.
        _ => {
            let files = list_entries(&saltenv, session).await?.into_iter();
            files.filter_map(|file| Some((file.path, file.link?))).collect()
        }
    };

    Ok((value, 0))
}

/// Returns the paths of the files and directories in `saltenv` for which `include` is true.
async fn list_paths(
    saltenv: &str,
    include: fn(&FileView) -> bool,
    session: &mut Session,
) -> Result<Value, CliError> {
    let listed = list_entries(saltenv, session).await?;
    Ok(listed.into_iter().filter(include).map(|file| file.path).collect())
}

/// Returns the files and directories in `saltenv`. As in Salt, the list is empty if the environment
/// does not exist.
async fn list_entries(saltenv: &str, session: &mut Session) -> Result<Vec<FileView>, CliError> {
    match files::list_files(&query(&[("environment", saltenv)]), None, session).await {
        Err(error) if error.api_error_code() == Some(ApiErrorCode::NotFound) => Ok(Vec::new()),
        listed => listed,
    }
}
