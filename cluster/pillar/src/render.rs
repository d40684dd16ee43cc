//! One rendering: the tree and the external sources, merged. Everything here blocks.

use crate::cache::Entry;
use crate::error::Unrendered;
use crate::external;
use crate::host::{Host, Inputs};
use crate::master::{Master, lock};
use crate::snapshot::Revisions;
use saltern_sls::data::{Value, find, map_of, pack, to_json};
use saltern_sls::secrets::Secrets;
use saltern_sls::{Compiled, Renderer, pillar};
use saltern_wire::limits::PILLAR_BYTES_MAX;
use saltern_wire::pillar::{LABELS_GRAIN, Origin, Pillar, set_labels};
use saltern_wire::value::check_depth;
use saltern_wire::{Map, MinionId, encode};
use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};
use std::time::Duration;

/// For how long targets and checks go by a pillar whose sources may have changed without notice. Runs never do.
const RECENT: Duration = Duration::from_secs(600);

/// Which pillar is wanted.
#[derive(Clone)]
pub(crate) struct Order {
    pub minion: MinionId,
    pub revisions: Revisions,
    /// `pillarenv`.
    pub environment: Option<String>,
    /// `pillar=` of the job. Templates see it; the minion lays it over the result.
    pub given: Map,
}

impl Order {
    /// All environments, and nothing of a job.
    pub(crate) fn plain(minion: &MinionId, revisions: &Revisions) -> Self {
        Self { minion: minion.clone(), revisions: revisions.clone(), environment: None, given: Map::new() }
    }
}

/// Whether a minion has told its grains. Its labels it has from operators.
pub(crate) fn has_reported(grains: &Map) -> bool {
    grains.keys().any(|name| name != LABELS_GRAIN)
}

/// A rendering that is ready to begin.
pub(crate) struct Rendering {
    pub host: Arc<Host>,
    compiled: Arc<Compiled>,
}

impl Rendering {
    pub(crate) fn prepare(master: &Arc<Master>, order: Order) -> Result<Self, Unrendered> {
        let Order { minion, revisions, environment, given } = order;
        let (mut grains, labels) = (master.tables().grains(&minion)?, master.tables().labels(&minion)?);
        if !has_reported(&grains) {
            return Err(Unrendered::Later(format!("{minion} has not reported its grains yet")));
        }
        grains.insert("id".into(), minion.as_str().into());
        set_labels(&mut grains, &labels);
        let inputs =
            Inputs { secrets: master.secrets_of(&minion, &labels)?, minion, grains, labels, environment, given };
        let secrets = Secrets::default();
        secrets.give(inputs.secrets.clone());
        let (snapshot, compiled) = master.snapshot(&revisions)?;
        let host = Host { master: Arc::clone(master), snapshot, inputs, secrets, reads: Mutex::default() };
        Ok(Self { host: Arc::new(host), compiled })
    }

    /// The pillar from the cache if it still holds, else rendered. `asked` names the request of a minion.
    pub(crate) fn cached(&self, asked: Option<u64>) -> Result<Arc<Entry>, Unrendered> {
        let Host { master, snapshot, inputs: given, reads, .. } = &*self.host;
        let (inputs, now) = (blake3::hash(&serde_json::to_vec(given).unwrap_or_default()), master.io.clock.monotonic());
        let is_recent = |entry: &Entry| if asked.is_some() { entry.asked == asked } else { now < entry.made + RECENT };
        let held = lock(&master.cache).get(&given.minion);
        if let Some(entry) = held
            && entry.inputs == inputs
            && (!entry.reads.volatile || is_recent(&entry))
            && entry.holds_at(snapshot)
        {
            return Ok(entry);
        }
        let encoded = self.encode(&self.render(None)?.0)?;
        let entry = Arc::new(Entry {
            digest: blake3::hash(&encoded),
            encoded: encoded.into(),
            inputs,
            revisions: snapshot.revisions.clone(),
            reads: std::mem::take(&mut lock(reads)),
            asked,
            made: now,
        });
        lock(&master.cache).put(given.minion.clone(), Arc::clone(&entry));
        Ok(entry)
    }

