//! One rendering: the tree and the external sources, merged. Everything here blocks.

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

/// For how long targets and checks go by a pillar whose sources may have changed without notice.
/// Runs never do.
const RECENT: Duration = Duration::from_secs(600);

/// Memory of a pillar, in bytes, above which its rendering keeps its turn while it waits: few such
/// are held at a time.
const LIGHT_BYTES_MAX: usize = 4 << 20;

/// Which pillar is wanted.
#[derive(Clone)]
pub(crate) struct Order {
    pub minion: MinionId,
    pub revisions: Revisions,
    /// `pillarenv`.
    pub environment: Option<String>,
    /// Whether an admin chose `environment`. Its own top file then counts, unless that of `base`
    /// names the environment.
    pub is_environment_of_admin: bool,
    /// `pillar=` of the job, if it may decide what the minion gets. The minion lays it over the
    /// result in any case.
    pub given: Map,
    /// The grains to render with; `None` for those that the minion has when the rendering begins.
    pub grains: Option<Map>,
}

impl Order {
    /// No `pillarenv`, and nothing of a job.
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

    /// The same under a `pillarenv` that an admin chose.
    pub(crate) fn of_admin(
        minion: &MinionId,
        revisions: &Revisions,
        environment: Option<&Environment>,
    ) -> Self {
        let environment = environment.map(ToString::to_string);
        Self { environment, is_environment_of_admin: true, ..Self::plain(minion, revisions) }
    }
}

/// Whether a minion has told its grains. Its labels it has from operators.
pub(crate) fn has_reported(grains: &Map) -> bool {
    grains.keys().any(|name| name != LABELS_GRAIN)
}

/// A rendering that is ready to begin.
pub(crate) struct Rendering {
    pub host: Arc<Host>,
}

impl Rendering {
    pub(crate) fn prepare(
        master: &Arc<Master>,
        order: Order,
        turn: Turn,
    ) -> Result<Self, Unrendered> {
        let Order { minion, revisions, environment, is_environment_of_admin, given, grains } =
            order;
        let mut grains = grains.map_or_else(|| master.tables().grains(&minion), Ok)?;
        let labels = master.tables().labels(&minion)?;
        if !has_reported(&grains) {
            return Err(Unrendered::Later(format!("{minion} has not reported its grains yet")));
        }

        grains.insert("id".into(), minion.as_str().into());
        set_labels(&mut grains, &labels);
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
            given,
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
            turn,
            large_place: Mutex::default(),
            target_budget: Mutex::default(),
        };

