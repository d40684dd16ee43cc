//! One rendering of a minion's pillar, which merges the pillar tree with the external sources.
//! Every function here may block.

use crate::error::{RenderError, WARNINGS_MAX};
use crate::large_pillars::SMALL_WEIGHT_BYTES;
use crate::master::PillarMaster;
use crate::pillar_cache::{CacheEntry, EncodedPillar};
use crate::pillar_host::{PythonUse, RenderHost, RenderInputs};
use crate::pillar_passes;
use crate::pillar_permit::RenderPermit;
use crate::snapshot::{Revisions, Snapshot};
use crate::vault_reads::VaultReads;
use crate::worker::{TaskOutput, WorkerTask};
use saltern_api_types::pillar::PillarOrigin;
use saltern_repository::passes::Pass;
use saltern_sls::data::{
    Value, from_json, lookup_path, map_of, pack, to_json, unpack, without_marks,
};
use saltern_sls::ext_pillar::file_tree::{Content, FileTemplates};
use saltern_sls::secrets::Secrets;
use saltern_sls::top::UNLISTED_PILLARENV_IS_EMPTY;
use saltern_sls::{ext_pillar, pillar};
use saltern_system::lock::PrivateMutex;
use saltern_wire::ext_pillar::ExtPillarSource;
use saltern_wire::files::{Environment, TopFileRule};
use saltern_wire::limits::PILLAR_BYTES_MAX;
use saltern_wire::pillar::{LABELS_GRAIN, Pillar, PillarOrigins, set_labels};
use saltern_wire::stale::Staleness;
use saltern_wire::value::check_depth;
use saltern_wire::{Map, MinionId, Value as Json, encode};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// The time for which targeting and checks reuse a cached pillar that depends on untracked sources,
/// such as commands or the mine. Jobs never reuse such a pillar.
const VOLATILE_CACHE_TTL: Duration = Duration::from_secs(600);

/// The memory use of a pillar, in bytes, above which its rendering still counts against the limit
/// on computing renderings while it waits for external sources. This limits how many such pillars
/// are in memory at once.
const LIGHT_BYTES_MAX: usize = 4 << 20;

/// A request to render the pillar of one minion.
#[derive(Clone)]
pub(crate) struct RenderRequest {
    pub minion: MinionId,
    pub revisions: Revisions,
    /// The `pillarenv` to render with.
    pub environment: Option<String>,
    /// The `saltenv` of the run.
    pub saltenv: Option<String>,
    /// Whether an admin chose `environment`. If so, the environment's own top file applies, unless
    /// the top file of `base` names the environment.
    pub is_admin_environment: bool,
    /// The job's `pillar=` argument, if it is trusted to influence what the minion gets. Trusted or
    /// not, the minion merges the argument over the result.
    pub job_pillar: Map,
    /// The grains to render with. `None` uses the grains that the minion has when the rendering
    /// begins.
    pub grains: Option<Map>,
    /// The cluster's options that a job has pinned. `None` uses the current ones.
    pub options: Option<Map>,
    /// The stale sources at the time when `revisions` were chosen. `None` uses the current ones.
    pub stale: Option<Vec<Staleness>>,
}

impl RenderRequest {
    /// Creates a request without a `pillarenv` and without any data from a job.
    pub(crate) fn plain(minion: &MinionId, revisions: &Revisions) -> Self {
        Self {
            minion: minion.clone(),
            revisions: revisions.clone(),
            environment: None,
            saltenv: None,
            is_admin_environment: false,
            job_pillar: Map::new(),
            grains: None,
            options: None,
            stale: None,
        }
    }

    /// Creates a request without any data from a job, under an optional `pillarenv` that an admin
    /// chose.
    pub(crate) fn of_admin(
        minion: &MinionId,
        revisions: &Revisions,
        environment: Option<&Environment>,
    ) -> Self {
        let environment = environment.map(ToString::to_string);
        Self { environment, is_admin_environment: true, ..Self::plain(minion, revisions) }
    }
}

/// Returns whether a minion has reported its `grains`. The labels grain does not count, because
/// operators set it.
pub fn has_reported_grains(grains: &Map) -> bool {
    grains.keys().any(|name| name != LABELS_GRAIN)
}

/// One rendering of a minion's pillar, with all of its inputs collected.
pub(crate) struct Rendering {
    pub host: Arc<RenderHost>,
}

