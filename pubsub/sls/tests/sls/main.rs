//! Tests of the SLS engine on file trees in memory. They check the locations in error messages, and
//! behaviour that the cases recorded from stock Salt do not cover.
//!
//! The comparisons of states with stock Salt need real execution functions, so they are in the
//! minion's tests.

mod databases;
mod encodings;
mod environments;
mod errors;
mod file_tree;
mod fuzz;
mod guard;
mod hostile;
mod long;
mod printed_grains;
mod public_trees;
mod reactions;
mod secrets;
mod template_warnings;
mod templates;
mod tolerated;

use saltern_sls::compile::{High, Low};
use saltern_sls::data::from_json;
use saltern_sls::secrets::Secrets;
use saltern_sls::top::{self, TOP_FILE};
use saltern_sls::{BASE, Decrypt, DecryptError, Host, Minion, Renderer, Tree};
use saltern_wire::function::Invocation;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

/// A file tree in memory with only the `base` environment. Maps each path to the file's text.
struct MemoryFiles(BTreeMap<String, String>);

impl Tree for MemoryFiles {
    fn environments(&self) -> Vec<String> {
        vec![BASE.into()]
    }

    fn read(&self, _: &str, path: &str) -> io::Result<Option<Vec<u8>>> {
        Ok(self.0.get(path).cloned().map(String::into_bytes))
    }

    fn list(&self, _: &str) -> io::Result<Vec<String>> {
        Ok(self.0.keys().cloned().collect())
    }
}

/// A template host without execution functions. Its clock is fixed at the Unix epoch, and its
/// random numbers are always 0.
#[derive(Default)]
struct StubTemplateHost(Secrets);

impl Host for StubTemplateHost {
    fn has_function(&self, _: &str) -> bool {
        false
    }

    fn call(&self, call: Invocation) -> Result<Value, saltern_sls::Error> {
        Err(saltern_sls::Error::other(call.function))
    }

    fn now(&self) -> jiff::ZonedDateTime {
        jiff::ZonedDateTime::default()
    }

    fn random(&self) -> u64 {
        0
    }

    fn log(&self, _: &str, _: &str) {}

    fn secrets(&self) -> Option<&Secrets> {
        Some(&self.0)
    }

    fn decrypter(&self) -> Option<&dyn Decrypt> {
        Some(self)
    }
}

/// A fake cipher. A PGP message decrypts to its body in upper case, and a SOPS file to itself.
impl Decrypt for StubTemplateHost {
    fn gpg(&self, message: &str) -> Result<Vec<u8>, DecryptError> {
        Ok(message.split("-----").nth(2).unwrap_or_default().trim().to_uppercase().into())
    }

    fn sops(&self, file: &str) -> Result<Vec<u8>, DecryptError> {
        Ok(file.into())
    }
}

/// Builds a renderer for the minion `web-1` from `files`, given as (path, text) pairs.
///
/// The top file assigns `a.sls` to every minion, unless `files` contains its own top file.
fn renderer(files: &[(&str, &str)]) -> Renderer {
    let files = [(TOP_FILE, "base: {'*': [a]}")]
        .iter()
        .chain(files)
        .map(|(path, text)| (path.to_string(), text.to_string()));
    let options = json!({"id": "web-1", "nodegroups": {"loop": "N@loop"}});
    let [grains, pillar, options] =
        [json!({}), json!({"password": "hunter2"}), options].map(|map| from_json(&map, true));
    Renderer::new(
        Arc::new(MemoryFiles(files.collect())),
        Arc::new(StubTemplateHost::default()),
        &Minion { grains, pillar, options },
    )
}

/// Compiles the highstate of `files`, given as (path, text) pairs. Fails with the text of all
/// rendering or compilation errors.
fn compile(files: &[(&str, &str)]) -> Result<Low, String> {
    let renderer = renderer(files);
    let selected = top::select(&renderer, TOP_FILE, None).map_err(|error| error.to_string())?;
    High::gather(&renderer, &selected)
        .and_then(High::compile)
        .map_err(|errors| errors.iter().map(|error| format!("{error}\n")).collect())
}
