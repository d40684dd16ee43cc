//! The `npm.*` states and functions, which manage the packages of Node.js, either for the whole
//! host or in the directory of a project.
//!
//! A project's `package.json` and `.npmrc` can name programs. Root therefore does not run npm in a
//! directory that another user can change.

use crate::host::{cannot, without_password};
use crate::pending_step::PendingStep;
use crate::{
    Access, Args, ArgumentError, CheckOutcome, CheckResult, Function, FunctionError,
    FunctionResult, Host, HostMut, Program, StateFunction, StateResult, parameters, python,
};
use saltern_wire::{Decoder, Value};
use serde_json::json;

pub(crate) const STATES: &[StateFunction] = &[
    StateFunction::new("npm.bootstrap", parameters!("name, user=None, ~silent=True"), bootstrap),
    StateFunction::new(
        "npm.installed",
        parameters!(
            "name, pkgs=None, dir=None, user=None, force_reinstall=False, registry=None, env=None"
        ),
        |host, args| CheckOutcome::or_missing_prerequisite(installed(host, args)),
    ),
    StateFunction::new("npm.removed", parameters!("name, dir=None, user=None"), |host, args| {
        CheckOutcome::or_missing_prerequisite(removed(host, args))
    }),
];

pub(crate) const FUNCTIONS: &[Function] = &[
    Function::writes("npm.install", install),
    Function::reads("npm.list", |host, args| {
        let npm = Npm::new(host, args)?;
        Ok(npm.list(host, args.integer("depth")?, args.non_empty_line("pkg")?)?.into())
    }),
    Function::writes("npm.uninstall", |host, args| {
        Npm::new(host, args)?.uninstall(host, &args.required_text("pkg")?)?;
        Ok(json!(true).into())
    }),
];

/// The entries of a project's directory that can make npm run code.
const PROJECT_CODE: [&str; 3] = ["package.json", ".npmrc", "node_modules"];

/// A runner of npm commands for one project, or for the global packages.
struct Npm(Program);

impl Npm {
    /// Reads the arguments `dir`, `env`, `registry`, and `user` or `runas`.
    fn new(host: &Host, args: &Args) -> Result<Self, ArgumentError> {
        let dir = args.non_empty_line("dir")?;
        let mut program = host
            .tool("npm --json --no-update-notifier")
            .args(dir.is_none().then_some("--global"))
            .uses(dir.iter().flat_map(|_| PROJECT_CODE), Access::Execute)
            .cwd(dir)
            .runas(args.non_empty_line("user")?.or(args.non_empty_line("runas")?));
        program.env.extend(args.texts_by_name("env")?);

        // The URL may contain a password, so it stays off the command line.
        if let Some(registry) = args.non_empty_line("registry")? {
            program = program.env("npm_config_registry", registry);
        }
        Ok(Self(program))
    }

    /// Returns a mapping from the names of the dependencies to their details. A dependency that is
    /// declared but missing has no `version`.
    fn list(
        &self,
        host: &Host,
        depth: Option<u32>,
        package: Option<String>,
    ) -> Result<Value, FunctionError> {
        let depth = depth.map(|depth| format!("--depth={depth}"));
        let output = host.query(&self.0.clone().arg("list").args(depth).arg("--").args(package))?;

        // npm also fails for unmet dependencies, and before the first global package is installed.
        let is_complete = |report: &Value| {
            let code = &report["error"]["code"];
            report["error"].is_null() || code == "ELSPROBLEMS" || code == "ENOENT"
        };
        match parse_report(&output.stdout).filter(is_complete) {
            Some(report) => Ok(report.get("dependencies").cloned().unwrap_or_else(|| json!({}))),
            None => Err(cannot("parse the output of", "npm list")(output.checked()?)),
        }
    }

    /// Installs `packages`, or the project's dependencies if there are none. Returns npm's report,
    /// or its output if that has no report.
    fn install(&self, host: &HostMut, packages: &[String]) -> Result<Value, FunctionError> {
        let paths = packages.iter().map(|package| package.trim_start_matches("file:"));
        let paths = paths.filter(|path| path.starts_with(['/', '.']));
        let install = self.0.clone().args(["install", "--"]).args(packages);

        let output = host.run(&install.uses(paths, Access::ByName))?;

        // On a full disk, npm leaves empty files and exits with 0.
        let is_write_error = |line: &&str| {
            let Some((_, error)) = line.split_once("TAR_ENTRY_ERROR ") else { return false };
            error.starts_with("ENOSPC") || error.ends_with(", write")
        };
        if let Some(line) = output.stderr.lines().find(is_write_error) {
            return Err(cannot("unpack", "a package")(line));
        }

        let output = output.checked()?;
        Ok(parse_report(&output).unwrap_or_else(|| output.into()))
    }

    /// Returns the record of an unfinished installation of `package`, or else of the project.
    fn unfinished(&self, package: Option<&str>) -> PendingStep {
        PendingStep::about(&json!(["npm", self.0.cwd, self.0.runas, package]).to_string())
    }

