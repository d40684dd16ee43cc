//! The interface through which functions access the state tree. The caller implements it, because
//! this crate has no access to masters and no template engine.

use crate::limit::{Layer, Unsupported};
use crate::{FunctionError, FunctionResult, Invocation};
use saltern_wire::{Map, Value};
use std::path::PathBuf;

/// A source of `salt://` files, rendered templates and pillar data. Paths are relative to the file
/// root and never contain `..`.
pub trait Tree {
    /// Returns the path of a local copy of a file, or `None` if the environment has no such file.
    ///
    /// Fails if the file cannot be fetched.
    fn file(&self, saltenv: &str, path: &str) -> Result<Option<PathBuf>, FunctionError>;

    /// Returns the permission bits of a file, or `None` if those of the local copy from
    /// [`Tree::file`] apply.
    ///
    /// Fails if the tree cannot be read.
    fn mode(&self, _saltenv: &str, _path: &str) -> Result<Option<u32>, FunctionError> {
        Ok(None)
    }

    /// Lists all entries below `dir` recursively, following symbolic links. Returns `None` if there
    /// is no such directory.
    ///
    /// Fails if the tree cannot be read.
    fn list(&self, saltenv: &str, dir: &str) -> Result<Option<Vec<TreeEntry>>, FunctionError>;

    /// Returns the bytes at `source`, or `None` if the value there is missing or is not binary
    /// data. The arguments of a state are JSON, which cannot hold such data.
    ///
    /// Fails if the pillar cannot be loaded.
    fn binary(&self, _source: BinarySource<'_>) -> Result<Option<Vec<u8>>, FunctionError> {
        Ok(None)
    }

    /// Renders a Jinja template to the text that `file.managed` would write.
    ///
    /// Fails if the template has an error.
    fn render(&self, template: &Template<'_>) -> Result<String, FunctionError>;

    /// Runs an execution function that the tree's implementation provides. Returns `None` if it has
    /// no function of that name.
    ///
    /// States call `pillar.get(key, default=None, delimiter=)`,
    /// `slsutil.serialize(serializer, obj, **options)` and `slsutil.deserialize(serializer, text)`.
    fn call(&self, call: &Invocation) -> Option<FunctionResult>;

    /// Returns the reason why the minion's configuration forbids the execution function
    /// `function`, or `None` if it may run.
    fn refusal(&self, _function: &str) -> Option<String> {
        None
    }

    /// Returns the value of `key` in the minion's configuration, grains or pillar, or `None` if it
    /// is missing. A colon separates the levels of a nested key.
    fn setting(&self, _layer: Layer, _key: &str) -> Option<Value> {
        None
    }

    /// Runs a call of a function such as `sys.doc` in stock Salt, and returns its list or mapping
    /// of functions. Those that cannot be used through the bridge are left out. `of_states` is
    /// whether they are state functions.
    ///
    /// Returns `None` if the bridge is disabled.
    fn describe_salt(
        &self,
        _call: &Invocation,
        _of_states: bool,
    ) -> Option<Result<Value, FunctionError>> {
        None
    }

    /// Runs `call` in stock Salt, because the built-in function lacks a feature that it requests.
    ///
    /// Fails with a message that names the feature if stock Salt is not available or must not run
    /// the call.
    fn call_unsupported(&self, _call: &Invocation, unsupported: &Unsupported) -> FunctionResult {
        Err(FunctionError::Failed(format!("{} is not built in", unsupported.feature)))
    }
}

/// A place from which a state can read data that is not UTF-8.
#[derive(Debug, Clone, Copy)]
pub enum BinarySource<'a> {
    /// The argument `contents` of the running state.
    Contents,
    /// A value of the pillar.
    Pillar {
        /// The key, with `delimiter` between its levels.
        key: &'a str,
        /// The separator of the levels in `key`.
        delimiter: &'a str,
    },
}

