//! Gives the templates of one pillar rendering access to the master, and records everything that
//! they read.
//!
//! Templates may run commands or read files on the master only if `pillar_host_access` is set. With
//! that setting, anyone who may push pillar can also read the master's keys.

use crate::bridge::BridgeUser;
use crate::error::RenderError;
use crate::master::PillarMaster;
use crate::pillar_cache::{Reads, digest_of};
use crate::pillar_permit::RenderPermit;
use crate::pillar_sandbox::Sandbox;
use crate::programs::Programs;
use crate::snapshot::Snapshot;
use crate::vault_reads::VaultReads;
use crate::worker::{MasterAccess, MasterResponse, TaskInputs, WorkerRequest};
use jiff::tz::TimeZone;
use jiff::{Timestamp, ZonedDateTime};
use saltern_bridge::{MasterModules, Request, is_host_function, needs_daemons};
use saltern_config::pillar::path_keys;
use saltern_model::access::{Grant, ReadScope};
use saltern_repository::RepositoryError;
use saltern_repository::passes::Pass;
use saltern_sls::data::{self, from_json, map_of, pack, unpack};
use saltern_sls::databases;
use saltern_sls::master_calls::{self, is_runner_for_pillar};
use saltern_sls::pillar::{EXTERNAL_PATH_KEYS, HOST_FUNCTIONS, MINE_FUNCTIONS, RUNNER_FUNCTIONS};
use saltern_sls::secrets::Secrets;
use saltern_sls::top::{PILLARENV_NARROWS, UNMERGED_PILLAR_TOPS};
use saltern_sls::{Decrypt, Host as _, Minion, SlsSource, pillar};
use saltern_store::view::MineReader;
use saltern_system::lock::PrivateMutex;
use saltern_wire::files::ObjectId;
use saltern_wire::function::{Invocation, split_command_line};
use saltern_wire::io::draw;
use saltern_wire::limits::PILLAR_BYTES_MAX;
use saltern_wire::master_options::top_file_path;
use saltern_wire::pillar::Labels;
use saltern_wire::target::{Budget, NodeGroups, Target, TargetKind};
use saltern_wire::{Map, MinionId, Value};
use serde::Serialize;
use serde_json::json;
use std::collections::BTreeMap;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use tokio::process::Command;
use tokio::sync::OwnedSemaphorePermit;

/// The maximum size of one result of `mine.get`, in bytes. No larger message can be sent to a
/// worker process.
const MINE_BYTES_MAX: usize = 2 * PILLAR_BYTES_MAX;

/// The reason why a preview does not know a pillar whose templates need Python.
const NO_PYTHON_IN_PREVIEWS: &str = "a pillar template needs Python, which a preview does not run";

/// The inputs of one pillar rendering. Their digest is part of the cache key.
#[derive(Serialize)]
pub(crate) struct RenderInputs {
    pub minion: MinionId,
    pub grains: Map,
    pub labels: Labels,
    /// The secrets that the minion may read, by name.
    pub secrets: BTreeMap<String, String>,
    /// The `pillarenv` of the request.
    pub environment: Option<String>,
    /// The run's `saltenv`, if the tree has repositories with the branch `__env__`. It selects
    /// their branch if there is no `pillarenv`.
    pub saltenv: Option<String>,
    /// The run's `saltenv`, whether or not the tree has `__env__` repositories. A pillar that reads
    /// it from `opts` is not reused for other runs.
    #[serde(skip)]
    pub run_saltenv: Option<String>,
    /// Whether `environment` may only narrow the pillar. If so, external sources see the pillar of
    /// all environments.
    pub only_narrows: bool,
    /// The job's `pillar=` argument, if it is trusted to influence what the minion gets. Empty
    /// otherwise.
    #[serde(rename = "given")]
    pub job_pillar: Map,
    /// The environments whose top file is not merged with the top file of `base`.
    pub unmerged: Vec<String>,
    /// The cluster's current node groups. A minion's request cannot choose older ones.
    pub nodegroups: NodeGroups,
    /// The cluster's options for rendering that differ from their defaults.
    pub options: Map,
    /// The error with which the pillar fails, if it needs a source that has never been published.
    pub missing_source: Option<RenderError>,
}

