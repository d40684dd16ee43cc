//! Support for Salt's renderers and filters that are not built in. The host runs them in stock Salt
//! if the bridge is enabled.

use super::arguments::Arguments;
use super::{Document, Renderer, current_host, renderer_names, secrets};
use crate::data::{Value, from_json, list_of, map_of, pairs, python_str, to_json};
use crate::error::{Error, Feature, SourceLocation};
use crate::guard::SourceKind;
use minijinja::Environment;
use minijinja::value::{Kwargs, Rest};
use saltern_wire::function::Invocation;
use saltern_wire::id::MASTER_ID;
use std::sync::atomic::Ordering;

/// The variable that tells the bridge to return null, and not to fail, if Salt lacks a renderer.
const MAY_BE_EMPTY: &str = "__may_be_empty__";

/// The renderers of Salt 3006 or 3008, and the old names of their pipelines.
const SALT_RENDERERS: &str = "\
    aws_kms cheetah dson genshi gpg hjson jinja json json5 mako msgpack nacl pass py pydsl \
    pyobjects stateconf toml wempy yaml yamlex json_jinja json_mako json_wempy yaml_jinja \
    yaml_mako yaml_wempy yamlex_jinja";

/// The names of Salt's Jinja filters that are not built in. If stock Salt is available, the filter
/// `x` is called as the execution function `__filter__.x`.
pub const FOREIGN_FILTERS: [&str; 2] = ["dns_check", "urlize"];

/// The failure of a renderer that is not built in, with the message of the host that ran it.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct RendererFailure(pub String);

/// An SLS file to render: its name, location, text and extra template variables.
#[derive(Debug, Clone, Copy)]
pub struct SlsSource<'a> {
    /// The environment that contains the file.
    pub environment: &'a str,
    /// The dotted name of the SLS.
    pub sls: &'a str,
    /// The file's path in the tree.
    pub path: &'a str,
    /// The file's text. When it is passed to the host, its first line names the renderers.
    pub source: &'a str,
    /// A map of extra template variables, or undefined.
    pub variables: &'a Value,
}

impl Renderer {
    /// Renders `sls` in stock Salt, through the [`Host`](super::Host), with the pipeline of
    /// renderers `pipe`. The caller has removed the text of the source's `#!` line.
    ///
    /// If the pipeline starts with Jinja, this renderer runs that step itself, so that imports come
    /// from this tree.
    ///
    /// Fails if these renderers are not available, or if rendering fails.
    pub(super) fn render_on_host(&self, pipe: &str, sls: SlsSource<'_>) -> Result<Document, Error> {
        let location = SourceLocation::new(sls.path.into(), 1);
        let guard = &self.0.guard;

        // A minion's grains can harm only its own pillar, and many of them have punctuation.
        let is_own_pillar = self.option("id").as_str() != Some(MASTER_ID);
        let exempt = is_own_pillar.then_some(SourceKind::Grain);
        let check = |value: &Value| {
            guard
                .check_unguarded(value, exempt)
                .map_err(|refusal| Error::from(refusal).at(&location))
        };

        // Begin the text with a `#!` line that names the renderers that the host has to run.
        let source = match pipe.split_once('|').filter(|(first, _)| first.trim() == "jinja") {
            Some((_, rest)) => {
                let SlsSource { environment, sls, path, source, variables } = sls;
                format!(
                    "#!{rest}\n{}",
                    self.render_as_sls(environment, sls, path, source, variables)?.text
                )
            }
            None => {
                // A program builds data, but another template language prints past the guard.
                if !matches!(pipe.trim(), "py" | "pydsl" | "pyobjects") {
                    check(self.pillar())?;
                }
                format!("#!{pipe}\n{}", sls.source.strip_prefix('\n').unwrap_or(sls.source))
            }
        };

        let marked_source = guard.restore(source.into());
        check(&marked_source)?;
        let source = python_str(&marked_source);

        // The host returns `None` if it cannot run stock Salt's renderers.
        let may_be_empty = self.is_empty_in_salt(pipe, sls);
        let with_flag =
            || map_of(pairs(sls.variables).into_iter().chain([(MAY_BE_EMPTY.into(), true.into())]));
        let variables = if may_be_empty { with_flag() } else { sls.variables.clone() };
        let request = SlsSource { source: &source, variables: &variables, ..sls };
        let data = self.0.host.render(&self.0.minion, &request);
        if may_be_empty && matches!(data, None | Some(Ok(saltern_wire::Value::Null))) {
            self.warnings().add(self.start_of(sls.environment, sls.path).error(format!(
                "the renderer '{pipe}' is unknown, so the file is empty, as in Salt; correct its \
                 first line"
            )));
            return Ok(Document::foreign(sls.path, sls.source, ().into()));
        }
        let Some(data) = data else {
            return Err(Error::not_built_in(Feature::Renderer, format!("the renderer '{pipe}'"))
                .at(&location));
        };

        let data =
            from_json(&data.map_err(|failure| location.error(failure.0))?, /* ordered */ true);
        let inputs = list_of([marked_source, self.pillar().clone()]);
        Ok(Document::foreign(sls.path, sls.source, guard.mark_copies(&inputs, &data)))
    }

