//! Runs Python on a master: `ext_pillar` and `master_tops` modules, Python in the pillar tree, and
//! the functions that templates call. The code runs in a helper process, called a bridge.
//!
//! Python has the master's privileges, so code from a published tree runs only if
//! `pillar_host_access` is set. Of the state tree, only the current revision of `base` is loaded.

use futures::FutureExt;
use saltern_bridge::{
    Bridge, HostFunctions, HostPeer, MasterModules, Provider, Request, has_extensions,
};
use saltern_config::pillar::BridgeConfig;
use saltern_fileserver::Files;
use saltern_repository::{RepositoryError, View};
use saltern_sls::data::{from_json, map_of, pairs};
use saltern_sls::{Host, Minion};
use saltern_system::lock::Mutex;
use saltern_wire::Value;
use saltern_wire::files::{Environment, ObjectId, TreeKind};
use saltern_wire::io::Clock;
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::runtime::Handle;

/// The maximum total size of the files in `_modules` and `_utils`, in bytes. They are held in
/// memory, and copied for each process.
const MODULES_BYTES_MAX: u64 = 32 << 20;

/// A pool of Python processes that are reused between renderings. There is at most one process per
/// concurrent rendering.
pub(crate) struct BridgePool {
    config: BridgeConfig,
    clock: Arc<dyn Clock>,
    idle: Mutex<Vec<PooledBridge>>,
    /// The empty set of modules, for a master that may not load those of the state tree.
    pub no_modules: Arc<MasterModules>,
    /// The modules that were read last, with their revision of `base`.
    modules: Mutex<(Option<ObjectId>, Arc<MasterModules>)>,
}

/// The rendering that sends a request.
pub(crate) struct BridgeUser {
    /// A token that all requests of the rendering share, and no others.
    pub token: Arc<()>,
    /// The handler of the calls that Python makes.
    pub host: Arc<dyn Host>,
    pub modules: Arc<MasterModules>,
}

/// A Python process of the pool.
struct PooledBridge {
    bridge: Bridge,
    /// The state tree's custom modules with which this Python process was started.
    modules: Arc<MasterModules>,
    /// The token of the rendering whose data the modules may still hold.
    last_user: Arc<()>,
}

impl BridgePool {
    pub(crate) fn new(config: BridgeConfig, clock: Arc<dyn Clock>) -> Self {
        Self {
            config,
            clock,
            idle: Mutex::default(),
            no_modules: Arc::default(),
            modules: Mutex::default(),
        }
    }

    /// Returns the modules in the current revision of `base`. With a `runtime`, this waits until
    /// the master has that revision.
    ///
    /// Fails if the revision cannot be read, or if the modules are too large.
    pub(crate) fn current_modules(
        &self,
        files: &Files,
        runtime: Option<&Handle>,
    ) -> Result<Arc<MasterModules>, RepositoryError> {
        let base = files.consensus().tables().environment(TreeKind::Files, &Environment::base());
        let commit = base.map(|record| record.current.commit);
        let (cached_commit, cached) = self.modules.lock().clone();
        if commit == cached_commit {
            return Ok(cached);
        }

        let modules = commit.map(|commit| read_modules(files, runtime, commit)).transpose()?;
        let modules = modules.unwrap_or_default();

        // A push that leaves the modules as they are keeps their processes.
        let mut cache = self.modules.lock();
        if *cache.1 != modules {
            cache.1 = Arc::new(modules);
        }
        cache.0 = commit;
        Ok(Arc::clone(&cache.1))
    }

    /// Sends `request` for `minion` to an idle Python process, or to a new one, and returns the
    /// response.
    ///
    /// Fails if only Salt could have the requested module, or if the request fails.
    pub(crate) fn request(
        &self,
        user: BridgeUser,
        minion: &Minion,
        request: &Request<'_>,
    ) -> Result<Value, String> {
        let lacks = |kind| !self.config.enabled && !has_extensions(&self.config.options, kind);
        if (matches!(request, Request::ExtPillar { .. }) && lacks("pillar"))
            || (matches!(request, Request::Top { .. }) && lacks("tops"))
        {
            return Err("this module is not built in on masters; set `salt_bridge: true` on all \
                        masters to run it with stock Salt, or put it into `extension_modules`"
                .into());
        }

        let mut pooled = self.take(&user);
        if !matches!(request, Request::Lacks { .. }) && !Arc::ptr_eq(&pooled.last_user, &user.token)
        {
            // Data that a module has stored in `__context__` may be from a much older rendering.
            pooled.bridge.reset_minion_data();
            pooled.last_user = user.token;
        }

        // Merge the options of the request over the configured ones.
        let configured = from_json(&self.config.options.clone().into(), false);
        let options = map_of(pairs(&configured).into_iter().chain(pairs(&minion.options)));
        let minion = Minion { options, ..minion.clone() };

        let functions = HostFunctions::new(user.host, minion.clone());
        let peer = HostPeer { functions, modules: &user.modules };
        let response = pooled.bridge.request(&minion, request, &peer);
        self.idle.lock().push(pooled);
        response.map_err(|error| error.to_string())
    }

    /// Returns a process with the modules of `user`, and if possible the one that it had before.
    /// Stops the idle processes that have other modules.
    fn take(&self, user: &BridgeUser) -> PooledBridge {
        let mut idle = self.idle.lock();
        let outdated =
            Vec::from_iter(idle.extract_if(.., |one| !Arc::ptr_eq(&one.modules, &user.modules)));
        let reused = match idle.iter().position(|one| Arc::ptr_eq(&one.last_user, &user.token)) {
            Some(index) => Some(idle.remove(index)),
            None => idle.pop(),
        };
        drop(idle);
        drop(outdated);

        reused.unwrap_or_else(|| {
            let settings = saltern_bridge::Settings {
                python: self.config.python.clone(),
                timeout_seconds: self.config.timeout_seconds,
                memory_mib: self.config.memory_mib,
            };
            let provider = Provider::select(self.config.enabled);
            PooledBridge {
                bridge: Bridge::new(provider, settings, self.clock.clone()),
                modules: Arc::clone(&user.modules),
                last_user: Arc::clone(&user.token),
            }
        })
    }
}

/// Reads the modules in the revision `commit` of the state tree.
fn read_modules(
    files: &Files,
    runtime: Option<&Handle>,
    commit: ObjectId,
) -> Result<MasterModules, RepositoryError> {
    let required = files.require(TreeKind::Files, commit);
    let held = match runtime {
        Some(runtime) => Some(runtime.block_on(required)),
        None => required.now_or_never(),
    };
    held.transpose().map_err(|error| RepositoryError::Io(error.to_string()))?;

    let repository = files.repository(TreeKind::Files);
    let view = View::open(Arc::clone(repository), commit)?;
    let mut contents = BTreeMap::new();
    let mut bytes = 0;
    for dir in MasterModules::DIRS {
        for (path, entry) in view.list(dir)?.into_iter().filter(|(_, entry)| entry.kind.is_file()) {
            let infos = repository.infos(&[entry.id])?;
            bytes += infos.iter().flatten().map(|info| info.size).sum::<u64>();
            if bytes > MODULES_BYTES_MAX {
                return Err(RepositoryError::Refused(format!(
                    "_modules and _utils exceed the limit of {} MiB; move large files elsewhere",
                    MODULES_BYTES_MAX >> 20
                )));
            }
            contents.insert(path, repository.read(entry.id)?.content);
        }
    }
    Ok(MasterModules::new(contents))
}
