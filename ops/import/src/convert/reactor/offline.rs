//! A renderer for reaction files that reads this host's directories, and runs nothing.

use saltern_sls::data::{from_json, map_of};
use saltern_sls::{BASE, Error, ErrorKind, Host, Minion, Renderer, Tree};
use saltern_wire::function::Invocation;
use saltern_wire::id::MASTER_ID;
use saltern_wire::{Map, Value};
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::mpsc::{self, Receiver, Sender};

/// The directories from which templates import, in the order of their priority.
struct Directories {
    roots: Vec<PathBuf>,
    /// The channel to which the path of each file that is read is sent.
    imports: Sender<PathBuf>,
}

/// A host on which every function fails.
struct NoHost;

/// Returns a renderer that gives reaction files the same variables as a master does, and a channel
/// that receives the path of each file that a template imports from `roots`. `options` become the
/// templates' `opts`.
pub(super) fn renderer(roots: Vec<PathBuf>, mut options: Map) -> (Renderer, Receiver<PathBuf>) {
    options.insert("id".into(), MASTER_ID.into());
    options.insert("__role".into(), "master".into());
    let master = Minion {
        grains: map_of([("id", MASTER_ID.into())]),
        pillar: map_of::<&str>([]),
        options: from_json(&options.into(), false),
    };

    let (imports, imported) = mpsc::channel();
    (Renderer::new(Arc::new(Directories { roots, imports }), Arc::new(NoHost), &master), imported)
}

impl Tree for Directories {
    fn environments(&self) -> Vec<String> {
        vec![BASE.into()]
    }

    fn read(&self, _environment: &str, path: &str) -> io::Result<Option<Vec<u8>>> {
        let is_inside = !path.starts_with('/') && path.split('/').all(|part| part != "..");
        let mut candidates = self.roots.iter().map(|root| root.join(path));
        let Some(file) = candidates.find(|file| is_inside && file.is_file()) else {
            return Ok(None);
        };

        self.imports.send(file.clone()).map_err(io::Error::other)?;
        std::fs::read(file).map(Some)
    }

    fn list(&self, _environment: &str) -> io::Result<Vec<String>> {
        Err(io::Error::other("the import does not list the tree"))
    }
}

impl Host for NoHost {
    fn has_function(&self, _function: &str) -> bool {
        true
    }

    fn call(&self, _call: Invocation) -> Result<Value, Error> {
        Err(Error::new(ErrorKind::Offline, "the import runs no function"))
    }

    fn now(&self) -> jiff::ZonedDateTime {
        jiff::ZonedDateTime::default()
    }

    fn random(&self) -> u64 {
        0
    }

    fn log(&self, _level: &str, _message: &str) {}
}