/// The master's side of one pillar rendering. It serves the files and functions that templates
/// request, and records what they read.
pub(crate) struct RenderHost {
    pub master: Arc<PillarMaster>,
    pub snapshot: Arc<Snapshot>,
    pub inputs: RenderInputs,
    /// The pass that a worker is rendering, which decides the files that it reads.
    pub pass: PrivateMutex<Pass>,
    pub secrets: Secrets,
    pub reads: PrivateMutex<Reads>,
    pub vault_reads: VaultReads,
    /// The permit under the limit on renderings that compute at the same time.
    pub render_permit: RenderPermit,
    /// The master's single permit for a large decoded pillar, held once this rendering has such a
    /// pillar in memory.
    pub large_permit: PrivateMutex<Option<OwnedSemaphorePermit>>,
    /// The budget for target matching that all `mine.get` calls of this rendering share. It is
    /// needed because their targets may come from the minion's grains.
    pub target_budget: PrivateMutex<Budget>,
    /// The restrictions of a rendering whose result a preview may show.
    pub sandbox: Option<Sandbox>,
    pub python: PythonUse,
}

/// The use of Python by one rendering.
#[derive(Default)]
pub(crate) struct PythonUse {
    /// The rendering itself, which answers Python's calls. Without it, no Python runs.
    pub host: Weak<RenderHost>,
    /// The token by which the pool of processes recognises this rendering.
    pub token: Arc<()>,
    /// The state tree's modules, once they were needed.
    pub modules: OnceLock<Result<Arc<MasterModules>, RepositoryError>>,
    /// The grains, pillar and options of the templates, for the functions that they call.
    pub template_data: PrivateMutex<Option<Minion>>,
    /// The permissions with which Python calls runners, if it does not work for a pillar.
    pub grant: OnceLock<Grant>,
    /// Whether the rendering is for a preview, which must not run Python.
    pub is_preview: AtomicBool,
    /// The reason why a preview cannot render this pillar. It is unset if nothing was refused.
    pub refusal: OnceLock<&'static str>,
}

/// The master as Python code sees it. Unlike a template, it gets only built-in functions.
pub(crate) struct PythonHost(pub Arc<RenderHost>);

impl RenderHost {
    /// Records that the pillar depends on data whose changes cannot be tracked, so that later jobs
    /// do not take it from the cache.
    pub(crate) fn mark_volatile(&self) {
        self.reads.lock().volatile = true;
    }

    /// Calls `run`, which waits for an external program such as `curl`. Meanwhile this rendering
    /// does not count against the limit on renderings that compute at the same time.
    pub(crate) fn wait_for<T>(&self, run: impl FnOnce(&Programs) -> T) -> T {
        self.render_permit.yield_during(&self.master.programs.0, || run(&self.master.programs))
    }

    /// Returns the minion's data for Salt's Python code: its grains, its options, and `pillar` with
    /// the job's `pillar=` argument merged over it.
    pub(crate) fn minion(&self, pillar: &data::Value) -> Minion {
        let [grains, options] =
            [self.inputs.grains.clone(), self.options()].map(|map| from_json(&map.into(), false));
        Minion { grains, pillar: data::without_marks(&self.with_job_pillar(pillar)), options }
    }

    /// Returns the data that a worker process needs to render for the minion. The job's `pillar=`
    /// argument is merged over `pillar`.
    pub(crate) fn subject(&self, pillar: &data::Value) -> TaskInputs {
        if self.master.config.host_access {
            *self.python.template_data.lock() = Some(self.minion(pillar));
        }
        TaskInputs {
            revisions: self.snapshot.revisions.clone(),
            pass: self.pass.lock().clone(),
            grains: self.inputs.grains.clone(),
            pillar: pack(&self.with_job_pillar(pillar)),
            options: self.options(),
            secrets: self.inputs.secrets.clone(),
            host_access: self.master.config.host_access,
            bridge: self.master.config.bridge.enabled,
        }
    }