        Ok(Self { host: Arc::new(host) })
    }

    /// What the cache has that still holds. `asked` names the request of a minion.
    pub(crate) fn look_up(&self, asked: Option<u64>) -> Result<Option<Arc<Rendered>>, Unrendered> {
        let Host { master, snapshot, inputs, .. } = &*self.host;
        let digest = self.digest_of_inputs();
        let now = master.io.clock.monotonic();
        let is_recent = |entry: &Entry| match asked {
            Some(_) => entry.asked == asked || (entry.result.is_ok() && !entry.reads.volatile),
            None => entry.result.is_ok() && (!entry.reads.volatile || now < entry.made + RECENT),
        };
        let held = master.cache.lock().get(&inputs.minion);
        let found = held
            .iter()
            .find(|entry| entry.inputs == digest && is_recent(entry) && entry.holds_at(snapshot));
        found.map(|entry| entry.result.clone()).transpose()
    }

    /// The pillar from the cache, or else rendered and put there.
    pub(crate) fn cached(&self, asked: Option<u64>) -> Result<Arc<Rendered>, Unrendered> {
        if let Some(found) = self.look_up(asked)? {
            return Ok(found);
        }

        let Host { master, snapshot, inputs, reads, .. } = &*self.host;
        let result = self.render(None).and_then(|merged| {
            self.note_files(merged.files)?;
            let encoded = self.encode(merged.data)?;
            Ok(Arc::new(Rendered { digest: blake3::hash(&encoded), encoded: encoded.into() }))
        });

        if matches!((&result, asked), (Ok(_), _) | (Err(Unrendered::Broken { .. }), Some(_))) {
            let entry = Entry {
                result: result.clone(),
                inputs: self.digest_of_inputs(),
                revisions: snapshot.revisions.clone(),
                reads: std::mem::take(&mut reads.lock()),
                asked,
                made: master.io.clock.monotonic(),
            };
            master.cache.lock().put(&inputs.minion, entry);
        }

        result
    }

    /// The pillar, and where the values of `key` came from.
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

        match self.unnarrowed_tree() {
            Ok(tree) => merging.unnarrowed = tree,
            // An error in the environment that the reader asked for says more than one in another
            // environment.
            Err(error) => return Err(merging.add_tree().err().unwrap_or(error)),
        }

        let mut steps = [Merging::add_tree, Merging::add_external];
        if self.host.master.config.external_first {
            steps.reverse();
        }

        let merged = steps.iter().try_for_each(|step| step(&mut merging));
        if self.host.snapshot.is_damaged() {
            return Err(Unrendered::Later(
                "this master cannot read its copy of the pillar: ask another one".into(),
            ));
        }

        merged.map(|()| merging)
    }

    /// Renders the tree of all environments, if external sources must see that instead of the part
    /// that `pillarenv` picks.
    ///
    /// A source may take its path from the pillar. If one environment overrides the key that
    /// another one sets, a reader could otherwise choose between the two paths.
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

    /// The places at which a grain decides.
    pub(crate) fn exposed(&self) -> Result<Vec<String>, Unrendered> {
        Ok(self.perform(Task::Exposed(self.host.subject(&map_of::<&str>([]))))?.exposed)
    }

    fn perform(&self, task: Task) -> Result<Output, Unrendered> {
        self.host.master.workers.perform(task, self.host.clone())
    }

    fn digest_of_inputs(&self) -> blake3::Hash {
        blake3::hash(&serde_json::to_vec(&self.host.inputs).unwrap_or_default())
    }

    fn note_files(&self, files: BTreeMap<String, BTreeSet<String>>) -> Result<(), Unrendered> {
        let Host { snapshot, reads, .. } = &*self.host;
        // An environment that appears ends every entry, so that those which do not exist need no
        // note.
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

    fn encode(&self, data: Json) -> Result<Vec<u8>, Unrendered> {
        let Inputs { labels, secrets, .. } = &self.host.inputs;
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

    /// What `master_tops` gives to the minion.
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

/// A pillar, as far as its sources have been merged.
pub(crate) struct Merging<'a> {
    /// Packed, as it comes from a worker and goes to the minion.
    pub data: Json,
    pub origins: Vec<Origin>,
    /// The paths that templates looked at, by environment.
    files: BTreeMap<String, BTreeSet<String>>,
    /// What external sources see in the place of `data`, packed. See
    /// [`Rendering::unnarrowed_tree`].
    unnarrowed: Option<Json>,
    rendering: &'a Rendering,
    key: Option<&'a str>,
}

impl Merging<'_> {
    fn add_tree(&mut self) -> Result<(), Unrendered> {
        let host = &self.rendering.host;
        let so_far = unpack(&self.data);
        let environment = host.inputs.environment.clone();
        let key = self.key.map(str::to_owned);
        let tree = self.rendering.perform(Task::Render {
            subject: host.subject(&so_far),
            environment,
            key,
        })?;
        if tree.weight > LIGHT_BYTES_MAX {
            host.turn.hold();
        }

        // It has its turn for good by now, so it never waits for one while others wait for this
        // place.
        *host.large_place.lock() = tree.large_place.filter(|_| tree.weight > SMALL_WEIGHT_BYTES);
        self.origins.extend(tree.origins);
        self.files = tree.files;
        self.data =
            if so_far.is_true() { self.merged(&so_far, &unpack(&tree.data))? } else { tree.data };
        Ok(())
    }

    fn merged(&self, under: &Value, over: &Value) -> Result<Json, Unrendered> {
        let options = from_json(&self.rendering.host.master.config.options.clone().into(), false);
        pillar::merge(&options, under, over)
            .map(|()| pack(under))
            .map_err(|error| Unrendered::plainly(error.to_string()))
    }

    fn add_external(&mut self) -> Result<(), Unrendered> {
        let host = &self.rendering.host;
        for (number, source) in (1..).zip(&host.master.config.external) {
            host.note_volatile();
            let place = format!("ext_pillar {number} ({})", source.name);
            let so_far = unpack(&self.data);
            let unnarrowed = self.unnarrowed.as_ref().map(unpack);
            let data = external::read(
                host,
                source,
                &host.with_given(unnarrowed.as_ref().unwrap_or(&so_far)),
            )
            .map_err(|cause| {
                Unrendered::of_source(&place, &format!("{place}: {cause}"), &host.secrets)
            })?;

            if let Some(value) = self.key.and_then(|key| find(&data, &key.into(), ":")) {
                self.origins.push(Origin {
                    environment: String::new(),
                    location: place,
                    via: Vec::new(),
                    value: to_json(&value),
                });
            }

            if let Some(unnarrowed) = unnarrowed {
                // Merging shares maps between its arguments, so this one gets a copy.
                self.unnarrowed = Some(self.merged(&unnarrowed, &unpack(&pack(&data)))?);
            }

            self.data = self.merged(&so_far, &data)?;
        }

        Ok(())
    }
}
