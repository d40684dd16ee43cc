//! The functions `state.sls_exists` and `state.id_exists`, which templates may call too.
//!
//! **Invariant.** `false` means that Salt would not find or render the SLS either. If the SLS needs
//! a feature that is not built in, or a file cannot be fetched, the function fails instead.

use super::engine::{RunContext, failed};
use saltern_modules::{Args, FunctionError, FunctionResult, Invocation};
use saltern_sls::compile::High;
use saltern_sls::top::SlsSelection;
use saltern_sls::{Error, ErrorKind};
use saltern_wire::{Value, catalog};

/// The maximum number of calls that may be nested in each other's templates. Each renders whole
/// files on the stack, and a template can compute a new name for every level.
const DEPTH_MAX: usize = 16;

impl RunContext {
    /// Runs `state.sls_exists` or `state.id_exists`.
    ///
    /// Fails if an argument is invalid, if the pillar or a file cannot be loaded, or if an SLS
    /// needs stock Salt. `state.id_exists` also fails if an SLS is missing or broken.
    pub(super) fn test_existence(&self, call: &Invocation) -> FunctionResult {
        let function = call.function.as_str();
        let parameters = catalog::parameters_of(function).unwrap_or_default();
        let args = Args::bind(parameters, &call.arguments, &call.keywords)?;
        self.require_current_pillar(function, &args)?;
        self.answers.note_dependency();

        let environment = args.text("saltenv")?.unwrap_or_else(|| self.environment());
        let names = args.texts("mods")?.join(",");
        let tested = (environment.clone(), names.clone());
        let in_progress = &self.template_data.tested_sls;

        // An SLS that tests its own existence does exist. The outer call finds out whether it
        // renders.
        let is_repeated = in_progress.borrow().contains(&tested);
        if is_repeated && function == "state.sls_exists" {
            return Ok(Value::from(true).into());
        }
        if is_repeated {
            return Err(failed(format!(
                "{function} calls itself through the templates of '{names}'; remove the call"
            )));
        }
        if in_progress.borrow().len() >= DEPTH_MAX {
            return Err(failed(format!(
                "{function} is nested more than {DEPTH_MAX} levels deep at '{names}'; remove one \
                 of the calls"
            )));
        }

        in_progress.borrow_mut().push(tested);
        let gathered = self.gather_sls(&environment, &names);
        in_progress.borrow_mut().pop();

        if function == "state.id_exists" {
            let low = gathered?.and_then(High::compile).map_err(|errors| failed(lines(&errors)))?;
            let ids = args.texts("ids")?.join(",");
            let exists = |id: &str| low.states().any(|state| state.id == id.trim());
            return Ok(Value::from(ids.split(',').all(exists)).into());
        }

        let Err(errors) = gathered?.and_then(High::show) else {
            return Ok(Value::from(true).into());
        };
        if errors.iter().any(Error::needs_bridge) {
            return Err(failed(lines(&errors)));
        }

        // The error for a missing SLS has a location only if another SLS includes the missing one.
        let is_absent =
            |error: &Error| error.kind == ErrorKind::MissingSls && error.location.file.is_empty();
        if let Some(error) = errors.iter().find(|error| !is_absent(error)) {
            self.notes.warn(format!(
                "state.sls_exists returned False for '{names}', which does not render: {error}"
            ));
        }
        Ok(Value::from(false).into())
    }

    /// Fails unless `args` ask for the pillar that this call has loaded. Only a direct call can
    /// choose another one.
    fn require_current_pillar(&self, function: &str, args: &Args) -> Result<(), FunctionError> {
        if self.template_data.is_rendering_pillar.get() {
            return Err(failed(format!(
                "{function} needs the pillar, so a template of the pillar cannot call it; remove \
                 the call"
            )));
        }

        let has_other_environment =
            args.text("pillarenv")?.is_some_and(|name| self.option("pillarenv") != name);
        let has_other_data = args.get("pillar").is_some()
            && args.mapping("pillar")? != *self.template_data.pillar_override.borrow();
        if has_other_environment || has_other_data {
            return Err(failed(format!(
                "in a template or a state, {function} uses the pillar of the run; remove the \
                 arguments pillar and pillarenv"
            )));
        }
        Ok(())
    }

    /// Renders the SLS files with the comma-separated `names`. The inner result has their errors.
    ///
    /// Fails if the pillar or a file cannot be loaded.
    fn gather_sls(
        &self,
        environment: &str,
        names: &str,
    ) -> Result<Result<High, Vec<Error>>, FunctionError> {
        let renderer = self.renderer()?;
        let mut selection = Vec::new();
        for name in names.split(',').map(str::trim) {
            // The renderer would report a file that cannot be read as a broken one.
            self.files().read_sls(environment, name).map_err(failed)?;
            selection.push(SlsSelection {
                environment: environment.into(),
                sls: name.into(),
                ..SlsSelection::default()
            });
        }

        let gathered = High::gather(&renderer, &selection);
        match self.remote.as_ref().and_then(|remote| remote.failure()) {
            Some(failure) => Err(failed(failure)),
            None => Ok(gathered),
        }
    }
}

/// Returns the messages of `errors`, one on each line.
fn lines(errors: &[Error]) -> String {
    errors.iter().map(ToString::to_string).collect::<Vec<_>>().join("\n")
}