    /// Returns the path of the top file.
    pub(crate) fn top_file(&self) -> &str {
        top_file_path(self.inputs.options.get("state_top").and_then(Value::as_str))
    }

    /// Returns the id of the file that `pass` finds at `path`, and the name of its source if the
    /// environment has repositories.
    pub(crate) fn find(
        &self,
        pass: &Pass,
        environment: &str,
        path: &str,
    ) -> std::io::Result<Option<(ObjectId, Option<&str>)>> {
        self.snapshot.find((pass, &self.master.config, self.top_file()), environment, path)
    }

    /// Returns a copy of `pillar` with the job's `pillar=` argument merged over it.
    pub(crate) fn with_job_pillar(&self, pillar: &data::Value) -> data::Value {
        pillar::with_overrides(
            pillar,
            &from_json(&self.inputs.job_pillar.clone().into(), false),
            false,
        )
    }

    /// Returns the `opts` that templates see: the configured options plus those of this rendering.
    fn options(&self) -> Map {
        let Self { master, inputs, .. } = self;

        // `salt_options` may hold passwords, so only templates that can read its file see it.
        let mut options = if master.config.host_access && self.sandbox.is_none() {
            master.config.bridge.options.clone()
        } else {
            Map::new()
        };
        options.extend(inputs.options.clone());
        options.insert("id".into(), inputs.minion.as_str().into());
        options.insert("pillarenv".into(), inputs.environment.clone().into());
        options.insert("nodegroups".into(), inputs.nodegroups.definitions().clone().into());
        options.insert("__role".into(), "master".into());
        options.insert(UNMERGED_PILLAR_TOPS.into(), inputs.unmerged.clone().into());
        options.insert(PILLARENV_NARROWS.into(), (!master.config.trusts_pillarenv).into());
        options.insert(EXTERNAL_PATH_KEYS.into(), path_keys(&master.config.external).into());
        options
    }

    /// Sends `request` to a Python process, and marks the pillar as volatile, so that
    /// later jobs do not take it from the cache.
    pub(crate) fn call_salt(
        &self,
        minion: &Minion,
        request: &Request<'_>,
    ) -> Result<Value, String> {
        if self.python.is_preview.load(Ordering::Relaxed) {
            self.python.refusal.get_or_init(|| NO_PYTHON_IN_PREVIEWS);
            return Err(NO_PYTHON_IN_PREVIEWS.into());
        }

        self.mark_volatile();
        let bridges = &self.master.bridges;
        let modules = if self.master.config.host_access {
            self.tree_modules().as_ref().map_err(error_message)?
        } else {
            &bridges.no_modules
        };

        let user = BridgeUser {
            token: Arc::clone(&self.python.token),
            host: Arc::new(PythonHost(self.python.host.upgrade().ok_or(NO_PYTHON_IN_PREVIEWS)?)),
            modules: Arc::clone(modules),
        };
        bridges.request(user, minion, request)
    }

    /// Returns the modules of the state tree. They stay the same for the whole rendering.
    fn tree_modules(&self) -> &Result<Arc<MasterModules>, RepositoryError> {
        let master = &self.master;
        let runtime = (!master.is_single_threaded()).then_some(&master.programs.0);
        self.python.modules.get_or_init(|| master.bridges.current_modules(&master.files, runtime))
    }

    /// Fails if this master could not read the modules that the rendering has needed.
    pub(crate) fn require_modules(&self) -> Result<(), RenderError> {
        match self.python.modules.get().filter(|_| self.master.config.host_access) {
            None | Some(Ok(_) | Err(RepositoryError::Refused(_))) => Ok(()),
            Some(Err(error)) => Err(RenderError::Later(error.to_string())),
        }
    }

    /// Returns whether a custom module may define `function`. Also returns `true` if the modules
    /// cannot be read, so that a call reports the reason.
    fn may_be_custom(&self, function: &str) -> bool {
        let options = &self.master.config.bridge.options;
        self.tree_modules().as_ref().ok().is_none_or(|own| own.may_provide(function, options))
    }