impl Rendering {
    /// Collects the inputs for rendering `request`: the minion's grains, labels and secrets, and
    /// the pillar files.
    ///
    /// Fails with a temporary error if the minion has not reported its grains yet or an input
    /// cannot be read.
    pub(crate) fn prepare(
        master: &Arc<PillarMaster>,
        request: RenderRequest,
        permit: RenderPermit,
    ) -> Result<Self, RenderError> {
        let RenderRequest {
            minion,
            revisions,
            mut environment,
            saltenv,
            mut is_admin_environment,
            job_pillar,
            grains,
            options,
            stale,
        } = request;

        // The setting `pillarenv` is the default environment, which an admin has chosen.
        let options = options.unwrap_or_else(|| master.tables().master_options());
        let default_environment = options.get("pillarenv").and_then(Json::as_str);
        let is_default = environment.is_none() || environment.as_deref() == default_environment;
        if is_default && !options.contains_key("pillarenv_from_saltenv") {
            environment = default_environment.map(str::to_owned);
            is_admin_environment = true;
        }

        // Use the grains of the request, or else the stored ones. Labels are assigned to a minion
        // on the masters.
        let mut grains = grains.map_or_else(|| master.grains_of(&minion), Ok)?;
        let labels = master.tables().labels(&minion)?;
        if !has_reported_grains(&grains) {
            return Err(RenderError::Later(format!(
                "minion {minion} has not reported its grains yet; try again once it has connected"
            )));
        }

        // Overwrite the id and labels, so that the minion cannot forge them.
        grains.insert("id".into(), minion.as_str().into());
        set_labels(&mut grains, &labels);

        // Only an admin's `pillarenv` activates a top file that is otherwise ignored.
        let mut unmerged = master.unmerged_environments(&revisions);
        if is_admin_environment {
            unmerged.retain(|name| Some(name) != environment.as_ref());
        }

        // An untrusted `pillarenv` may only reduce the minion's normal pillar, never add to it.
        let only_narrows =
            environment.is_some() && !is_admin_environment && !master.config.trusts_pillarenv;

        let stale = stale.unwrap_or_else(|| master.missing_sources());
        let missing_source =
            master.missing_source_error(&stale, environment.as_deref(), saltenv.as_deref());

        // Leave out a `saltenv` that changes nothing, so that runs share their cached pillar.
        let snapshot = master.snapshot(&revisions)?;
        let follows_saltenv = pillar_passes::of_repositories(&snapshot)
            .iter()
            .any(|(_, _, rule)| *rule == TopFileRule::WhenSelected);
        let inputs = RenderInputs {
            missing_source,
            run_saltenv: saltenv.clone(),
            saltenv: saltenv.filter(|_| follows_saltenv),
            secrets: master.secrets_of(&minion, &labels)?,
            minion,
            grains,
            labels,
            environment,
            only_narrows,
            job_pillar,
            unmerged,
            nodegroups: master.tables().nodegroups(),
            options,
        };

        let secrets = Secrets::default();
        let host = Arc::new_cyclic(|host| RenderHost {
            master: Arc::clone(master),
            snapshot,
            inputs,
            secrets,
            pass: PrivateMutex::default(),
            reads: PrivateMutex::default(),
            vault_reads: VaultReads::default(),
            render_permit: permit,
            large_permit: PrivateMutex::default(),
            target_budget: PrivateMutex::default(),
            sandbox: None,
            python: PythonUse { host: host.clone(), ..PythonUse::default() },
        });

        Ok(Self { host })
    }

    /// Returns a cached pillar that is still valid for this rendering's inputs and files, if there
    /// is one.
    ///
    /// `request_id` identifies a minion's request, and is `None` for targeting and checks. A minion
    /// gets a cached error, or a pillar from untracked sources, only if it was rendered for the
    /// same request. `is_valid` decides whether an entry fits the files.
    pub(crate) fn look_up(
        &self,
        request_id: Option<u64>,
        is_valid: fn(&CacheEntry, &Snapshot) -> bool,
    ) -> Result<Option<Arc<EncodedPillar>>, RenderError> {
        let RenderHost { master, snapshot, inputs, .. } = &*self.host;
        let digest = self.digest_of_inputs();
        let now = master.io.clock.monotonic();
        let is_reusable = |entry: &CacheEntry| match request_id {
            Some(_) => {
                entry.request_id == request_id || (entry.result.is_ok() && !entry.reads.volatile)
            }
            None => {
                entry.result.is_ok()
                    && (!entry.reads.volatile || now < entry.created_at + VOLATILE_CACHE_TTL)
            }
        };
        let entries = master.cache.lock().get(&inputs.minion);
        let cached = entries.iter().find(|entry| {
            entry.inputs == digest && is_reusable(entry) && is_valid(entry, snapshot)
        });
        cached.map(|entry| entry.result.clone()).transpose()
    }

