//! Gives the templates in a worker process access to the master's files, functions and decryption
//! keys.
//!
//! Some data takes far more memory in the master than its encoded message does. The worker checks
//! the size of such data here, before sending it.

use super::link::MasterLink;
use super::protocol::{MasterAccess, TaskInputs, WorkerRequest};
use crate::snapshot::Revisions;
use jiff::ZonedDateTime;
use saltern_bridge::MasterModules;
use saltern_sls::data::{load, pack};
use saltern_sls::databases;
use saltern_sls::secrets::{Secrets, scalar_texts};
use saltern_sls::{
    Decrypt, DecryptError, Host, Minion, RendererFailure, SlsSource, Tree, check_sops_keys,
};
use saltern_system::lock::Mutex;
use saltern_wire::Value;
use saltern_wire::function::Invocation;
use saltern_wire::value::check_depth;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

/// The maximum memory that the data of one message may take in the master, in bytes. This allows
/// half a million values.
const WEIGHT_MAX: usize = 64 << 20;

/// The estimated memory of one JSON value, in bytes, not counting its text.
const VALUE_BYTES: usize = 128;

/// The maximum total size of the strings that templates derive from secrets, in bytes. The search
/// that masks them needs a hundred times as much memory.
const DERIVED_BYTES_MAX: usize = 1 << 20;

/// The maximum number of paths that one rendering may read or look for. It equals the maximum
/// number of files in a tree.
const PATHS_MAX: usize = 100_000;

/// The contents of files by path. `None` records that a file does not exist.
type Contents = BTreeMap<String, Option<Vec<u8>>>;

/// A worker's cache of the pillar files at one set of revisions. Each file is requested from the
/// master only once.
pub(super) struct CachedFiles {
    pub revisions: Revisions,
    master: Arc<dyn MasterAccess>,
    /// The files read so far, by environment.
    contents: Mutex<BTreeMap<String, Contents>>,
}

/// The view of the master that the templates of one task have. It forwards their reads and calls to
/// the master, and records the paths that they use.
pub(super) struct MasterProxy {
    pub secrets: Secrets,
    files: Arc<CachedFiles>,
    host_access: bool,
    bridge: bool,
    /// The secret strings that the master already knew at the start of the task.
    initial_secrets: BTreeSet<String>,
    /// The number of secret strings that the master knows so far.
    reported_count: AtomicUsize,
    link: MasterLink,
    /// The paths that templates have read or looked for, by environment.
    paths: Mutex<BTreeMap<String, BTreeSet<String>>>,
}

/// Estimates the memory that `values` take, in bytes. Fails if they exceed `WEIGHT_MAX` or are
/// nested too deeply.
pub(super) fn weigh<'a>(values: impl Iterator<Item = &'a Value>) -> Result<usize, String> {
    let mut total = 0;
    for value in values {
        check_depth([value]).map_err(|error| error.to_string())?;
        total += weight(value);
    }

    if total > WEIGHT_MAX {
        return Err(format!(
            "the pillar's values exceed the memory limit of {} MiB; serve large data as salt:// \
             files instead",
            WEIGHT_MAX >> 20
        ));
    }
    Ok(total)
}

/// Estimates the memory that `value` and its children take, in bytes.
fn weight(value: &Value) -> usize {
    let within: usize = match value {
        Value::Null | Value::Bool(_) | Value::Number(_) => 0,
        Value::String(text) => text.len(),
        Value::Array(items) => items.iter().map(weight).sum(),
        Value::Object(map) => map.iter().map(|(key, value)| key.len() + weight(value)).sum(),
    };
    VALUE_BYTES + within
}

impl CachedFiles {
    pub(super) fn new(master: Arc<dyn MasterAccess>, revisions: Revisions) -> Self {
        Self { revisions, master, contents: Mutex::default() }
    }
}

impl Tree for CachedFiles {
    fn environments(&self) -> Vec<String> {
        self.revisions.keys().map(ToString::to_string).collect()
    }