    /// Sends `request`, which is about a function that a template calls, with that template's data.
    fn request_for_function(&self, request: &Request<'_>) -> Result<Value, String> {
        let data = self.python.template_data.lock().clone();
        let minion = data.unwrap_or_else(|| self.minion(&map_of::<&str>([])));
        self.call_salt_from_template(&minion, request)
    }

    /// Sends a request to Python for code that a pillar file invokes. Fails unless
    /// `pillar_host_access` is set.
    pub(crate) fn call_salt_from_template(
        &self,
        minion: &Minion,
        request: &Request<'_>,
    ) -> Result<Value, String> {
        if !self.master.config.host_access {
            let refusal = "templates are not allowed to run Python code on the master; to allow \
                           it, set `pillar_host_access: true` on all masters";
            return Err(refusal.into());
        }
        self.call_salt(minion, request)
    }

    /// Returns whether calls of the execution function `function` are passed to Python.
    fn is_bridged(&self, function: &str) -> bool {
        let config = &self.master.config;
        if HOST_FUNCTIONS.contains(&function) || needs_daemons(function) {
            return false;
        }
        if !config.host_access {
            return config.bridge.enabled;
        }

        // Even the answer `false` changes with the next push of the state tree.
        self.mark_volatile();
        config.bridge.enabled || self.may_be_custom(function)
    }

    /// Returns whether Python has the execution function `function`.
    ///
    /// Also returns `true` if Python cannot be queried. The template's call then goes ahead and
    /// fails with the real reason.
    fn python_has(&self, function: &str) -> bool {
        let lacks = self.request_for_function(&Request::Lacks { function, state: false });
        !lacks.is_ok_and(|reason| reason.is_string())
    }

    /// Runs `mine.get` over the minions in `scope`. `first` is the index of its first positional
    /// argument in `call`.
    pub(crate) fn mine_get(
        &self,
        call: &Invocation,
        first: usize,
        scope: &ReadScope,
    ) -> Result<Value, String> {
        let kind = argument(call, first + 2, "tgt_type").unwrap_or("glob");
        let kind = TargetKind::from_name(kind).ok_or_else(|| {
            format!("mine.get does not support tgt_type '{kind}' in pillar templates")
        })?;
        let target = Target::new(kind, argument(call, first, "tgt")?);
        let function = argument(call, first + 1, "fun")?;
        master_calls::check_mine_get(call, first).map_err(error_message)?;

        // Find the minions that match the target.
        let tables = self.master.tables();
        let budget = &mut *self.target_budget.lock();

        // The matcher is dropped before the next call, so a loop in a template uses up the budget's
        // steps but not its memory.
        let matcher =
            target.stored_matcher(&self.inputs.nodegroups, budget).map_err(error_message)?;
        let owners = tables.select(&matcher, scope, budget).map_err(error_message)?;

        // Collect the mine entries of these minions that this minion may read.
        let reader =
            MineReader { minion: &self.inputs.minion, grains: &self.inputs.grains, budget };
        let entries = tables
            .gather_mine(&owners, function, Some(reader), MINE_BYTES_MAX)
            .map_err(error_message)?;
        Ok(entries.into_iter().map(|entry| (entry.minion.to_string(), entry.value)).collect())
    }

    /// Runs a `cmd.*` execution function on the master. The command goes through a shell unless
    /// `python_shell=False` is given.
    fn run_command(&self, call: &Invocation) -> Result<Value, String> {
        let is_own_user = |user: &str| {
            let own = self.master.programs.stdout(Command::new("id").arg("-un"), &[]);
            own.is_ok_and(|name| name.trim_ascii_end() == user.as_bytes())
        };
        master_calls::check_command(call, is_own_user).map_err(error_message)?;

        let mut command = command_of(call)?;
        let input = argument(call, 2, "stdin").unwrap_or_default();
        let output =
            self.master.programs.run(&mut command, input.as_bytes()).map_err(error_message)?;
        let text = |bytes: &[u8]| Value::from(String::from_utf8_lossy(bytes).trim_end());
        Ok(match call.function.as_str() {
            "cmd.retcode" => output.status.code().unwrap_or(-1).into(),
            "cmd.run_stdout" => text(&output.stdout),
            "cmd.run_stderr" => text(&output.stderr),
            "cmd.run_all" => json!({
                "retcode": output.status.code().unwrap_or(-1),
                "stdout": text(&output.stdout),
                "stderr": text(&output.stderr),
            }),
            _ => text(&[output.stdout, output.stderr].concat()),
        })
    }

