//! The execution functions `state.*`, and the entry point for direct calls of `pillar.*` and
//! `config.*`.

use super::engine::{Engine, failed};
use super::lock::RunLock;
use super::options::{CallOptions, RunOptions};
use saltern_modules::{self as modules, Args, FunctionResult, Invocation};
use saltern_sls::pillar::RUNNER_FUNCTIONS;
use saltern_sls::run::mask;
use saltern_wire::catalog::{self, Entry, Runner};
use saltern_wire::{Map, Value};

impl Engine {
    /// Runs an execution function with access to the state tree and pillar.
    ///
    /// Fails if the function is unknown, its arguments are invalid, or it fails. As in Salt, a
    /// state tree that does not compile is reported in an `Ok` value with a non-zero return code.
    pub fn call(&self, call: &Invocation) -> FunctionResult {
        // Functions that the engine does not implement go to the modules.
        let entry = catalog::find(&call.function);
        let Some(entry) = entry.filter(|entry| entry.runner == Runner::Engine) else {
            // Pass the minion's own `saltenv` as the default for a call that names none.
            let mut call = call.clone();
            if entry.is_some_and(|entry| entry.has_parameter("saltenv")) {
                call.keywords.insert("__env__".into(), self.run_context.environment().into());
            }
            let sources = saltern_wire::live::sources_of(&call.function);
            return self.showing(sources, || modules::call_directly(&self.host, &call));
        };

        if let Some(verb) = entry.name.strip_prefix("state.")
            && verb.starts_with("show_")
        {
            return self.show_rendered(verb, entry, call);
        }

        let args = Args::bind(entry.parameters, &call.arguments, &call.keywords)?;

        // Only a direct call gets here, so no state or template can replace the minion's program
        // or run a cloud driver.
        match entry.name {
            saltern_wire::binary::UPGRADE => return self.upgrade(&args),
            saltern_wire::cloud::driver::INSPECT => return self.inspect_machines(&args),
            saltern_wire::cloud::driver::CHANGE => return self.change_machines(&args),
            _ => {}
        }

        // These functions have arguments with the names of run options, but with other meanings.
        let has_own_meanings = entry.name == "pillar.filter_by"
            || entry.name == "sdb.get"
            || entry.name.starts_with("slsutil.")
            || entry.name.starts_with("publish.")
            || RUNNER_FUNCTIONS.contains(&entry.name)
            || entry.name.starts_with("event.");
        let options =
            if has_own_meanings { CallOptions::default() } else { CallOptions::parse(&args)? };
        self.run_context.template_data.adopt_call_options(&options);
        if matches!(entry.name, "pillar.items" | "pillar.data") && args.rest().is_empty() {
            self.choose_environment_of_pillar_items(&options);
        }
        if let Some(result) = modules::limits::divert(&self.host, call) {
            return result;
        }

        match call.function.strip_prefix("state.") {
            // A concurrent run waits for no other run, so Salt reports none.
            Some("running") if args.flag("concurrent", false)? => {
                Ok(Value::Array(Vec::new()).into())
            }
            Some("running") => {
                Ok(Value::from_iter(RunLock::holder(&self.data_dir).map_err(failed)?).into())
            }

            // Compare a dry run of Saltern with a dry run of stock Salt.
            Some("shadow") => self.shadow(&args),
            // Run the checks in the state tree's test files against this host.
            Some("check") => self.run_checks(&args),
            Some("sls_exists" | "id_exists") => {
                let result = self.run_context.test_existence(call);
                self.run_context.log_warnings();
                result
            }
            Some("low") => self.run_low(&args, call),
            // No run caches its rendered states, so there are no files to remove.
            Some("clear_cache") => Ok(Value::Array(Vec::new()).into()),
            Some("disable") => self.set_disabled(&args, true),
            Some("enable") => self.set_disabled(&args, false),
            Some("list_disabled") => Ok(self.list_disabled().into()),
            Some("list_owed") => self.list_owed(),
            Some("list_undoable") => self.list_undoable(),
            Some("dismiss_owed") => self.dismiss_owed(&args),
            Some("request") => self.request(&RunOptions::parse("request", &args, options)?),
            Some("check_request") => self.check_request(&args),
            Some("clear_request") => self.clear_request(&args),
            Some("run_request") => self.run_request(&args),
            Some(verb) => self.run_states(&RunOptions::parse(verb, &args, options)?).result,
            // Functions such as `pillar.items` mask their values unless `unmask` is set.
            None => {
                let mut returned = modules::call(&self.host, call)?;
                self.run_context.log_warnings();

                // Templates and states go on with the empty result, but a direct call has failed.
                let is_denied = self.run_context.has_denied_publish.take();
                if is_denied && entry.name.starts_with("publish.") {
                    returned.retcode = 1;
                }

                let is_shown = match entry.name {
                    "pillar.keys" | "pillar.ls" | "pillar.obfuscate" => true,
                    "pillar.raw" => args.flag("unmask", true)?,
                    name if self.shows_pillar(name) => {
                        !entry.has_parameter("unmask") || args.flag("unmask", true)?
                    }
                    "pillar.items" | "pillar.data" if args.rest().is_empty() => {
                        args.flag("unmask", self.run_context.option("pillar_mask_output") == false)?
                    }
                    _ => !entry.has_parameter("unmask") || args.flag("unmask", false)?,
                };
                if !is_shown {
                    mask(&mut returned.value);
                }
                Ok(returned)
            }
        }
    }

    /// Returns whether a direct call of `function` returns the pillar with its secrets unmasked.
    /// `pillar.*` does so over SSH, where the result goes only to the operator, who already has the
    /// pillar and its keys.
    pub(super) fn shows_pillar(&self, function: &str) -> bool {
        function.starts_with("pillar.") && self.run_context.is_over_ssh()
    }

    /// Runs `call`, a call of `state.<verb>` such as `state.show_sls`. `entry` describes that
    /// function in the catalog. As in Salt, unknown keywords are accepted. `queue` has no effect,
    /// because these functions can run during a state run.
    fn show_rendered(&self, verb: &str, entry: &Entry, call: &Invocation) -> FunctionResult {
        // These functions do not support `strict`. Pass it to `Args::bind`, which refuses it,
        // instead of ignoring it like other unknown keywords.
        let (declared, others): (Map, Map) =
            call.keywords.clone().into_iter().partition(|(name, _)| {
                entry.has_parameter(name) || name.starts_with("__") || name == "strict"
            });
        let args = Args::bind(entry.parameters, &call.arguments, &declared)?;

        // This also refuses the keywords that only Salt obeys, such as `localconfig`.
        CallOptions::parse(&Args::bind(catalog::ANYTHING, &[], &others)?)?;
        for name in others.keys() {
            self.run_context.notes.add_mistake(format!(
                "state.{verb} has no argument '{name}', so it is ignored; correct or remove it"
            ));
        }

        let options = CallOptions::parse(&args)?;
        self.run_context.template_data.adopt_call_options(&options);
        self.run_states(&RunOptions::parse(verb, &args, options)?).result
    }

    /// Applies Salt's rule for `pillar.items`: `saltenv` selects the pillar environment only if the
    /// minion itself has `pillarenv_from_saltenv`, and not because of the cluster's setting.
    fn choose_environment_of_pillar_items(&self, options: &CallOptions) {
        let run_context = &self.run_context;
        let saltenv = run_context.option("saltenv");
        run_context.template_data.set_option("saltenv", Value::Null);
        if run_context.option("pillarenv_from_saltenv") == true && options.pillarenv.is_none() {
            run_context.template_data.set_option("pillarenv", saltenv);
        }
    }
}