    /// Returns the pillar from the cache, or else renders and caches it. `request_id` identifies a
    /// minion's request, and is `None` for targeting and checks.
    pub(crate) fn cached_or_render(
        &self,
        request_id: Option<u64>,
    ) -> Result<Arc<EncodedPillar>, RenderError> {
        if let Some(cached) = self.look_up(request_id, CacheEntry::is_valid_for)? {
            return Ok(cached);
        }

        let RenderHost { master, snapshot, inputs, reads, .. } = &*self.host;

        // Render, note which files were read (for validating the cache entry), and encode the data.
        let result = self.render(None).and_then(|merged| {
            let environments = Vec::from_iter(merged.environments);
            self.record_files_read(merged.files)?;
            let controls = self.encode_controls(&merged.data);
            let encoded = self.encode(merged.data, environments, &merged.warnings)?;
            Ok(Arc::new(EncodedPillar {
                digest: blake3::hash(&encoded),
                encoded: encoded.into(),
                controls,
                warnings: merged.warnings,
            }))
        });

        // Cache every success. Cache a permanent error only for a minion's request, whose retry
        // needs it.
        if matches!((&result, request_id), (Ok(_), _) | (Err(RenderError::Broken { .. }), Some(_)))
        {
            let entry = CacheEntry {
                result: result.clone(),
                inputs: self.digest_of_inputs(),
                arguments: self.digest_of_arguments(),
                revisions: snapshot.revisions.clone().into(),
                reads: std::mem::take(&mut reads.lock()),
                request_id,
                created_at: master.io.clock.monotonic(),
            };
            master.cache.lock().put(&inputs.minion, entry);
        }

        result
    }

