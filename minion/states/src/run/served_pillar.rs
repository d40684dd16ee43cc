//! Renders the pillar of another host from this machine's sources, for `salt-ssh`.
//!
//! The other host chooses its grains, so the templates get the same restrictions as on a master.
//! They run commands or Python, and read files of this machine, only with `pillar_host_access`.

use super::engine::{Engine, TemplateHost, by_environment};
use super::pillar_passes;
use super::roots::LocalRoots;
use super::served_sources::{ExternalSources, ServedPython, read_vault_for_host};
use crate::assess::{PillarPass, merge_passes};
use crate::settings::StateSettings;
use jiff::ZonedDateTime;
use parking_lot::Mutex;
use saltern_bridge::{Request, is_host_function};
use saltern_modules::{Context, Invocation};
use saltern_repository::remote::{Checkout, CheckoutError};
use saltern_sls::data::{self, from_json, pack};
use saltern_sls::databases::{self, Databases};
use saltern_sls::ext_pillar::VaultResult;
use saltern_sls::pillar::{self, HOST_FUNCTIONS};
use saltern_sls::secrets::Secrets;
use saltern_sls::{
    Decrypt, DecryptError, Error, Host, Minion, Renderer, RendererFailure, SlsSource,
};
use saltern_wire::ext_pillar::{PillarRepository, PillarSources};
use saltern_wire::migration::{PillarSource, ServedTrees};
use saltern_wire::pillar::{Pillar, PillarOrigins};
use saltern_wire::value::check_depth;
use saltern_wire::vault::VaultQuery;
use saltern_wire::{Map, Value};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};

/// What the templates of another host's pillar may use of this machine.
#[derive(Debug, Clone, Default)]
pub struct PillarAccess {
    /// Whether templates may call the functions that run commands and read files.
    pub has_host_access: bool,
    /// The directory with the keys for the renderer `gpg`, or `None` for the user's own keys.
    pub gpg_keydir: Option<PathBuf>,
}

/// The interface through which the templates reach this machine.
struct RestrictedHost {
    machine: Arc<TemplateHost>,
    access: PillarAccess,
    sources: PillarSources,
    /// The values from gpg and from external sources, which the other host masks in its output.
    decrypted: Secrets,
    has_decrypted: AtomicBool,
    python: ServedPython,
    /// The grains, pillar and options of the templates, for the Python functions that they call.
    template_data: Mutex<Minion>,
    /// This value itself, which answers Python's calls.
    this: Weak<Self>,
}

/// This machine as Python code sees it. Unlike a template, it gets only built-in functions.
struct PythonHost(Arc<RestrictedHost>);

/// Renders the pillar tree of `settings` and the other `sources` for the id and the grains of
/// `context`, in the environment of the option `pillarenv` or else in all environments. `scratch`
/// is an empty directory. The thread needs a stack of [`super::STACK_BYTES`].
///
/// Fails if the pillar does not render. The message may quote values that are meant for other
/// hosts.
pub fn render_pillar_of_host(
    context: Context,
    settings: StateSettings,
    sources: PillarSources,
    access: PillarAccess,
    scratch: &Path,
) -> Result<Pillar, Error> {
    let mut options = settings.options.clone();
    options.insert("id".into(), context.id.as_str().into());
    options.insert("__role".into(), "master".into());
    options.insert("pillar_roots".into(), by_environment(&settings.pillar_roots));
    let environment = options.entry("pillarenv").or_insert(Value::Null).clone();

    let keep_key_order = false;
    let [grains, pillar, options] = [Map::clone(&context.grains), Map::new(), options]
        .map(|map| from_json(&map.into(), keep_key_order));
    let mut minion = Minion { grains, pillar, options };

    // The functions that a template calls run in this thread's engine.
    let passes = passes(&settings, &sources, environment.as_str());
    let id = context.id.clone();
    let clock = Arc::clone(&context.clock);
    let engine = Engine::new(context, settings, scratch.into());
    let machine = Arc::clone(&engine.run_context.templates);
    let host = Arc::new_cyclic(|this| RestrictedHost {
        machine,
        access,
        sources: sources.clone(),
        decrypted: Secrets::default(),
        has_decrypted: AtomicBool::new(false),
        python: ServedPython::new(&sources, clock),
        template_data: Mutex::new(minion.clone()),
        this: this.clone(),
    });
    let for_python = Arc::new(PythonHost(Arc::clone(&host)));
    let external =
        ExternalSources::new(&sources, id, &minion, for_python, host.clone(), &host.python)?;

    let render = |index: usize, seen: &Minion| -> Result<data::Value, Error> {
        let renderer = Renderer::new(Arc::clone(&passes[index].tree), host.clone(), seen);
        host.template_data.lock().clone_from(seen);

        // A function that reads the pillar must not render it again without the restrictions.
        engine.run_context.template_data.renderer.replace(Some(renderer.clone()));
        Ok(pillar::gather(&renderer, environment.as_str())?.data)
    };
    let add_external = |minion: &mut Minion| external.add_to(minion, &host.decrypted);
    merge_passes(&passes, &mut minion, sources.external_first, render, add_external)?;

    let data = pack(&minion.pillar);
    check_depth([&data]).map_err(Error::other)?;
    let origins = PillarOrigins {
        has_decrypted: host.has_decrypted.load(Ordering::Relaxed),
        has_host_access: host.access.has_host_access,
        has_external_sources: !sources.external.is_empty(),
    };
    Ok(Pillar {
        data,
        derived: host.decrypted.hidden(),
        tops: external.tops(&minion.pillar)?,
        tops_refusal: external.tops_refusal(),
        is_confidential: origins.is_confidential(),
        ..Pillar::default()
    })
}

