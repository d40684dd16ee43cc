//! One rendering of a minion's pillar, which merges the pillar tree with the external sources.
//! Every function here may block.

use crate::cache::{Entry, Rendered};
use crate::error::Unrendered;
use crate::external;
use crate::host::{Host, Inputs};
use crate::large::SMALL_WEIGHT_BYTES;
use crate::master::Master;
use crate::snapshot::Revisions;
use crate::turn::Turn;
use crate::worker::{Output, Task};
use parking_lot::Mutex;
use saltern_sls::data::{Value, find, from_json, map_of, pack, to_json, unpack};
use saltern_sls::pillar;
use saltern_sls::secrets::Secrets;
use saltern_wire::files::Environment;
use saltern_wire::limits::PILLAR_BYTES_MAX;
use saltern_wire::pillar::{LABELS_GRAIN, Origin, Pillar, set_labels};
use saltern_wire::value::check_depth;
use saltern_wire::{Map, MinionId, Value as Json, encode};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// The time for which targeting and checks reuse a cached pillar that depends on untracked sources,
/// such as commands or the mine. Jobs never reuse such a pillar.
const RECENT: Duration = Duration::from_secs(600);

/// The memory use of a pillar, in bytes, above which its rendering keeps its permit while it waits
/// for external sources. This limits how many such pillars are in memory at once.
const LIGHT_BYTES_MAX: usize = 4 << 20;

/// A request to render the pillar of one minion.
#[derive(Clone)]
pub(crate) struct Order {
    pub minion: MinionId,
    pub revisions: Revisions,
    /// The `pillarenv` to render with.
    pub environment: Option<String>,
    /// Whether an admin chose `environment`. If so, the environment's own top file applies, unless
    /// the top file of `base` names the environment.
    pub is_environment_of_admin: bool,
    /// The job's `pillar=` argument, if it is trusted to influence what the minion gets. Trusted or
    /// not, the minion merges the argument over the result.
    pub given: Map,
    /// The grains to render with. `None` uses the grains that the minion has when the rendering
    /// begins.
    pub grains: Option<Map>,
}

impl Order {
    /// Creates a request without a `pillarenv` and without any data from a job.
    pub(crate) fn plain(minion: &MinionId, revisions: &Revisions) -> Self {
        Self {
            minion: minion.clone(),
            revisions: revisions.clone(),
            environment: None,
            is_environment_of_admin: false,
            given: Map::new(),
            grains: None,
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
        Self { environment, is_environment_of_admin: true, ..Self::plain(minion, revisions) }
    }
}

/// Returns whether a minion has reported its `grains`. The labels grain does not count, because
/// operators set it.
pub(crate) fn has_reported(grains: &Map) -> bool {
    grains.keys().any(|name| name != LABELS_GRAIN)
}

/// One rendering of a minion's pillar, with all of its inputs collected.
pub(crate) struct Rendering {
    pub host: Arc<Host>,
}

impl Rendering {
    /// Collects the inputs for rendering `request`: the minion's grains, labels and secrets, and
    /// the pillar files.
    ///
    /// Fails with a temporary error if the minion has not reported its grains yet or an input
    /// cannot be read.
    pub(crate) fn prepare(
        master: &Arc<Master>,
        request: Order,
        permit: Turn,
    ) -> Result<Self, Unrendered> {
        let Order {
            minion,
            revisions,
            environment,
            is_environment_of_admin,
            given: job_pillar,
            grains,
        } = request;
        let mut grains = grains.map_or_else(|| master.tables().grains(&minion), Ok)?;
        let labels = master.tables().labels(&minion)?;
        if !has_reported(&grains) {
            return Err(Unrendered::Later(format!("{minion} has not reported its grains yet")));
        }

        // Overwrite the id and labels, so that the minion cannot forge them.
        grains.insert("id".into(), minion.as_str().into());
        set_labels(&mut grains, &labels);

        // Only an admin's `pillarenv` activates a top file that is otherwise ignored.
        let mut unmerged = master.unmerged(&revisions);
        if is_environment_of_admin {
            unmerged.retain(|name| Some(name) != environment.as_ref());
        }

        let only_narrows =
            environment.is_some() && !is_environment_of_admin && !master.config.trusts_pillarenv;
        let inputs = Inputs {
            secrets: master.secrets_of(&minion, &labels)?,
            minion,
            grains,
            labels,
            environment,
            only_narrows,
            given: job_pillar,
            unmerged,
        };

        let snapshot = master.snapshot(&revisions)?;
        let secrets = Secrets::default();
        let host = Host {
            master: Arc::clone(master),
            snapshot,
            inputs,
            secrets,
            reads: Mutex::default(),
            turn: permit,
            large_place: Mutex::default(),
            target_budget: Mutex::default(),
        };

        Ok(Self { host: Arc::new(host) })
    }