    /// Runs an execution function that a pillar template calls, if masters allow it. Marks the
    /// rendering as volatile, because its result then depends on more than the pillar files.
    fn run_function(&self, call: Invocation) -> Result<Value, String> {
        self.mark_volatile();
        match call.function.as_str() {
            // The number is the position of `mine.get`'s first argument. With `saltutil.runner`,
            // the runner's name comes before it.
            "mine.get" => self.mine_get(&call, 0, &ReadScope::default()),
            "saltutil.runner" if argument(&call, 0, "name")? == "mine.get" => {
                self.mine_get(&call, 1, &ReadScope::default())
            }
            function if databases::is_function(function) => self.read_database(&call),
            _ if is_runner_for_pillar(&call) => {
                let read = self.master.read_runner_for_pillar(call.clone());
                read.map_err(|error| error.message)
            }

            function if self.is_bridged(function) => {
                Ok(self.request_for_function(&Request::Call(&call))?["value"].clone())
            }

            // All remaining functions access the master's host, which must be enabled.
            function if !HOST_FUNCTIONS.contains(&function) => {
                Err(master_calls::NOT_BUILT_IN.into())
            }
            _ if !self.master.config.host_access => Err(master_calls::NO_HOST_ACCESS.into()),
            _ => self.run_on_host(&call),
        }
    }

    /// Runs a function that reads a file or runs a command on the master's host.
    fn run_on_host(&self, call: &Invocation) -> Result<Value, String> {
        let path = || argument(call, 0, "path").map(Path::new);
        match call.function.as_str() {
            "file.file_exists" => Ok(path()?.is_file().into()),
            "file.directory_exists" => Ok(path()?.is_dir().into()),
            "file.read" => {
                // The path may be a pipe or a device. Reading it with `cat` applies the time and
                // size limits of programs.
                let read =
                    self.master.programs.stdout(Command::new("cat").arg("--").arg(path()?), &[]);
                let bytes = read.map_err(error_message)?;
                String::from_utf8(bytes).map(Value::from).map_err(error_message)
            }
            _ => self.run_command(call),
        }
    }
}