    /// Returns whether `sls` may be treated as empty, as Salt treats a file with an unknown
    /// renderer. That requires a state file whose own `pipe`, such as `jinja|ymal`, names a
    /// renderer that Salt does not ship, in a tree without `_renderers`.
    ///
    /// Pillar files and top files never count as empty, because their renderer may be installed
    /// outside the tree, and their data would be lost. Neither does a file whose pipe comes from
    /// the setting `renderer`, because a mistake there would empty every file.
    fn is_empty_in_salt(&self, pipe: &str, sls: SlsSource<'_>) -> bool {
        let is_known = |name: &str| SALT_RENDERERS.split(' ').any(|known| known == name);
        let lacks_renderers = |environment: &String| {
            let paths = self.tree().list(environment);
            paths.is_ok_and(|paths| !paths.iter().any(|path| path.starts_with("_renderers/")))
        };

        !sls.sls.is_empty()
            && !self.0.is_pillar.load(Ordering::Relaxed)
            && !self.option("renderer").as_str().is_some_and(|default| default.starts_with(pipe))
            && !renderer_names(pipe).all(is_known)
            && self.tree().environments().iter().all(lacks_renderers)
    }

    /// Returns whether a state module that is not built in may react to `watch`.
    pub(crate) fn reacts_to_watch(&self, module: &str) -> bool {
        self.0.host.reacts_to_watch(module)
    }
}

/// Registers each Salt filter that is not built in ([`FOREIGN_FILTERS`]) as a call into stock Salt.
/// Such a filter fails if stock Salt is not available.
pub(super) fn add_filters(environment: &mut Environment<'_>) {
    for name in FOREIGN_FILTERS {
        environment.add_filter(name, move |mut values: Rest<Value>, named: Kwargs| {
            values.push(named.into());
            call_filter(name, &values)
        });
    }
}

/// Runs the filter `name` in stock Salt. `values` are the filtered value and the filter's
/// arguments. Fails if stock Salt is not available.
pub(super) fn call_filter(name: &str, values: &[Value]) -> Result<Value, minijinja::Error> {
    let host = current_host()?;
    let function = format!("__filter__.{name}");
    if !host.has_function(&function) {
        return Err(
            Error::not_built_in(Feature::Other, format!("the filter '{name}'")).into_jinja()
        );
    }

    let returned = host.call(invocation(function, values)).map_err(Error::into_jinja)?;
    let result = from_json(&returned, /* ordered */ false);
    secrets::track_derived(None, values, &result);
    Ok(result)
}

/// Returns the call of `function` with minijinja's argument list `values`.
pub(super) fn invocation(function: String, values: &[Value]) -> Invocation {
    let given = Arguments::from_values(values);
    let arguments = given.positional.iter().map(to_json).collect();
    let keywords =
        given.keywords.iter().map(|(name, value)| (name.clone(), to_json(value))).collect();
    Invocation { function, arguments, keywords }
}
