//! What functions need of the state tree. The caller supplies it: this crate knows neither masters
//! nor templates.

use crate::{FunctionError, Invocation, Outcomes};
use saltern_wire::{Map, Value};
use std::path::PathBuf;

/// `salt://` files, templates and pillar. Paths are relative to the file root, and hold no `..`.
pub trait Tree {
    /// Where the content of a file lies on this machine; `None` if the environment has no such
    /// file.
    fn file(&self, saltenv: &str, path: &str) -> Result<Option<PathBuf>, FunctionError>;

    /// The permission bits of a file, where they are not those of [`Tree::file`].
    fn mode(&self, _saltenv: &str, _path: &str) -> Result<Option<u32>, FunctionError> {
        Ok(None)
    }

    /// Everything below a directory, at any depth and through links, by its path from there; `None`
    /// if there is no such directory.
    fn list(&self, saltenv: &str, dir: &str) -> Result<Option<Vec<TreeEntry>>, FunctionError>;

    /// The text of a Jinja template, as `file.managed` writes it.
    fn render(&self, template: &Template<'_>) -> Result<String, FunctionError>;

    /// Runs a function of the caller; `None` if it has none of that name. States ask for
    /// `pillar.get(key, default=None, delimiter=)`, `slsutil.serialize(serializer, obj, **options)`
    /// and `slsutil.deserialize(serializer, text)`.
    fn call(&self, call: &Invocation) -> Option<Outcomes>;
}

/// A file or directory of the tree.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct TreeEntry {
    /// Its path from the directory that was listed.
    pub path: String,
    /// Whether it is a directory, or a link to one.
    pub is_dir: bool,
    /// Its target, if it is a symbolic link.
    pub link: Option<String>,
}

/// A template to render.
#[derive(Debug, Clone, Copy)]
pub struct Template<'a> {
    /// Its text.
    pub text: &'a str,
    /// Its path in the tree, if it came from there.
    pub path: Option<&'a str>,
    /// The environment of its imports.
    pub saltenv: &'a str,
    /// Its variables. They win over `salt`, `grains`, `pillar`, `opts` and `saltenv`, which the
    /// caller adds.
    pub context: &'a Map,
}

/// The tree of a call that is no part of a state run: it has nothing.
#[derive(Debug, Clone, Copy)]
pub struct NoTree;

impl NoTree {
    fn lacks(what: &str) -> FunctionError {
        FunctionError::Failed(format!(
            "{what} needs a state tree, and this call has none: use it in a state"
        ))
    }
}

impl Tree for NoTree {
    fn file(&self, _: &str, path: &str) -> Result<Option<PathBuf>, FunctionError> {
        Err(Self::lacks(&format!("salt://{path}")))
    }

    fn list(&self, _: &str, dir: &str) -> Result<Option<Vec<TreeEntry>>, FunctionError> {
        Err(Self::lacks(&format!("salt://{dir}")))
    }

    fn render(&self, _: &Template<'_>) -> Result<String, FunctionError> {
        Err(Self::lacks("A template"))
    }

    fn call(&self, _: &Invocation) -> Option<Outcomes> {
        None
    }
}

impl dyn Tree {
    /// A value of the pillar; `null` if it has none.
    pub fn pillar(&self, key: &str, delimiter: &str) -> Result<Value, FunctionError> {
        let keywords = [("default".into(), Value::Null), ("delimiter".into(), delimiter.into())];
        self.ask("pillar.get", vec![key.into()], Map::from_iter(keywords))
    }

    /// A setting such as `postgres.port`, from the configuration, the grains or the pillar; `None`
    /// if it is missing or empty.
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

    /// The value of one of the caller's functions.
    pub fn ask(
        &self,
        function: &str,
        arguments: Vec<Value>,
        keywords: Map,
    ) -> Result<Value, FunctionError> {
        let call = Invocation { function: function.into(), arguments, keywords };
        Ok(self.call(&call).ok_or_else(|| NoTree::lacks(function))??.value)
    }
}