/// A file or directory in a listing of the state tree.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct TreeEntry {
    /// The entry's path, relative to the listed directory.
    pub path: String,
    /// Whether the entry is a directory, or a link to a directory.
    pub is_dir: bool,
    /// The link's target, if the entry is a symbolic link that `keep_symlinks` reproduces. The link
    /// may be broken.
    pub link: Option<String>,
}

/// A Jinja template to render, with its variables.
#[derive(Debug, Clone, Copy)]
pub struct Template<'a> {
    /// The template's source text.
    pub text: &'a str,
    /// The template's path in the state tree, if it was read from there.
    pub path: Option<&'a str>,
    /// The Salt environment in which the template's imports are resolved.
    pub saltenv: &'a str,
    /// The template's variables. They override `salt`, `grains`, `pillar`, `opts` and `saltenv`,
    /// which the renderer adds.
    pub context: &'a Map,
    /// Whether the result is run, as a command line or a script.
    pub is_run: bool,
}

/// The [`Tree`] for calls outside a state run. It provides no functions, and every request for a
/// file or template fails.
#[derive(Debug, Clone, Copy)]
pub struct NoTree;

impl NoTree {
    /// Returns the error for a request that needs a state tree.
    fn unavailable(what: &str) -> FunctionError {
        FunctionError::Failed(format!(
            "{what} needs a state tree, which this call does not have; use it in a state instead"
        ))
    }
}

impl Tree for NoTree {
    fn file(&self, _: &str, path: &str) -> Result<Option<PathBuf>, FunctionError> {
        Err(Self::unavailable(&format!("salt://{path}")))
    }

    fn list(&self, _: &str, dir: &str) -> Result<Option<Vec<TreeEntry>>, FunctionError> {
        Err(Self::unavailable(&format!("salt://{dir}")))
    }

    fn render(&self, _: &Template<'_>) -> Result<String, FunctionError> {
        Err(Self::unavailable("A template"))
    }

    fn call(&self, _: &Invocation) -> Option<FunctionResult> {
        None
    }
}

impl dyn Tree {
    /// Returns the pillar value at `key`, whose levels are separated by `delimiter`. Returns `null`
    /// if there is no such value.
    ///
    /// Fails if the tree provides no pillar or the lookup fails.
    pub fn pillar(&self, key: &str, delimiter: &str) -> Result<Value, FunctionError> {
        let keywords = [("default".into(), Value::Null), ("delimiter".into(), delimiter.into())];
        self.call_value("pillar.get", vec![key.into()], Map::from_iter(keywords))
    }

    /// Looks up a setting such as `postgres.port` in the configuration, the grains or the pillar.
    /// Returns `None` if the setting is missing or false by Python's rules, such as an empty
    /// string.
    ///
    /// Fails if `config.option` fails.
    pub fn option(&self, name: &str) -> Result<Option<Value>, FunctionError> {
        let call = Invocation {
            function: "config.option".into(),
            arguments: vec![name.into()],
            keywords: Map::new(),
        };
        Ok(self
            .call(&call)
            .transpose()?
            .map(|returned| returned.value)
            .filter(crate::python::is_true))
    }

    /// Returns the path in a setting such as `hosts.file`, or `default` if the setting is missing.
    ///
    /// Fails if the lookup fails or the setting is not an absolute path.
    pub fn path_option(&self, name: &str, default: &str) -> Result<String, FunctionError> {
        let Some(value) = self.option(name)? else { return Ok(default.into()) };
        value.as_str().filter(|path| path.starts_with('/')).map(str::to_owned).ok_or_else(|| {
            FunctionError::Failed(format!(
                "invalid setting {name}: {value} is not an absolute path; correct it in the \
                 configuration, the grains or the pillar"
            ))
        })
    }

    /// Runs a function through [`Tree::call`] and returns its value.
    ///
    /// Fails if the tree does not provide the function, or if the function fails.
    pub fn call_value(
        &self,
        function: &str,
        arguments: Vec<Value>,
        keywords: Map,
    ) -> Result<Value, FunctionError> {
        let call = Invocation { function: function.into(), arguments, keywords };
        Ok(self.call(&call).ok_or_else(|| NoTree::unavailable(function))??.value)
    }
}
