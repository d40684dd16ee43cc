//! `salt-run fileserver.*`.

use super::Given;
use crate::cli::{CliError, Session, files};
use saltern_client::query;
use saltern_wire::api::ApiErrorCode;
use saltern_wire::api::files::FileView;
use saltern_wire::files::{Tree, TreeKind};
use saltern_wire::{Map, Value};

pub(super) async fn run(
    verb: &str,
    mut given: Given,
    session: &mut Session,
) -> Result<(Value, u8), CliError> {
    let saltenv = verb
        .ends_with("_list")
        .then(|| given.take("saltenv"))
        .flatten()
        .unwrap_or_else(|| "base".into());
    if verb == "update" {
        // Every backend is updated, so the one that a script names is too.
        given.take("backend");
    }

    given.end()?;
    let value = match verb {
        "update" => {
            return files::update(session)
                .await
                .map(|is_current| (is_current.into(), u8::from(!is_current)));
        }
        "envs" => {
            let views = files::environments(session)
                .await?
                .into_iter()
                .filter(|view| view.tree == TreeKind::Files);
            views.map(|view| view.name.to_string()).collect()
        }
        "file_list" => paths(&saltenv, |file| file.size.is_some(), session).await?,
        "dir_list" => paths(&saltenv, |file| file.size.is_none(), session).await?,
        "empty_dir_list" => {
            paths(&saltenv, |file| Tree::default().to_object().id() == Ok(file.id), session).await?
        }
        // A revision has no links.
        _ => Map::new().into(),
    };

    Ok((value, 0))
}

/// As in Salt, an environment that does not exist has none.
async fn paths(
    saltenv: &str,
    wanted: fn(&FileView) -> bool,
    session: &mut Session,
) -> Result<Value, CliError> {
    let listed: Vec<FileView> =
        match files::list(&query(&[("environment", saltenv)]), None, session).await {
            Err(error) if error.refusal() == Some(ApiErrorCode::NotFound) => Vec::new(),
            listed => listed?,
        };
    Ok(listed.into_iter().filter(wanted).map(|file| file.path).collect())
}
