//! The `pip.*` and `virtualenv.*` functions and states, which manage Python packages and virtual
//! environments.
//!
//! This module leaves the evaluation of versions, markers and requirements files to pip. Unless the
//! list of installed packages is enough to decide, a check runs `pip install --dry-run` to learn
//! what would be installed. The reported changes are the difference between the installed packages
//! before and after.
//!
//! During a dry run, pip may download a source package and run its build script. `--dry-run` needs
//! pip 22.2 or newer. With an older pip, the check can only report that the state may change
//! something.

mod functions;
pub(crate) mod requirements;
mod states;
pub(crate) mod virtualenv;

pub(crate) use functions::FUNCTIONS;
pub(crate) use states::STATES;

use crate::host::cannot;
use crate::limit::COMMAND_ARGUMENTS;
use crate::{Access, Args, ArgumentError, FunctionError, Host, Limit, Program};
use saltern_wire::{Decoder, Value};
use std::collections::BTreeMap;

/// The features of Salt's `pip` and `virtualenv` modules that are not built in.
pub(crate) const LIMITS: &[Limit] = &[
    Limit::check(|query| {
        let mut names = query.args.keywords().keys().filter(|name| *name != "group");
        let is_for_command = |name: &str| name == "env" || COMMAND_ARGUMENTS.contains(&name);
        let name = names.find(|name| is_for_command(name) && query.text(name).is_some())?;
        Some(format!("the argument '{name}' of {}", query.function))
    })
    .of_states(&["pip.installed", "virtualenv.managed"]),
    Limit::arguments(&["symlinks", "upgrade", "pip"]).of_states(&["virtualenv.managed"]),
];

/// Python package versions by package name.
type Packages = BTreeMap<String, String>;

/// The parameters that are passed to pip in environment variables, with the names of those
/// variables. They are URLs that may contain a password, so they must stay off the command line.
const ENV_PARAMETERS: [(&str, &str); 3] = [
    ("index_url", "PIP_INDEX_URL"),
    ("extra_index_url", "PIP_EXTRA_INDEX_URL"),
    ("proxy", "PIP_PROXY"),
];

/// The parameters that may name a local file or directory, separated by spaces.
const PATH_PARAMETERS: &str = "cache_dir cert download_cache editable find_links log pip_cache_dir \
                     pip_download_cache source target";

/// A runner of pip commands for one Python environment.
#[derive(Clone)]
struct Pip {
    /// The base command, without a subcommand.
    program: Program,
    /// The directory to install into instead of the environment (`--target`).
    target: Option<String>,
}

impl Pip {
    /// Creates a pip runner with the environment, user and working directory in `args`.
    ///
    /// `bin_env` is the path of a virtual environment, a pip executable or a Python executable.
    /// Without it, the host's `python3` is used. Fails if it is none of these.
    fn new(host: &Host, bin_env: Option<String>, args: &Args) -> Result<Self, FunctionError> {
        let mut program = match bin_env {
            None => host.tool("python3 -m pip"),
            Some(path) => {
                // Recognize an executable by its name without the version, as in `pip3.11`.
                let file =
                    path.rsplit('/').next().filter(|_| !host.is_dir(&path)).unwrap_or_default();
                match file.trim_end_matches(|c: char| c.is_ascii_digit() || ".-".contains(c)) {
                    "pip" => Program::new(path),
                    "python" | "pypy" => Program::new(path).args(["-m", "pip"]),
                    _ if path.starts_with('/') => {
                        Program::new(format!("{path}/bin/python")).args(["-m", "pip"])
                    }
                    _ => {
                        return Err(ArgumentError(format!(
                            "invalid bin_env {path}; specify a pip or Python executable, or the \
                             absolute path of a virtual environment"
                        ))
                        .into());
                    }
                }
            }
        };

        // Pass the arguments that pip reads from environment variables.
        for (name, variable) in
            ENV_PARAMETERS.into_iter().filter(|(name, _)| args.get(name).is_some())
        {
            program = program.env(variable, args.items(name)?.join(" "));
        }

        for (name, value) in args.texts_by_name("env_vars")? {
            program = program.env(name, value);
        }

        // Declare the local paths, so that pip is not run if one of them leads through a symlink
        // that another user could have planted.
        for name in PATH_PARAMETERS.split_whitespace() {
            program = program.uses(args.texts(name)?, Access::ByName);
        }

        program = program.uses(args.items("requirements")?, Access::ByName);
        if args.non_empty("cwd").is_some() {
            // `python -m pip` looks for pip in the working directory first.
            program = program.uses(["pip"], Access::Execute);
        }

        let program = program
            .args(["--disable-pip-version-check", "--no-input"])
            .args(args.texts("global_options")?);
        let program = Program { group: args.non_empty_line("group")?, ..program };
        Ok(Self {
            program: program.runas(args.non_empty_line("user")?).cwd(args.non_empty_line("cwd")?),
            target: args.non_empty_line("target")?,
        })
    }

    /// Creates a pip runner for the environment in the `bin_env` or `pip_bin` argument.
    fn from_args(host: &Host, args: &Args) -> Result<Self, FunctionError> {
        Self::new(host, args.non_empty_line("bin_env")?.or(args.non_empty_line("pip_bin")?), args)
    }

    /// Builds a pip command from `words`, which are separated by spaces.
    fn command(&self, words: &str) -> Program {
        self.program.clone().args(words.split(' '))
    }

    /// Returns the installed packages, from `pip list`.
    fn installed(&self, host: &Host) -> Result<Packages, FunctionError> {
        let list = self
            .command("list --format=json")
            .args(self.target.iter().map(|dir| format!("--path={dir}")));
        Ok(packages_from_json(&parse(&host.output(&list)?)?, "/name", "/version"))
    }
}

/// Parses pip's JSON output.
fn parse(output: &str) -> Result<Value, FunctionError> {
    Decoder::RETURN.json(output).map_err(cannot("parse the output of", "pip"))
}

/// Collects the packages in the JSON array `list`. `name` and `version` are JSON pointers to those
/// fields in each item.
fn packages_from_json(list: &Value, name: &str, version: &str) -> Packages {
    let text = |item: &Value, pointer| Some(item.pointer(pointer)?.as_str()?.to_owned());
    list.as_array()
        .into_iter()
        .flatten()
        .filter_map(|item| text(item, name).zip(text(item, version)))
        .collect()
}

/// Returns the version of the package `name`. Names are compared ignoring case and the choice of
/// `-`, `_` or `.`, following PEP 503.
fn version_of<'a>(packages: &'a Packages, name: &str) -> Option<&'a str> {
    let normalize = |name: &str| name.trim().to_lowercase().replace(['_', '.'], "-");
    packages
        .iter()
        .find(|(known, _)| normalize(known) == normalize(name))
        .map(|(_, version)| version.as_str())
}

/// Returns `name==version` for each of `packages` that `other` lacks or has in a different version.
fn packages_not_in(packages: &Packages, other: &Packages) -> Vec<String> {
    let differing = packages.iter().filter(|(name, version)| other.get(*name) != Some(version));
    differing.map(|(name, version)| format!("{name}=={version}")).collect()
}