    /// Renders the pillar without using the cache, from the tree (the pillar's SLS files) and the
    /// external sources. If `key` is given, the result also records where the values of that key
    /// came from.
    pub(crate) fn render<'a>(
        &'a self,
        key: Option<&'a str>,
    ) -> Result<PillarBuilder<'a>, RenderError> {
        if let Some(error) = &self.host.inputs.missing_source {
            return Err(error.clone());
        }

        self.host.master.renderings.fetch_add(1, Ordering::Relaxed);
        self.host.secrets.set_named(self.host.inputs.secrets.clone());

        let mut builder = PillarBuilder::new(self, self.host.inputs.environment.clone(), key);

        // If `pillarenv` narrows the pillar, external sources must still see all environments.
        match self.unnarrowed_tree() {
            Ok(tree) => builder.unnarrowed = tree,
            // An error in the requested environment is more useful to the reader than an error in
            // another environment.
            Err(error) => return Err(builder.add_whole_tree().err().unwrap_or(error)),
        }

        // Merge the tree and the external sources in the configured order. As in Salt, `git_pillar`
        // is the first of the external sources.
        let merged = if self.host.master.config.external_first {
            builder.add_external_first()
        } else {
            builder.add_whole_tree().and_then(|()| builder.add_external())
        };

        // If the repository failed, the fault is this master's, and the result cannot be trusted.
        if self.host.snapshot.is_damaged() {
            return Err(RenderError::Later(
                "this master cannot read its copy of the pillar files; use another master".into(),
            ));
        }

        self.host.require_modules()?;
        merged.map(|()| builder)
    }

    /// Renders the pillar tree of all environments, if external sources must see that instead of
    /// the part that `pillarenv` selects. Returns `None` otherwise.
    ///
    /// An external source may take its path from a pillar key. If one environment overrides the key
    /// that another sets, a caller could otherwise use `pillarenv` to choose between the two paths.
    fn unnarrowed_tree(&self) -> Result<Option<Json>, RenderError> {
        let config = &self.host.master.config;
        if !self.host.inputs.only_narrows || config.external.is_empty() || config.external_first {
            return Ok(None);
        }

        let mut builder = PillarBuilder::new(self, None, None);
        builder.add_whole_tree()?;
        self.host.large_permit.lock().take();
        Ok(Some(builder.data))
    }

    /// Returns the locations where a grain, which a minion can forge, decides who gets pillar data.
    pub(crate) fn grain_exposures(&self) -> Result<Vec<String>, RenderError> {
        let repositories = pillar_passes::selected(
            &self.host.snapshot,
            &self.host.master.config,
            &self.host.inputs,
            None,
        );
        let mut exposed: Vec<String> = Vec::new();
        for pass in [Pass::Local].into_iter().chain(repositories) {
            *self.host.pass.lock() = pass;
            let task = WorkerTask::Exposed(self.host.subject(&map_of::<&str>([])));
            let mut found = self.perform(task)?.exposed;
            found.retain(|location| !exposed.contains(location));
            exposed.extend(found);
        }
        Ok(exposed)
    }

    /// Returns the merged top files, with secrets masked. As in Salt, those of `git_pillar` are
    /// left out.
    pub(crate) fn top(&self) -> Result<Json, RenderError> {
        *self.host.pass.lock() = Pass::Local;
        let subject = self.host.subject(&map_of::<&str>([]));
        let environment = self.host.inputs.environment.clone();

        let mut top = self.perform(WorkerTask::Top { subject, environment })?.data;
        self.host.secrets.mask_json(&mut top);
        Ok(top)
    }

    /// Runs `task` in a worker process.
    fn perform(&self, task: WorkerTask) -> Result<TaskOutput, RenderError> {
        let RenderHost { master, sandbox, .. } = &*self.host;
        let workers = sandbox.as_ref().map_or(&master.workers, |sandbox| &sandbox.workers);
        workers.perform(task, self.host.clone())
    }

    fn digest_of_inputs(&self) -> blake3::Hash {
        blake3::hash(&serde_json::to_vec(&self.host.inputs).unwrap_or_default())
    }

    fn digest_of_arguments(&self) -> blake3::Hash {
        let RenderInputs { environment, saltenv, only_narrows, job_pillar, .. } = &self.host.inputs;
        let arguments = (environment, saltenv, only_narrows, job_pillar);
        blake3::hash(&serde_json::to_vec(&arguments).unwrap_or_default())
    }

    /// Records the object id of each file in `files` (paths by environment), so that the cache can
    /// tell later whether the pillar is still valid.
    fn record_files_read(
        &self,
        files: BTreeMap<String, BTreeSet<String>>,
    ) -> Result<(), RenderError> {
        let RenderHost { snapshot, reads, .. } = &*self.host;
        let has_repositories = snapshot.parts().next().is_some();
        reads.lock().has_repositories = has_repositories;

        // Reads in environments that do not exist need no record, because a new environment
        // invalidates every cache entry anyway.
        for environment in snapshot.revisions.keys().map(|name| name.as_str()) {
            // A pass without a top file reads nothing, so the top files always count.
            let top_file = self.host.top_file();
            let read = files.get(environment).into_iter().flatten().map(String::as_str);
            for path in read.chain(has_repositories.then_some(top_file)) {
                let id = snapshot
                    .fingerprint(environment, path)
                    .map_err(|error| RenderError::Later(error.to_string()))?;
                reads.lock().files.insert((environment.into(), path.into()), id);
            }
        }
        Ok(())
    }

    /// Returns the controls of the `packed` pillar as JSON.
    fn encode_controls(&self, packed: &Json) -> Vec<u8> {
        // The minion does not get its secrets with the controls, so it could not mask them in the
        // result of a mine function.
        let mut controls = pillar::controls(&unpack(packed));
        self.host.secrets.mask_json(&mut controls.mine_functions);

        // Schedules and beacons need their secrets, so the minion is told what to mask.
        let definitions = &mut controls.definitions;
        let plain = Json::Array(vec![definitions.schedule.clone(), definitions.beacons.clone()]);
        let mut masked = plain.clone();
        self.host.secrets.mask_json(&mut masked);
        if masked != plain {
            definitions.secrets = self.host.secrets.hidden();
        }
        serde_json::to_vec(&controls).unwrap_or_default()
    }

    /// Encodes the pillar `data` for the minion, together with its labels, secrets and
    /// `master_tops`. Fails if the result is too deep or too large.
    fn encode(
        &self,
        data: Json,
        environments: Vec<String>,
        warnings: &[RenderError],
    ) -> Result<Vec<u8>, RenderError> {
        let RenderInputs { labels, secrets, .. } = &self.host.inputs;

        // The minion must also mask the decrypted, the external and the derived values.
        let mut derived = self.host.secrets.hidden();
        derived.retain(|text| secrets.values().all(|value| value != text));

        let config = &self.host.master.config;
        let has_decrypted = self.host.reads.lock().has_decrypted;
        let origins = PillarOrigins {
            has_decrypted,
            has_host_access: config.host_access,
            has_external_sources: !config.external.is_empty(),
        };

        // A warning does not name the minion, so that a plan shows it once for all of them.
        let for_minion = |warning: &RenderError| {
            if config.tells_causes || matches!(warning, RenderError::Broken { is_public: true, .. })
            {
                format!("pillar: {}", warning.cause())
            } else {
                format!("pillar: {}", warning.warning_without_cause("MINION"))
            }
        };
        let pillar = Pillar {
            tops: self.tops(&data)?,
            tops_refusal: None,
            environments,
            data,
            labels: labels.clone(),
            secrets: secrets.clone(),
            derived,
            warnings: warnings.iter().map(for_minion).collect(),
            is_confidential: origins.is_confidential(),
        };

        check_depth([&pillar.data])
            .map_err(|error| RenderError::public_error(error.to_string()))?;
        let encoded = encode(&pillar);
        if encoded.len() > PILLAR_BYTES_MAX {
            let cause = format!(
                "the pillar has {} bytes, which exceeds the limit of {PILLAR_BYTES_MAX}; serve \
                 large data as salt:// files instead",
                encoded.len()
            );
            return Err(RenderError::public_error(cause));
        }

        Ok(encoded)
    }

    /// Returns the SLS names that `master_tops` assigns to the minion, by environment. `packed` is
    /// the minion's pillar.
    pub(crate) fn tops(&self, packed: &Json) -> Result<BTreeMap<String, Vec<String>>, RenderError> {
        let host = &*self.host;
        if host.master.config.bridge.tops.is_empty() {
            return Ok(BTreeMap::new());
        }

        let minion = host.minion(&unpack(packed));
        let modules = &host.master.config.bridge.tops;
        host.ask_or_replay("master_tops", packed, || {
            let tops = saltern_bridge::tops(modules, |request| host.call_salt(&minion, request));
            tops.map_err(|cause| {
                let cause = format!("master_tops {cause}");
                RenderError::of_source("master_tops", &cause, &host.secrets)
            })
        })
    }
}