    /// Returns a cached pillar that is still valid for this rendering's inputs and files, if there
    /// is one.
    ///
    /// `request_id` identifies a minion's request, and is `None` for targeting and checks. A minion
    /// gets a cached error, or a pillar from untracked sources, only if it was rendered for the
    /// same request.
    pub(crate) fn look_up(
        &self,
        request_id: Option<u64>,
    ) -> Result<Option<Arc<Rendered>>, Unrendered> {
        let Host { master, snapshot, inputs, .. } = &*self.host;
        let digest = self.digest_of_inputs();
        let now = master.io.clock.monotonic();
        let is_reusable = |entry: &Entry| match request_id {
            Some(_) => entry.asked == request_id || (entry.result.is_ok() && !entry.reads.volatile),
            None => entry.result.is_ok() && (!entry.reads.volatile || now < entry.made + RECENT),
        };
        let entries = master.cache.lock().get(&inputs.minion);
        let found = entries
            .iter()
            .find(|entry| entry.inputs == digest && is_reusable(entry) && entry.holds_at(snapshot));
        found.map(|entry| entry.result.clone()).transpose()
    }

    /// Returns the pillar from the cache, or else renders and caches it. `request_id` identifies a
    /// minion's request, and is `None` for targeting and checks.
    pub(crate) fn cached(&self, request_id: Option<u64>) -> Result<Arc<Rendered>, Unrendered> {
        if let Some(found) = self.look_up(request_id)? {
            return Ok(found);
        }

        let Host { master, snapshot, inputs, reads, .. } = &*self.host;
        let result = self.render(None).and_then(|merged| {
            self.note_files(merged.files)?;
            let encoded = self.encode(merged.data)?;
            Ok(Arc::new(Rendered { digest: blake3::hash(&encoded), encoded: encoded.into() }))
        });

        // Cache every success. Cache a permanent error only for a minion's request, whose retry
        // needs it.
        if matches!((&result, request_id), (Ok(_), _) | (Err(Unrendered::Broken { .. }), Some(_))) {
            let entry = Entry {
                result: result.clone(),
                inputs: self.digest_of_inputs(),
                revisions: snapshot.revisions.clone(),
                reads: std::mem::take(&mut reads.lock()),
                asked: request_id,
                made: master.io.clock.monotonic(),
            };
            master.cache.lock().put(&inputs.minion, entry);
        }

        result
    }

    /// Renders the pillar without using the cache. If `key` is given, the result also records where
    /// the values of that key came from.
    pub(crate) fn render<'a>(&'a self, key: Option<&'a str>) -> Result<Merging<'a>, Unrendered> {
        self.host.master.renderings.fetch_add(1, Ordering::Relaxed);
        self.host.secrets.give(self.host.inputs.secrets.clone());

        let mut merging = Merging {
            rendering: self,
            key,
            unnarrowed: None,
            data: Map::new().into(),
            origins: Vec::new(),
            files: BTreeMap::new(),
        };

        // If `pillarenv` narrows the pillar, external sources must still see all environments.
        match self.unnarrowed_tree() {
            Ok(tree) => merging.unnarrowed = tree,
            // An error in the requested environment is more useful to the reader than an error in
            // another environment.
            Err(error) => return Err(merging.add_tree().err().unwrap_or(error)),
        }

        // Merge the tree and the external sources in the configured order.
        let mut steps = [Merging::add_tree, Merging::add_external];
        if self.host.master.config.external_first {
            steps.reverse();
        }

        let merged = steps.iter().try_for_each(|step| step(&mut merging));

        // If the repository failed, the fault is this master's, and the result cannot be trusted.
        if self.host.snapshot.is_damaged() {
            return Err(Unrendered::Later(
                "this master cannot read its copy of the pillar: ask another one".into(),
            ));
        }

        merged.map(|()| merging)
    }