    fn read(&self, environment: &str, path: &str) -> io::Result<Option<Vec<u8>>> {
        let mut contents = self.contents.lock();
        if let Some(content) = contents.get(environment).and_then(|files| files.get(path)) {
            return Ok(content.clone());
        }

        let response = self
            .master
            .handle(WorkerRequest::Read { environment: environment.into(), path: path.into() });
        let content = response.map_err(io::Error::other)?.into_bytes();
        contents.entry(environment.into()).or_default().insert(path.into(), content.clone());
        Ok(content)
    }

    fn list(&self, environment: &str) -> io::Result<Vec<String>> {
        if !self.revisions.keys().any(|known| known.as_str() == environment) {
            return Ok(Vec::new());
        }

        let response = self
            .master
            .handle(WorkerRequest::List { environment: environment.into() })
            .map_err(io::Error::other)?;
        Ok(serde_json::from_value(response.into_value())?)
    }
}

impl MasterProxy {
    pub(super) fn new(files: Arc<CachedFiles>, inputs: &TaskInputs) -> Self {
        let secrets = Secrets::default();
        secrets.set_named(inputs.secrets.clone());

        Self {
            link: MasterLink::new(Arc::clone(&files.master)),
            files,
            host_access: inputs.host_access,
            bridge: inputs.bridge,
            initial_secrets: secrets.hidden().into_iter().collect(),
            reported_count: AtomicUsize::new(secrets.len()),
            paths: Mutex::default(),
            secrets,
        }
    }

    /// Sends the master the strings that templates have derived from secrets, so that it masks them
    /// too. Does nothing if there are no new ones. Fails if they are too large.
    pub(super) fn report_derived_secrets(&self) -> Result<(), String> {
        if self.reported_count.load(Ordering::Relaxed) == self.secrets.len() {
            return Ok(());
        }

        let mut derived = self.secrets.hidden();
        derived.retain(|text| !self.initial_secrets.contains(text));

        if derived.iter().map(String::len).sum::<usize>() > DERIVED_BYTES_MAX {
            return Err(format!(
                "the decrypted values and those that template filters derive from secrets exceed \
                 the limit of {DERIVED_BYTES_MAX} bytes; apply filters to the secret alone, not to \
                 a large text that contains it"
            ));
        }

        self.reported_count.store(self.secrets.len(), Ordering::Relaxed);
        self.link.request(WorkerRequest::Hide(derived)).map(drop)
    }

    /// Masks what Python has read from Vault or `sdb` on the master, and so also what templates
    /// derive from it. Without host access, templates run no Python.
    fn fetch_secrets_of_python(&self) -> Result<(), String> {
        if self.host_access {
            let texts = self.link.request(WorkerRequest::Hide(Vec::new()))?;
            self.secrets.hide(serde_json::from_value::<Vec<String>>(texts).unwrap_or_default());
        }
        Ok(())
    }

    /// Takes the paths that templates have read or looked for, by environment. Fails if there are
    /// more than `PATHS_MAX`.
    pub(super) fn take_paths(&self) -> Result<BTreeMap<String, BTreeSet<String>>, String> {
        let paths = std::mem::take(&mut *self.paths.lock());
        if paths.values().map(BTreeSet::len).sum::<usize>() > PATHS_MAX {
            return Err(format!(
                "the pillar templates look up more than the limit of {PATHS_MAX} files; check \
                 their loops for includes and imports"
            ));
        }
        Ok(paths)
    }

    /// Records that a template has used `path`. Returns `true` if this is the first use in this
    /// task.
    fn record_path(&self, environment: &str, path: &str) -> bool {
        self.paths.lock().entry(environment.into()).or_default().insert(path.into())
    }

    /// Has the master render `sls` in Python, for a renderer that is not built in.
    fn render_with_salt(&self, minion: &Minion, sls: &SlsSource<'_>) -> Result<Value, String> {
        let data =
            Box::new([&minion.grains, &minion.pillar, &minion.options, sls.variables].map(pack));
        weigh(data.iter())?;
        self.report_derived_secrets()?;
        let [environment, sls, path, source] =
            [sls.environment, sls.sls, sls.path, sls.source].map(String::from);
        let rendered =
            self.link.request(WorkerRequest::Foreign { environment, sls, path, source, data })?;
        self.fetch_secrets_of_python().map(|()| rendered)
    }
}

