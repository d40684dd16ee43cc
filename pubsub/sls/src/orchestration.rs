//! Collects the states of an orchestration, which a master renders.
//!
//! An orchestration file is an ordinary SLS file, but its states open jobs on any minion. Its
//! pillar may carry an event's data, and its grains may be a minion's. The guard covers both.

use crate::Renderer;
use crate::compile::High;
use crate::data::{Value, from_json, to_json};
use crate::error::{Error, ErrorKind};
use crate::jinja::Document;
use crate::top::SlsSelection;
use saltern_wire::Value as Json;
use serde::{Deserialize, Serialize};

/// The place from which the states of an orchestration come.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum Source {
    /// The names of SLS files in the state tree, or globs of names.
    Sls(Vec<String>),
    /// State declarations in the form that an SLS file renders to.
    High(Json),
    /// The path of a map of machines in the state tree. It has no states, and can only be shown.
    Map(String),
}

/// Renders the files of `source` and everything that they include, and returns their declarations.
///
/// Fails with all errors found if a file is missing or does not render, or if a declaration is
/// malformed or repeats an ID.
pub fn gather(renderer: &Renderer, environment: &str, source: &Source) -> Result<High, Vec<Error>> {
    renderer.mark_grains();

    let high = match source {
        Source::Sls(names) => {
            let select = |sls: &String| SlsSelection {
                environment: environment.into(),
                sls: sls.clone(),
                ..SlsSelection::default()
            };
            High::gather(renderer, &Vec::from_iter(names.iter().map(select)))
        }
        Source::High(data) => {
            let document = Document::from_data(from_json(data, /* ordered */ true));
            High::from_document(renderer, environment, None, &document)
        }
        Source::Map(path) => Err(vec![Error::other(format!("the map {path} has no states"))]),
    };
    let mut high = high.map_err(|errors| Vec::from_iter(errors.into_iter().map(explain)))?;
    high.surroundings.is_orchestration = true;
    Ok(high)
}

/// Renders the map of machines at `path` under the same rules as [`gather`], and returns its data.
///
/// Fails if the file is missing or does not render.
pub fn render_map(renderer: &Renderer, environment: &str, path: &str) -> Result<Json, Error> {
    renderer.mark_grains();
    let Some(text) = renderer.tree().read_text(environment, path).map_err(Error::other)? else {
        return Err(Error::other(format!(
            "the environment {environment} has no file {path}; publish the map, for example with \
             `saltern files push`"
        )));
    };

    let rendered = renderer.render_document(environment, "", path, &text, &Value::UNDEFINED);
    Ok(to_json(&rendered.map_err(explain)?.data))
}

/// Rewords an error whose advice does not apply to orchestrations.
fn explain(error: Error) -> Error {
    if error.kind != ErrorKind::MissingSecret {
        return error;
    }

    let message = "an orchestration cannot read secrets, because its jobs are stored and shown; \
                   read the secret in a state that the orchestration applies";
    Error { message: message.into(), ..error }
}