impl MasterAccess for RenderHost {
    /// Answers one request from the worker that renders a minion's pillar templates.
    fn handle(&self, request: WorkerRequest) -> Result<MasterResponse, String> {
        if matches!(request, WorkerRequest::Gpg(_) | WorkerRequest::Sops(_)) {
            self.reads.lock().has_decrypted = true;
        }

        if let Some(sandbox) = &self.sandbox
            && !matches!(
                request,
                WorkerRequest::Read { .. }
                    | WorkerRequest::List { .. }
                    | WorkerRequest::MasterOption(_)
                    | WorkerRequest::RootHas { .. }
            )
        {
            return sandbox.handle(request, |call, first, scope| self.mine_get(call, first, scope));
        }

        Ok(match request {
            WorkerRequest::Preview(_) => MasterResponse::Value(Value::Null),
            WorkerRequest::Read { environment, path } => {
                let pass = self.pass.lock().clone();
                match self.find(&pass, &environment, &path).map_err(error_message)? {
                    Some((id, _)) => MasterResponse::Bytes(
                        self.snapshot.content(id, &path).map_err(error_message)?,
                    ),
                    None => MasterResponse::Value(Value::Null),
                }
            }
            // Record the listing, so that the cache notices when it changes.
            WorkerRequest::List { environment } => {
                let pass = self.pass.lock().clone();
                let paths = self.snapshot.list_for(&pass, &self.master.config, &environment);
                let paths = paths.map_err(error_message)?;
                let all = self.snapshot.all_paths(&environment).map_err(error_message)?;
                self.reads.lock().lists.insert(environment, digest_of(&all));
                MasterResponse::Value(paths.into())
            }
            WorkerRequest::MasterOption(name) => MasterResponse::Value(self.option(&name)?),
            WorkerRequest::RootHas { environment, root, path } => MasterResponse::Value(
                self.root_has(&environment, &root, &path).map_err(error_message)?.into(),
            ),
            WorkerRequest::Has(function) => {
                let has_function = self.has_function(&function);
                let advice = (!has_function).then(|| self.advice_for_missing_function(&function));
                let advice = advice.flatten();
                MasterResponse::Value(advice.map_or(Value::Bool(has_function), Value::String))
            }
            WorkerRequest::Call(call) => MasterResponse::Value(self.run_function(call)?),
            // An SLS file in a format that only Python renders.
            WorkerRequest::Foreign { environment, sls, path, source, data } => {
                let [grains, pillar, options, names] = data.each_ref().map(unpack);
                let sls = SlsSource {
                    environment: &environment,
                    sls: &sls,
                    path: &path,
                    source: &source,
                    variables: &names,
                };

                MasterResponse::Value(self.call_salt_from_template(
                    &Minion { grains, pillar, options },
                    &Request::from(&sls),
                )?)
            }
            WorkerRequest::Now => {
                MasterResponse::Value(self.now().timestamp().as_microsecond().into())
            }
            WorkerRequest::Random => MasterResponse::Value(self.random().into()),
            WorkerRequest::Log { level, message } => {
                self.log(&level, &message);
                MasterResponse::Value(Value::Null)
            }

            // A worker sends an empty list to learn the secrets that Python has read.
            WorkerRequest::Hide(texts) if texts.is_empty() => {
                let unsent = std::mem::take(&mut *self.vault_reads.unsent.lock());
                MasterResponse::Value(unsent.into_iter().collect())
            }

            // Register texts as secret, so that they are masked in messages.
            WorkerRequest::Hide(texts) => {
                self.secrets.hide(texts);
                MasterResponse::Value(Value::Null)
            }

            // Decrypt a GPG message or a SOPS file with the master's keys.
            WorkerRequest::Gpg(message) => MasterResponse::Bytes(
                self.master.decrypter.gpg(&message).map_err(|error| error.to_string())?,
            ),
            WorkerRequest::Sops(file) => MasterResponse::Bytes(
                self.master.decrypter.sops(&file).map_err(|error| error.to_string())?,
            ),
        })
    }
}

impl saltern_sls::Host for RenderHost {
    fn has_function(&self, function: &str) -> bool {
        MINE_FUNCTIONS.contains(&function)
            || RUNNER_FUNCTIONS.contains(&function)
            || databases::is_function(function)
            || HOST_FUNCTIONS.contains(&function)
            || (self.is_bridged(function) && self.python_has(function))
    }

    fn advice_for_missing_function(&self, function: &str) -> Option<String> {
        let config = &self.master.config;
        if needs_daemons(function) {
            let advice =
                "is not available on masters, because it needs Salt's own daemons; remove the call";
            return config.bridge.enabled.then(|| advice.into());
        }

        // Python's own reason is not given, because it may quote a value and minions see this text.
        let advice = if config.bridge.enabled {
            "is not built in, and the master's Salt lacks it too; check its name, or put its \
             module into `_modules` of the environment base"
        } else if !self.may_be_custom(function) {
            return None;
        } else if config.host_access {
            "is not built in, and no custom module that loads on the master defines it; check its \
             name and the master's log, or set `salt_bridge: true` if it is one of Salt's"
        } else {
            "is not built in; to let templates call custom modules, set `pillar_host_access: true` \
             on all masters"
        };
        Some(advice.into())
    }

    fn call(&self, call: Invocation) -> Result<Value, saltern_sls::Error> {
        self.run_function(call).map_err(saltern_sls::Error::other)
    }

    /// Returns the current time in UTC, so that masters in different time zones render the same
    /// pillar.
    fn now(&self) -> ZonedDateTime {
        self.mark_volatile();
        let micros = self.master.io.clock.wall_unix_micros().cast_signed();
        Timestamp::from_microsecond(micros).unwrap_or_default().to_zoned_datetime(TimeZone::UTC)
    }