    /// Installs `packages` for a state. Returns whether any package may have changed.
    fn converge(&self, host: &HostMut, packages: &[String]) -> Result<bool, FunctionError> {
        let unfinished: Vec<PendingStep> = match packages {
            [] => vec![self.unfinished(None)],
            _ => packages.iter().map(|package| self.unfinished(Some(package))).collect(),
        };
        let was_interrupted = unfinished.iter().any(|step| step.is_recorded(host));
        PendingStep::all_during(&unfinished, host, || {
            let report = self.install(host, packages)?;

            // npm counts a package as installed before its scripts have run.
            if was_interrupted {
                host.execute(&self.0.clone().arg("rebuild"))?;
            }

            // These are counts since npm 7, and were lists before.
            let keys = ["added", "changed", "removed", "updated"];
            let has_changes = keys.into_iter().any(|key| python::is_true(&report[key]));
            Ok(has_changes || was_interrupted || report["added"].is_null())
        })
    }

    fn uninstall(&self, host: &HostMut, package: &str) -> Result<(), FunctionError> {
        host.execute(&self.0.clone().args(["uninstall", "--", package]))
    }
}

/// Returns the JSON object at the end of npm's `output`. Scripts may have printed lines before it.
fn parse_report(output: &str) -> Option<Value> {
    let start = output.rfind("\n{").unwrap_or(0);
    let report: Value = Decoder::RETURN.json(&output[start..]).ok()?;
    report.is_object().then_some(report)
}

/// Returns `NAME@VERSION` of the package in `installed` that `wanted` names, with or without its
/// exact version. Returns `None` if there is none, and for a range, a tag, a path or a URL.
fn satisfying(installed: &Value, wanted: &str) -> Option<String> {
    installed.as_object()?.iter().find_map(|(name, details)| {
        let exact = format!("{name}@{}", details["version"].as_str()?);
        (name == wanted || exact == wanted).then_some(exact)
    })
}

fn install(host: &HostMut, args: &Args) -> FunctionResult {
    let packages = args.texts(if args.non_empty("pkg").is_some() { "pkg" } else { "pkgs" })?;
    if packages.is_empty() && args.non_empty("dir").is_none() {
        return Err(ArgumentError("pass pkg, pkgs or dir".into()).into());
    }

    let Npm(program) = Npm::new(host, args)?;
    let npm = Npm(program.args(args.switches(&[("dry_run", "--dry-run")])?));
    Ok(npm.install(host, &packages)?.into())
}

fn installed(host: &Host, args: &Args) -> CheckResult {
    let npm = Npm::new(host, args)?;
    let wanted = match args.non_empty("pkgs") {
        Some(_) => args.texts("pkgs")?,
        None => vec![args.required_text("name")?],
    };
    let is_forced = args.flag("force_reinstall", false)?;
    let present = npm.list(host, Some(0), None)?;

    let mut missing = Vec::new();
    let mut satisfied = Vec::new();
    for package in &wanted {
        let reinstalls = is_forced || npm.unfinished(Some(package)).is_recorded(host);
        match satisfying(&present, package).filter(|_| !reinstalls) {
            Some(exact) => satisfied.push(exact),
            None => missing.push(package.clone()),
        }
    }
    if missing.is_empty() {
        let [wanted, satisfied] = [wanted, satisfied].map(|packages| packages.join(", "));
        return CheckOutcome::in_sync(format!("Package(s) '{wanted}' satisfied by {satisfied}"));
    }

    let shown: Vec<String> = missing.iter().map(|package| without_password(package)).collect();
    let subject = format!("Package(s) '{}'", shown.join(", "));
    let changes = json!({"old": [], "new": shown});
    let predicted = StateResult::new(format!("{subject} are set to be installed"), changes.clone());
    CheckOutcome::needs_change(predicted, move |host| {
        npm.converge(host, &missing)?;
        Ok(StateResult::new(format!("{subject} successfully installed"), changes))
    })
}

fn removed(host: &Host, args: &Args) -> CheckResult {
    let npm = Npm::new(host, args)?;
    let name = args.required_text("name")?;
    let subject = format!("Package '{name}'");
    if npm.list(host, Some(0), None)?.get(&name).is_none() {
        return CheckOutcome::in_sync(format!("{subject} is not installed"));
    }

    let changes = json!({name.as_str(): "Removed"});
    CheckOutcome::known_change(&subject, "removed", changes, move |host| npm.uninstall(host, &name))
}

/// Checks `npm.bootstrap`. It does not ask `npm install --dry-run`, which runs a project's scripts.
fn bootstrap(host: &Host, args: &Args) -> CheckResult {
    let dir = args.required_text("name")?;
    if !dir.starts_with('/') {
        let problem = format!("invalid directory {dir:?}; specify an absolute path");
        return Err(ArgumentError(problem).into());
    }
    let npm = Npm::new(host, &args.clone().with("dir", dir.as_str()))?;

    let changes = json!({dir.as_str(): "Bootstrapped"});
    let predicted = StateResult::new(format!("{dir} is set to be bootstrapped"), changes.clone());
    CheckOutcome::may_change(predicted, move |host| {
        Ok(if npm.converge(host, &[])? {
            StateResult::new("Directory was successfully bootstrapped", changes)
        } else {
            StateResult::unchanged("Directory is already bootstrapped")
        })
    })
}