/// Returns the passes over `pillar_roots` and over the repositories of `sources`.
fn passes(
    settings: &StateSettings,
    sources: &PillarSources,
    pillarenv: Option<&str>,
) -> Vec<PillarPass> {
    if sources.repositories.is_empty() {
        return vec![PillarPass {
            tree: Arc::new(LocalRoots::of_pillar(settings)),
            is_local: true,
        }];
    }

    let roots = settings.pillar_roots.iter().cloned().collect();
    let mut served = ServedTrees {
        pillar_sources: vec![PillarSource { roots, top_file: None }],
        pillar_link_targets: settings.pillar_link_targets.clone(),
        isolates_repositories: sources.isolates_repositories,
        repositories_first: sources.external_first,
        options: settings.options.clone(),
        ..ServedTrees::default()
    };

    let mut checkouts = Vec::new();
    for PillarRepository { url, source, failed } in &sources.repositories {
        let mut checkout = Checkout::default();
        for (environment, cause) in failed {
            let error = CheckoutError { url: url.clone(), cause: cause.clone() };
            checkout.failed.insert(environment.clone(), error);
        }
        served.pillar_sources.push(source.clone());
        checkouts.push(checkout);
    }
    pillar_passes::of_master(&served, &checkouts, pillarenv, sources.saltenv.as_deref())
}

impl RestrictedHost {
    /// Runs `request` in Python for a template that has the data `minion`.
    fn ask_python(&self, minion: &Minion, request: &Request<'_>) -> Result<Value, Error> {
        self.require_host_access()?;
        let this = self.this.upgrade().ok_or_else(|| Error::other("the rendering has ended"))?;
        self.python.request(Arc::new(PythonHost(this)), minion, request).map_err(Error::other)
    }

    /// Returns whether Python has `function`, or does not answer. A call then reports the reason.
    fn python_has(&self, function: &str) -> bool {
        let lacks = || {
            let request = Request::Lacks { function, state: false };
            self.ask_python(&self.template_data.lock(), &request).is_ok_and(|why| why.is_string())
        };
        self.access.has_host_access && self.python.may_call(function) && !lacks()
    }

    /// Fails unless templates may use this machine.
    fn require_host_access(&self) -> Result<(), Error> {
        if self.access.has_host_access {
            return Ok(());
        }
        Err(Error::other(
            "pillar templates are not allowed to access the machine that runs salt-ssh; to allow \
             it, set `pillar_host_access: true` in the file `master` of --config-dir",
        ))
    }
}

impl Databases for RestrictedHost {
    fn vault(&self, query: &VaultQuery) -> VaultResult {
        let Context { id, grains, .. } = &self.machine.context;
        read_vault_for_host(&self.sources, id, grains, /* is_pillar */ true, query)
    }

