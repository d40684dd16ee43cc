//! `pip.*` and `virtualenv.*`: Python packages, and the environments that hold them.
//!
//! pip itself judges versions, markers and requirements files: a look asks it what it would install
//! (`--dry-run`, pip 22.2 and newer), unless the list of installed packages answers already.
//! Changes are the difference of that list before and after.
//!
//! **Caveats.** For a dry run pip may download a source package and run its build script. With an
//! older pip the state *may run*.

mod functions;
pub(crate) mod requirements;
mod states;
pub(crate) mod virtualenv;

pub(crate) use functions::FUNCTIONS;
pub(crate) use states::STATES;

use crate::host::cannot;
use crate::{Access, Args, ArgumentError, FunctionError, Host, Program};
use saltern_wire::Value;
use std::collections::BTreeMap;

/// Versions by the name of their package.
type Packages = BTreeMap<String, String>;

/// Parameters that reach pip as variables, because a URL may hold a password.
const VARIABLES: [(&str, &str); 3] = [
    ("index_url", "PIP_INDEX_URL"),
    ("extra_index_url", "PIP_EXTRA_INDEX_URL"),
    ("proxy", "PIP_PROXY"),
];

/// Parameters that may name a local file or directory.
const PATHS: &str = "cache_dir cert download_cache editable find_links log pip_cache_dir \
                     pip_download_cache source target";

/// The pip of one Python environment.
#[derive(Clone)]
struct Pip {
    program: Program,
    /// The directory that it installs into, instead of the environment.
    target: Option<String>,
}

impl Pip {
    /// `bin_env` is a virtual environment, a pip or a Python; without it, the host's `python3`.
    fn new(host: &Host, bin_env: Option<String>, args: &Args) -> Result<Self, FunctionError> {
        let mut program = match bin_env {
            None => host.tool("python3 -m pip"),
            Some(path) => {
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
                            "{path} is neither a pip, a Python nor an absolute path"
                        ))
                        .into());
                    }
                }
            }
        };

        for (name, variable) in VARIABLES.into_iter().filter(|(name, _)| args.get(name).is_some()) {
            program = program.env(variable, args.items(name)?.join(" "));
        }

        for (name, value) in args.texts_by_name("env_vars")? {
            program = program.env(name, value);
        }

        for name in PATHS.split_whitespace() {
            program = program.uses(args.texts(name)?, Access::ByName);
        }

        program = program.uses(args.items("requirements")?, Access::ByName);
        if args.filled("cwd").is_some() {
            // `python -m pip` looks for pip in the working directory first.
            program = program.uses(["pip"], Access::Execute);
        }

        let program = program
            .args(["--disable-pip-version-check", "--no-input"])
            .args(args.texts("global_options")?);
        Ok(Self {
            program: program.runas(args.filled_line("user")?).cwd(args.filled_line("cwd")?),
            target: args.filled_line("target")?,
        })
    }

    /// The one that `bin_env` or `pip_bin` names.
    fn of(host: &Host, args: &Args) -> Result<Self, FunctionError> {
        Self::new(host, args.filled_line("bin_env")?.or(args.filled_line("pip_bin")?), args)
    }

    fn command(&self, words: &str) -> Program {
        self.program.clone().args(words.split(' '))
    }

    fn installed(&self, host: &Host) -> Result<Packages, FunctionError> {
        let list = self
            .command("list --format=json")
            .args(self.target.iter().map(|dir| format!("--path={dir}")));
        Ok(packages(&parse(&host.output(&list)?)?, "/name", "/version"))
    }
}

fn parse(output: &str) -> Result<Value, FunctionError> {
    serde_json::from_str(output).map_err(cannot("read the answer of", "pip"))
}

/// Of each item of a list, the texts at two JSON pointers.
fn packages(list: &Value, name: &str, version: &str) -> Packages {
    let text = |item: &Value, pointer| Some(item.pointer(pointer)?.as_str()?.to_owned());
    list.as_array()
        .into_iter()
        .flatten()
        .filter_map(|item| text(item, name).zip(text(item, version)))
        .collect()
}

/// The version of a package, whose name is compared as PEP 503 says.
fn version_of<'a>(packages: &'a Packages, name: &str) -> Option<&'a str> {
    let normal = |name: &str| name.trim().to_lowercase().replace(['_', '.'], "-");
    packages
        .iter()
        .find(|(known, _)| normal(known) == normal(name))
        .map(|(_, version)| version.as_str())
}

/// `name==version` of what `packages` has and `other` has not.
fn beyond(packages: &Packages, other: &Packages) -> Vec<String> {
    let own = packages.iter().filter(|(name, version)| other.get(*name) != Some(version));
    own.map(|(name, version)| format!("{name}=={version}")).collect()
}