/// A pillar whose sources are being merged one after another.
pub(crate) struct PillarBuilder<'a> {
    /// The data merged so far, packed into JSON as it comes from a worker and goes to the minion.
    pub data: Json,
    /// The locations that have set `key` so far.
    pub origins: Vec<PillarOrigin>,
    /// The paths that templates have read or looked for, by environment.
    pub files: BTreeMap<String, BTreeSet<String>>,
    /// The mistakes in the files that were tolerated.
    pub warnings: Vec<RenderError>,
    /// The data of each external source that has been read.
    pub external: Vec<Value>,
    /// The environments in which templates have found a file.
    environments: BTreeSet<String>,
    /// The packed pillar of all environments. If `pillarenv` narrows the pillar, external sources
    /// see this instead of `data`, so that `pillarenv` cannot change the paths that they derive
    /// from pillar keys.
    unnarrowed: Option<Json>,
    rendering: &'a Rendering,
    /// The `pillarenv` under which the tree is rendered.
    environment: Option<String>,
    /// The pillar key whose origins are collected, if any.
    key: Option<&'a str>,
}

impl<'a> PillarBuilder<'a> {
    fn new(rendering: &'a Rendering, environment: Option<String>, key: Option<&'a str>) -> Self {
        Self {
            rendering,
            environment,
            key,
            unnarrowed: None,
            data: Map::new().into(),
            origins: Vec::new(),
            warnings: Vec::new(),
            files: BTreeMap::new(),
            external: Vec::new(),
            environments: BTreeSet::new(),
        }
    }

    /// Renders the local top files and then the repositories of `git_pillar`.
    fn add_whole_tree(&mut self) -> Result<(), RenderError> {
        let (local, repositories) = self.passes();
        let all: Vec<_> = local.into_iter().chain(repositories).collect();
        self.add_passes(&all, true)
    }

    /// Reads the repositories of `git_pillar`, the external sources, and then the local top files.
    fn add_external_first(&mut self) -> Result<(), RenderError> {
        let (local, repositories) = self.passes();
        self.add_passes(&repositories, local.is_none())?;
        self.add_external()?;
        self.add_passes(local.as_slice(), true)
    }