    /// Renders the pillar tree of all environments, if external sources must see that instead of
    /// the part that `pillarenv` selects. Returns `None` otherwise.
    ///
    /// An external source may take its path from a pillar key. If one environment overrides the key
    /// that another sets, a caller could otherwise use `pillarenv` to choose between the two paths.
    fn unnarrowed_tree(&self) -> Result<Option<Json>, Unrendered> {
        let config = &self.host.master.config;
        if !self.host.inputs.only_narrows || config.external.is_empty() || config.external_first {
            return Ok(None);
        }

        let subject = self.host.subject(&map_of::<&str>([]));
        let tree = self.perform(Task::Render { subject, environment: None, key: None })?;
        if tree.weight > LIGHT_BYTES_MAX {
            self.host.turn.hold();
        }
        Ok(Some(tree.data))
    }

    /// Returns the locations where a grain, which a minion can forge, decides who gets pillar data.
    pub(crate) fn exposed(&self) -> Result<Vec<String>, Unrendered> {
        Ok(self.perform(Task::Exposed(self.host.subject(&map_of::<&str>([]))))?.exposed)
    }

    /// Runs `task` in a worker process.
    fn perform(&self, task: Task) -> Result<Output, Unrendered> {
        self.host.master.workers.perform(task, self.host.clone())
    }

    fn digest_of_inputs(&self) -> blake3::Hash {
        blake3::hash(&serde_json::to_vec(&self.host.inputs).unwrap_or_default())
    }

    /// Records the object id of each file in `files` (paths by environment), so that the cache can
    /// tell later whether the pillar is still valid.
    fn note_files(&self, files: BTreeMap<String, BTreeSet<String>>) -> Result<(), Unrendered> {
        let Host { snapshot, reads, .. } = &*self.host;
        // Reads in environments that do not exist need no record, because a new environment
        // invalidates every cache entry anyway.
        for environment in snapshot.revisions.keys().map(|name| name.as_str()) {
            for path in files.get(environment).into_iter().flatten() {
                let id = snapshot
                    .id(environment, path)
                    .map_err(|error| Unrendered::Later(error.to_string()))?;
                reads.lock().files.insert((environment.into(), path.clone()), id);
            }
        }
        Ok(())
    }

    /// Encodes the pillar `data` for the minion, together with its labels, secrets and
    /// `master_tops`. Fails if the result is too deep or too large.
    fn encode(&self, data: Json) -> Result<Vec<u8>, Unrendered> {
        let Inputs { labels, secrets, .. } = &self.host.inputs;

        // The minion must also mask the strings that templates derived from secrets.
        let mut derived = self.host.secrets.hidden();
        derived.retain(|text| secrets.values().all(|value| value != text));

        let pillar = Pillar {
            tops: self.tops(&data)?,
            data,
            labels: labels.clone(),
            secrets: secrets.clone(),
            derived,
        };

        check_depth([&pillar.data]).map_err(|error| Unrendered::plainly(error.to_string()))?;
        let encoded = encode(&pillar);
        if encoded.len() > PILLAR_BYTES_MAX {
            let cause = format!(
                "it has {} bytes, the limit is {PILLAR_BYTES_MAX}: serve large data as files",
                encoded.len()
            );
            return Err(Unrendered::plainly(cause));
        }

        Ok(encoded)
    }