    /// The pillar, and where the values of `key` came from.
    pub(crate) fn render(&self, key: Option<&str>) -> Result<(Value, Vec<Origin>), Unrendered> {
        self.host.master.renderings.fetch_add(1, Ordering::Relaxed);
        let mut merging = Merging { rendering: self, key, data: map_of::<&str>([]), origins: Vec::new() };
        let mut steps = [Merging::add_tree, Merging::add_external];
        if self.host.master.config.external_first {
            steps.reverse();
        }
        let merged = steps.iter().try_for_each(|step| step(&mut merging));
        if self.host.snapshot.is_damaged() {
            return Err(Unrendered::Later("this master cannot read its copy of the pillar: ask another one".into()));
        }
        merged.map(|()| (merging.data, merging.origins))
    }

    /// A renderer whose templates see `pillar`, with that of the job laid over it.
    pub(crate) fn renderer(&self, pillar: &Value) -> Renderer {
        let minion = self.host.minion(pillar);
        Renderer::sharing(Arc::clone(&self.compiled), self.host.clone(), self.host.clone(), &minion)
    }

    fn encode(&self, data: &Value) -> Result<Vec<u8>, Unrendered> {
        let Inputs { labels, secrets, .. } = &self.host.inputs;
        let mut derived = self.host.secrets.hidden();
        derived.retain(|text| secrets.values().all(|value| value != text));
        let pillar = Pillar {
            data: pack(data),
            labels: labels.clone(),
            secrets: secrets.clone(),
            derived,
            tops: self.tops(data)?,
        };
        check_depth([&pillar.data]).map_err(|error| Unrendered::plainly(error.to_string()))?;
        let encoded = encode(&pillar);
        if encoded.len() > PILLAR_BYTES_MAX {
            let cause =
                format!("it has {} bytes, the limit is {PILLAR_BYTES_MAX}: serve large data as files", encoded.len());
            return Err(Unrendered::plainly(cause));
        }
        Ok(encoded)
    }

    /// What `master_tops` gives to the minion.
    fn tops(&self, pillar: &Value) -> Result<BTreeMap<String, Vec<String>>, Unrendered> {
        let host = &*self.host;
        if host.master.config.bridge.tops.is_empty() {
            return Ok(BTreeMap::new());
        }
        host.note_volatile();
        host.master.bridges.tops(host, &host.minion(pillar)).map_err(|cause| Unrendered::Broken {
            cause: format!("master_tops {}", host.secrets.mask(&cause)),
            place: Some("master_tops".into()),
        })
    }

    fn broken(&self, error: &saltern_sls::Error) -> Unrendered {
        Unrendered::of_template(error, &self.host.secrets)
    }
}

/// A pillar, as far as its sources have been merged.
struct Merging<'a> {
    rendering: &'a Rendering,
    key: Option<&'a str>,
    data: Value,
    origins: Vec<Origin>,
}

impl Merging<'_> {
    fn add_tree(&mut self) -> Result<(), Unrendered> {
        let (rendering, renderer) = (self.rendering, self.rendering.renderer(&self.data));
        let tree = pillar::gather(&renderer, rendering.host.inputs.environment.as_deref());
        let tree = tree.map_err(|error| rendering.broken(&error))?;
        for source in tree.sources {
            let Some((place, value)) = self.key.and_then(|key| source.says(key)) else { continue };
            let via = source.via.iter().map(ToString::to_string).collect();
            self.origins.push(Origin {
                environment: source.environment,
                place: place.to_string(),
                via,
                value: to_json(&value),
            });
        }
        if !self.data.is_true() {
            self.data = tree.data;
            return Ok(());
        }
        pillar::merge(&renderer, &self.data, &tree.data).map_err(|error| rendering.broken(&error))
    }

    fn add_external(&mut self) -> Result<(), Unrendered> {
        let (rendering, host) = (self.rendering, &self.rendering.host);
        for (number, source) in (1..).zip(&host.master.config.external) {
            host.note_volatile();
            let (place, renderer) = (format!("ext_pillar {number} ({})", source.name), rendering.renderer(&self.data));
            let data = external::read(host, source, renderer.pillar()).map_err(|cause| Unrendered::Broken {
                cause: format!("{place}: {}", host.secrets.mask(&cause)),
                place: Some(place.clone()),
            })?;
            if let Some(value) = self.key.and_then(|key| find(&data, &key.into(), ":")) {
                self.origins.push(Origin {
                    environment: String::new(),
                    place,
                    via: Vec::new(),
                    value: to_json(&value),
                });
            }
            pillar::merge(&renderer, &self.data, &data).map_err(|error| rendering.broken(&error))?;
        }
        Ok(())
    }
}