    /// Returns the local pass and those of the repositories. Passes without a top file are left
    /// out, but one always remains, in order to check the `pillarenv`.
    fn passes(&self) -> (Option<Pass>, Vec<Pass>) {
        let host = &self.rendering.host;

        // A top file that cannot be read counts as present, so that its pass fails instead of being
        // skipped.
        let has_top = |pass: &Pass| {
            let mut environments = host.snapshot.revisions.keys();
            environments
                .any(|name| !matches!(host.find(pass, name.as_str(), host.top_file()), Ok(None)))
        };

        let pillarenv = self.environment.as_deref();
        let mut repositories = Vec::new();
        for pass in
            pillar_passes::selected(&host.snapshot, &host.master.config, &host.inputs, pillarenv)
        {
            if has_top(&pass) {
                repositories.push(pass);
            }
        }

        let needs_local = repositories.is_empty() || has_top(&Pass::Local);
        (needs_local.then_some(Pass::Local), repositories)
    }

    /// Renders `passes` in order. `is_end` says whether no further pass follows them.
    fn add_passes(&mut self, passes: &[Pass], is_end: bool) -> Result<(), RenderError> {
        for (number, pass) in (1..).zip(passes) {
            self.add_pass(pass, is_end && number == passes.len())?;
        }
        Ok(())
    }

    /// Renders one pass over the tree in a worker process, and merges it over the data so far.
    fn add_pass(&mut self, pass: &Pass, is_last: bool) -> Result<(), RenderError> {
        let host = &self.rendering.host;
        *host.pass.lock() = pass.clone();

        // As in Salt, the templates of a repository do not see the data of other sources.
        let current = unpack(&self.data);
        let empty = map_of::<&str>([]);
        let mut subject = host.subject(if *pass == Pass::Local { &current } else { &empty });

        // A `pillarenv` that the top file of `base` must list is refused only if no pass lists it.
        let environment = self.environment.clone();
        let is_listed = environment.as_ref().is_some_and(|name| self.environments.contains(name));
        if is_listed || !is_last {
            subject.options.insert(UNLISTED_PILLARENV_IS_EMPTY.into(), true.into());
        }

        // The worker's result may need the permit that the last pass took.
        host.large_permit.lock().take();
        let key = self.key.map(str::to_owned);
        let tree = self.rendering.perform(WorkerTask::Render { subject, environment, key });
        let tree = tree.map_err(|error| self.naming_repository(pass, error))?;
        if tree.weight > LIGHT_BYTES_MAX {
            host.render_permit.hold();
        }

        // Keep the large-pillar permit only for a large result. The `hold` above has then pinned
        // the render permit, so this rendering never waits for one while it blocks large pillars.
        *host.large_permit.lock() = tree.large_permit.filter(|_| tree.weight > SMALL_WEIGHT_BYTES);
        for warning in tree.warnings.into_iter().take(WARNINGS_MAX - self.warnings.len()) {
            self.warnings.push(self.naming_repository(pass, warning));
        }
        for mut origin in tree.origins {
            let path = origin.location.rsplit_once(':').map_or("", |(path, _)| path);
            let found = host.find(pass, &origin.environment, path).ok().flatten();
            origin.source = found.and_then(|(_, source)| source).map(str::to_owned);
            self.origins.push(origin);
        }
        for (environment, paths) in tree.files {
            if paths.iter().any(|path| matches!(host.find(pass, &environment, path), Ok(Some(_)))) {
                self.environments.insert(environment.clone());
            }
            self.files.entry(environment).or_default().extend(paths);
        }
        self.data =
            if current.is_true() { self.merged(&current, &unpack(&tree.data))? } else { tree.data };
        Ok(())
    }

    /// Adds to `error` the name of the repository that `pass` renders, if it renders one.
    fn naming_repository(&self, pass: &Pass, mut error: RenderError) -> RenderError {
        if let Pass::Repository { environment, index } = pass
            && let RenderError::Broken { cause, .. } = &mut error
            && let Some((_, parts)) =
                self.rendering.host.snapshot.parts().find(|(name, _)| name == environment)
        {
            *cause = format!("{cause} (while rendering {})", parts[*index].name);
        }
        error
    }