    fn random(&self) -> u64 {
        self.mark_volatile();
        u64::from_be_bytes(draw(&*self.master.io.entropy))
    }

    fn log(&self, level: &str, message: &str) {
        let minion = self.inputs.minion.as_str();
        let says = self.secrets.mask(message);
        match level {
            "debug" => tracing::debug!(minion, says, "log message from a pillar template"),
            "info" => tracing::info!(minion, says, "log message from a pillar template"),
            _ => tracing::warn!(minion, says, "log message from a pillar template"),
        }
    }
}

impl saltern_sls::Host for PythonHost {
    fn has_function(&self, function: &str) -> bool {
        MINE_FUNCTIONS.contains(&function)
            || RUNNER_FUNCTIONS.contains(&function)
            || databases::is_function(function)
            || is_host_function(function)
    }

    fn call(&self, call: Invocation) -> Result<Value, saltern_sls::Error> {
        let Self(host) = self;
        let result = match host.python.grant.get() {
            _ if is_host_function(&call.function) => host.run_on_host(&call),
            Some(grant) if !databases::is_function(&call.function) => {
                host.master.read_runner(call, grant.clone()).map_err(|error| error.message)
            }
            Some(_) | None => host.run_function(call),
        };
        result.map_err(saltern_sls::Error::other)
    }

    fn master_option(&self, name: &str) -> Option<Result<Value, saltern_sls::Error>> {
        let value = match self.0.python.grant.get() {
            Some(_) => self.0.master.option(name),
            None => self.0.option(name),
        };
        (value != Ok(Value::Null)).then(|| value.map_err(saltern_sls::Error::other))
    }

    fn secrets(&self) -> Option<&Secrets> {
        Some(&self.0.secrets)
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
}

/// Returns the command that a `cmd.*` `call` describes. Fails if an argument is invalid.
fn command_of(call: &Invocation) -> Result<Command, String> {
    let keyword = |name: &str| call.keywords.get(name).filter(|value| !value.is_null());
    let line = argument(call, 0, "cmd")?;

    // As in Salt, only `True` selects a shell.
    let words = if keyword("python_shell").is_some_and(|value| *value != true) {
        split_command_line(line).unwrap_or_default()
    } else {
        let shell = keyword("shell").map_or(Some("/bin/sh"), Value::as_str);
        let shell = shell.ok_or("the argument shell must be the path of a shell")?;
        vec![shell.to_owned(), "-c".to_owned(), line.to_owned()]
    };
    let (program, arguments) =
        words.split_first().ok_or("invalid command: it is empty or has an unclosed quote")?;
    let mut command = Command::new(program);
    command.args(arguments);

    let cwd = call.arguments.get(1).or(keyword("cwd"));
    if let Some(cwd) = cwd.filter(|cwd| !cwd.is_null() && cwd.as_str() != Some("")) {
        let dir = cwd.as_str().map(Path::new).filter(|dir| dir.is_absolute() && dir.is_dir());
        command
            .current_dir(dir.ok_or("the argument cwd must be the absolute path of a directory")?);
    }

    let mappings = match keyword("env") {
        Some(Value::Array(mappings)) => mappings.iter().collect(),
        other => Vec::from_iter(other),
    };
    for mapping in mappings {
        let variables =
            mapping.as_object().ok_or("the argument env must be a mapping or a list of them")?;
        for (name, value) in variables {
            let text = data::python_str(&from_json(value, /* ordered */ false));
            command.env(name, if value.is_null() { "" } else { text.as_str() });
        }
    }
    Ok(command)
}

/// Returns the string argument of `call` that is at position `index` or has the keyword `name`.
fn argument<'a>(call: &'a Invocation, index: usize, name: &str) -> Result<&'a str, String> {
    let value = call.arguments.get(index).or(call.keywords.get(name));
    value
        .and_then(Value::as_str)
        .ok_or_else(|| format!("the argument {name} is missing or is not a string"))
}

/// Converts an error to its message, for use with `map_err`.
fn error_message(cause: impl ToString) -> String {
    cause.to_string()
}