    fn profile(&self, name: &str) -> Result<Value, Error> {
        Ok(self.sources.salt_options.get(name).cloned().unwrap_or_default())
    }

    fn variable(&self, name: &str) -> Result<Value, Error> {
        self.require_host_access()?;
        Ok(std::env::var(name).ok().into())
    }

    fn other_driver(&self, driver: &str, _: &Invocation) -> Result<Value, Error> {
        Err(Error::other(format!(
            "the sdb driver '{driver}' is not built in for the pillar of salt-ssh; move the call \
             to a state template"
        )))
    }
}

impl Host for RestrictedHost {
    fn pillar_root_has(&self, _: &str, root: &str, path: &str) -> Result<bool, Error> {
        Ok(Path::new(root).join(path).exists())
    }

    fn has_function(&self, function: &str) -> bool {
        HOST_FUNCTIONS.contains(&function)
            || databases::is_function(function)
            || self.python_has(function)
    }

    fn advice_for_missing_function(&self, _function: &str) -> Option<String> {
        let advice = if self.access.has_host_access {
            "is not built in, and no module defines it; check its name, or set `salt_bridge: true` \
             if it is one of Salt's"
        } else {
            "is not built in; to let pillar templates call Python, set `pillar_host_access: true` \
             in the file `master` of --config-dir"
        };
        Some(advice.into())
    }

    fn render(
        &self,
        minion: &Minion,
        sls: &SlsSource<'_>,
    ) -> Option<Result<Value, RendererFailure>> {
        let render = || self.ask_python(minion, &sls.into());
        let rendered = self.python.may_render(sls.source).then(render)?;
        Some(rendered.map_err(|error| RendererFailure(error.message)))
    }

    fn call(&self, call: Invocation) -> Result<Value, Error> {
        if databases::is_function(&call.function) {
            self.has_decrypted.store(true, Ordering::Relaxed);
            let value = databases::call(self, &call)?;
            self.decrypted.hide(databases::secret_texts(&call, &value));
            return Ok(value);
        }
        if !HOST_FUNCTIONS.contains(&call.function.as_str()) {
            let reply = self.ask_python(&self.template_data.lock(), &Request::Call(&call))?;
            return Ok(reply["value"].clone());
        }
        self.require_host_access()?;
        self.machine.call(call)
    }

    fn now(&self) -> ZonedDateTime {
        self.machine.now()
    }

    fn random(&self) -> u64 {
        self.machine.random()
    }

    fn log(&self, level: &str, message: &str) {
        self.machine.log(level, message);
    }

    fn secrets(&self) -> Option<&Secrets> {
        Some(&self.decrypted)
    }

    fn decrypter(&self) -> Option<&dyn Decrypt> {
        Some(self)
    }
}

impl Host for PythonHost {
    fn has_function(&self, function: &str) -> bool {
        is_host_function(function) || databases::is_function(function)
    }

    fn call(&self, call: Invocation) -> Result<Value, Error> {
        if databases::is_function(&call.function) {
            self.0.call(call)
        } else {
            self.0.machine.call(call)
        }
    }

    fn now(&self) -> ZonedDateTime {
        self.0.now()
    }

    fn random(&self) -> u64 {
        self.0.random()
    }

    fn log(&self, level: &str, message: &str) {
        self.0.log(level, message);
    }

    fn secrets(&self) -> Option<&Secrets> {
        self.0.secrets()
    }
}

impl Decrypt for RestrictedHost {
    fn gpg(&self, message: &str) -> Result<Vec<u8>, DecryptError> {
        self.has_decrypted.store(true, Ordering::Relaxed);
        let plain = saltern_system::gpg::decrypt(self.access.gpg_keydir.as_deref(), message)
            .map_err(|error| DecryptError::Failed(error.to_string()))?;
        self.decrypted.hide(str::from_utf8(&plain).ok().map(|text| text.trim().to_owned()));
        Ok(plain)
    }

    fn sops(&self, _file: &str) -> Result<Vec<u8>, DecryptError> {
        Err(DecryptError::Refused(
            "salt-ssh does not decrypt sops files; use the renderer gpg, or `saltern ssh attach`"
                .into(),
        ))
    }
}