impl Tree for MasterProxy {
    fn environments(&self) -> Vec<String> {
        self.files.environments()
    }

    fn read(&self, environment: &str, path: &str) -> io::Result<Option<Vec<u8>>> {
        let content = self.files.read(environment, path)?;
        if self.record_path(environment, path) && content.is_some() && path.ends_with(".sls") {
            self.files.master.begin_sls(path);
        }
        Ok(content)
    }

    fn list(&self, environment: &str) -> io::Result<Vec<String>> {
        self.files.list(environment)
    }
}

impl Host for MasterProxy {
    fn has_function(&self, function: &str) -> bool {
        self.link.has_function(function)
    }

    fn advice_for_missing_function(&self, function: &str) -> Option<String> {
        self.link.advice_for_missing_function(function)
    }

    fn call(&self, call: Invocation) -> Result<Value, saltern_sls::Error> {
        weigh(call.arguments.iter().chain(call.keywords.values()))
            .map_err(saltern_sls::Error::other)?;
        self.report_derived_secrets().map_err(saltern_sls::Error::other)?;

        // The worker must know a secret too, to track what templates derive from it.
        let read = databases::is_function(&call.function).then(|| call.clone());
        let value =
            self.link.request(WorkerRequest::Call(call)).map_err(saltern_sls::Error::other)?;
        if let Some(call) = read {
            self.secrets.hide(databases::secret_texts(&call, &value));
        } else {
            self.fetch_secrets_of_python().map_err(saltern_sls::Error::other)?;
        }
        Ok(value)
    }

    fn render(
        &self,
        minion: &Minion,
        sls: &SlsSource<'_>,
    ) -> Option<Result<Value, RendererFailure>> {
        let is_possible = self.bridge || MasterModules::can_render(sls.source);
        is_possible.then(|| self.render_with_salt(minion, sls).map_err(RendererFailure))
    }

    fn master_option(&self, name: &str) -> Option<Result<Value, saltern_sls::Error>> {
        self.link.option(name)
    }

    fn pillar_root_has(
        &self,
        environment: &str,
        root: &str,
        path: &str,
    ) -> Result<bool, saltern_sls::Error> {
        let [environment, root, path] = [environment, root, path].map(String::from);
        let response = self.link.request(WorkerRequest::RootHas { environment, root, path });
        response.map(|has| has == true).map_err(saltern_sls::Error::other)
    }

    fn now(&self) -> ZonedDateTime {
        self.link.now()
    }

    fn random(&self) -> u64 {
        self.link.random()
    }

    fn log(&self, level: &str, message: &str) {
        self.link.log(level, message, &self.secrets);
    }

    fn secrets(&self) -> Option<&Secrets> {
        Some(&self.secrets)
    }

    fn decrypter(&self) -> Option<&dyn Decrypt> {
        Some(self)
    }

    fn record_import(&self, environment: &str, path: &str) {
        self.record_path(environment, path);
    }
}

impl Decrypt for MasterProxy {
    fn gpg(&self, message: &str) -> Result<Vec<u8>, DecryptError> {
        let response = self
            .files
            .master
            .handle(WorkerRequest::Gpg(message.into()))
            .map_err(DecryptError::Failed)?;
        let plain = response.into_bytes().unwrap_or_default();

        self.secrets.hide(str::from_utf8(&plain).ok().map(|text| text.trim().to_owned()));
        Ok(plain)
    }

    fn sops(&self, file: &str) -> Result<Vec<u8>, DecryptError> {
        if !self.host_access {
            check_sops_keys(file).map_err(|error| DecryptError::Refused(error.to_string()))?;
        }

        let response = self
            .files
            .master
            .handle(WorkerRequest::Sops(file.into()))
            .map_err(DecryptError::Failed)?;
        let plain = response.into_bytes().unwrap_or_default();

        // A file may leave some of its values unencrypted.
        if let Ok(data) = load(&String::from_utf8_lossy(&plain), false) {
            let texts = scalar_texts(&data).into_iter();
            self.secrets.hide(texts.filter(|text| !file.contains(text.as_str())));
        }
        Ok(plain)
    }
}