    /// Returns the SLS names that `master_tops` assigns to the minion, by environment. `packed` is
    /// the minion's pillar.
    fn tops(&self, packed: &Json) -> Result<BTreeMap<String, Vec<String>>, Unrendered> {
        let host = &*self.host;
        if host.master.config.bridge.tops.is_empty() {
            return Ok(BTreeMap::new());
        }

        host.note_volatile();
        host.master.bridges.tops(host, &host.minion(&unpack(packed))).map_err(|cause| {
            Unrendered::of_source("master_tops", &format!("master_tops {cause}"), &host.secrets)
        })
    }
}

/// A pillar whose sources are being merged one after another.
pub(crate) struct Merging<'a> {
    /// The data merged so far, packed into JSON as it comes from a worker and goes to the minion.
    pub data: Json,
    /// The locations that have set `key` so far.
    pub origins: Vec<Origin>,
    /// The paths that templates have read or looked for, by environment.
    files: BTreeMap<String, BTreeSet<String>>,
    /// The packed pillar of all environments, which external sources see instead of `data`. See
    /// [`Rendering::unnarrowed_tree`].
    unnarrowed: Option<Json>,
    rendering: &'a Rendering,
    /// The pillar key whose origins are collected, if any.
    key: Option<&'a str>,
}

impl Merging<'_> {
    /// Renders the pillar tree in a worker process and merges it over the data so far.
    fn add_tree(&mut self) -> Result<(), Unrendered> {
        let host = &self.rendering.host;
        let current = unpack(&self.data);
        let environment = host.inputs.environment.clone();
        let key = self.key.map(str::to_owned);
        let tree = self.rendering.perform(Task::Render {
            subject: host.subject(&current),
            environment,
            key,
        })?;
        if tree.weight > LIGHT_BYTES_MAX {
            host.turn.hold();
        }

        // Keep the large-pillar permit only for a large result. The `hold` above has then pinned
        // the render permit, so this rendering never waits for one while it blocks large pillars.
        *host.large_place.lock() = tree.large_place.filter(|_| tree.weight > SMALL_WEIGHT_BYTES);
        self.origins.extend(tree.origins);
        self.files = tree.files;
        self.data =
            if current.is_true() { self.merged(&current, &unpack(&tree.data))? } else { tree.data };
        Ok(())
    }

    /// Merges `over` into `under` with the configured strategy, and returns the packed result.
    fn merged(&self, under: &Value, over: &Value) -> Result<Json, Unrendered> {
        let options = from_json(&self.rendering.host.master.config.options.clone().into(), false);
        pillar::merge(&options, under, over)
            .map(|()| pack(under))
            .map_err(|error| Unrendered::plainly(error.to_string()))
    }

    /// Reads each `ext_pillar` source in order and merges its data over the pillar so far.
    fn add_external(&mut self) -> Result<(), Unrendered> {
        let host = &self.rendering.host;
        for (number, source) in (1..).zip(&host.master.config.external) {
            host.note_volatile();
            let location = format!("ext_pillar {number} ({})", source.name);
            let current = unpack(&self.data);
            let unnarrowed = self.unnarrowed.as_ref().map(unpack);
            let data = external::read(
                host,
                source,
                &host.with_given(unnarrowed.as_ref().unwrap_or(&current)),
            )
            .map_err(|reason| {
                Unrendered::of_source(&location, &format!("{location}: {reason}"), &host.secrets)
            })?;

            // Record the source as an origin if it sets the requested key.
            if let Some(value) = self.key.and_then(|key| find(&data, &key.into(), ":")) {
                self.origins.push(Origin {
                    environment: String::new(),
                    location,
                    via: Vec::new(),
                    value: to_json(&value),
                });
            }

            if let Some(unnarrowed) = unnarrowed {
                // Merging shares maps between its arguments, so this one gets a copy.
                self.unnarrowed = Some(self.merged(&unnarrowed, &unpack(&pack(&data)))?);
            }

            self.data = self.merged(&current, &data)?;
        }

        Ok(())
    }
}