    /// Merges `over` into `under` with the configured strategy, and returns the packed result.
    fn merged(&self, under: &Value, over: &Value) -> Result<Json, RenderError> {
        let options = from_json(&self.rendering.host.inputs.options.clone().into(), false);
        pillar::merge(&options, under, over)
            .map(|()| pack(under))
            .map_err(|error| RenderError::public_error(error.to_string()))
    }

    /// Masks the values in `data`, which the external source at `location` has added to `current`.
    ///
    /// Fails if they are too large to be searched for.
    fn hide_values(
        &self,
        location: &str,
        data: &Value,
        current: &Value,
    ) -> Result<(), RenderError> {
        let host = &self.rendering.host;
        let given = host.with_job_pillar(current);
        let texts = ext_pillar::texts_to_hide(data, &given, host.inputs.minion.as_str())
            .map_err(|error| RenderError::public_error(format!("{location} {error}")))?;

        host.secrets.hide(texts);
        Ok(())
    }

    /// Renders the `files` of a `file_tree` in a worker process, and returns their data.
    fn render_file_tree(&mut self, files: FileTemplates) -> Result<Value, RenderError> {
        let host = &self.rendering.host;
        let subject = host.subject(&map_of::<&str>([]));

        // The worker's result may need the permit that the pillar so far holds.
        let was_large = host.large_permit.lock().take().is_some();
        let output = self.rendering.perform(WorkerTask::FileTree { subject, files })?;
        if output.weight > LIGHT_BYTES_MAX {
            host.render_permit.hold();
        }
        if was_large || output.weight > SMALL_WEIGHT_BYTES {
            let acquire = || host.master.workers.large.admit(PILLAR_BYTES_MAX);
            *host.large_permit.lock() = output.large_permit.or_else(acquire);
        }

        self.warnings.extend(output.warnings);
        self.warnings.truncate(WARNINGS_MAX);
        Ok(unpack(&output.data))
    }

    /// Reads each `ext_pillar` source in order and merges its data over the pillar so far.
    ///
    /// If a `pillarenv` restricts the pillar to one environment, `self.unnarrowed` holds the pillar
    /// of all environments. The sources then get that one as their input, and their data is merged
    /// into both.
    fn add_external(&mut self) -> Result<(), RenderError> {
        let host = &self.rendering.host;
        if let Some(sandbox) = &host.sandbox {
            for placeholders in &sandbox.external {
                self.data = self.merged(&unpack(&self.data), &unpack(placeholders))?;
            }
            return Ok(());
        }

        for (number, source) in (1..).zip(&host.master.config.external) {
            // An external source may change at any time, which limits caching. `unpack` turns the
            // stored form of the pillar into a template value.
            host.mark_volatile();
            let location = format!("ext_pillar {number} ({})", source.name);
            let current = unpack(&self.data);
            let unnarrowed = self.unnarrowed.as_ref().map(unpack);
            let given = host.with_job_pillar(unnarrowed.as_ref().unwrap_or(&current));
            let mut read = || match ext_pillar::read(&**host, source, &given) {
                Ok(Content::Data(data)) => Ok(data),
                Ok(Content::Templates(files)) => self.render_file_tree(files),
                Err(reason) => {
                    let cause = format!("{location}: {reason}");
                    Err(RenderError::of_source(&location, &cause, &host.secrets))
                }
            };
            let data = match source.source {
                ExtPillarSource::Vault(_) | ExtPillarSource::Module(_) => {
                    let read_packed = || read().map(|data| pack(&data));
                    unpack(&host.ask_or_replay(&location, &pack(&given), read_packed)?)
                }
                ExtPillarSource::Command(_)
                | ExtPillarSource::Http(_)
                | ExtPillarSource::FileTree(_) => read()?,
            };

            if source.is_secret {
                self.hide_values(&location, &data, &current)?;
            }

            // Record the source as an origin if it sets the requested key.
            if let Some(value) = self.key.and_then(|key| lookup_path(&data, &key.into(), ":")) {
                self.origins.push(PillarOrigin {
                    environment: String::new(),
                    location,
                    source: None,
                    via: Vec::new(),
                    value: to_json(&value),
                });
            }

            if let Some(unnarrowed) = unnarrowed {
                // Merging shares maps between its arguments, so this one gets a copy.
                self.unnarrowed = Some(self.merged(&unnarrowed, &unpack(&pack(&data)))?);
            }

            self.data = self.merged(&current, &data)?;
            self.external.push(without_marks(&data));
        }

        Ok(())
    }
}
