//! The data that the templates of one call see.
//!
//! It belongs to no phase of a state run, because states render templates too. A template can call
//! a function that changes the data while it is being rendered, so each part has its own cell.

use super::options::CallOptions;
use super::prefetch::TrialRendering;
use crate::mine;
use saltern_modules::Invocation;
use saltern_sls::Renderer;
use saltern_sls::compile::Chunk;
use saltern_sls::data::{self, from_json, pairs, to_json};
use saltern_wire::fetch::Revisions;
use saltern_wire::pillar::Pillar;
use saltern_wire::vault::{VaultEntry, VaultQuery};
use saltern_wire::{Map, Value, master_options};
use std::cell::{Cell, Ref, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

/// The grains, `opts`, pillar and mine of one call, and the renderer that is built from them.
#[derive(Default)]
pub(super) struct TemplateData {
    /// The minion's grains, with the changes that this call has made.
    pub grains: RefCell<Arc<Map>>,
    opts: RefCell<Opts>,
    /// The data that is merged on top of the pillar, from the call or from a test file.
    pub pillar_override: RefCell<Map>,
    /// The pillar that a master has rendered for this call, once it has been fetched.
    pub master_pillar: RefCell<Option<Rc<Pillar>>>,
    /// The results of this run's `mine.get` calls, cached so that repeating a call gives the same
    /// result.
    pub mine_cache: RefCell<Vec<(Invocation, Result<Value, String>)>>,
    /// The secrets that this call has read from Vault, each with the monotonic time of the read.
    pub vault_entries: RefCell<BTreeMap<VaultQuery, (Duration, VaultEntry)>>,
    /// The renderer of the state tree. It is created on first use, which loads the pillar.
    pub renderer: RefCell<Option<Renderer>>,
    /// Whether `renderer` is that of the local pillar tree, whose messages may be confidential.
    pub is_rendering_pillar: Cell<bool>,
    pub trial: Cell<TrialRendering>,
    /// The original values of data that the current state function received as JSON and may pass
    /// back to a template or serializer. They are retained because JSON turns numeric map keys into
    /// strings.
    pub originals: RefCell<Vec<data::Value>>,
    /// The `contents` argument of the current state, which may be binary data.
    pub contents: RefCell<Option<data::Value>>,
    /// Whether a template of the current state has failed to render.
    pub has_broken_template: Cell<bool>,
    /// The environment and the SLS names of each call of `state.sls_exists` or `state.id_exists`
    /// that is in progress.
    pub tested_sls: RefCell<Vec<(String, String)>>,
}

/// Salt's `opts`: the minion's options, overridden by those of the cluster and of the call. The
/// cluster's arrive only with the revisions, which a call may never need.
#[derive(Default)]
struct Opts {
    values: Map,
    /// The values that the cluster's settings must not override.
    pinned: Map,
}

impl TemplateData {
    /// Creates the data of a minion with `grains` and `options`, whose pillar is not loaded yet.
    pub(super) fn new(grains: Arc<Map>, options: Map) -> Self {
        let opts = Opts { values: options, pinned: Map::new() };
        Self { grains: RefCell::new(grains), opts: RefCell::new(opts), ..Self::default() }
    }

    /// Returns the current `opts`.
    pub(super) fn options(&self) -> Ref<'_, Map> {
        Ref::map(self.opts.borrow(), |opts| &opts.values)
    }

    /// Sets the option `name`. A renderer that exists already keeps the old value.
    pub(super) fn set_option(&self, name: &str, value: Value) {
        self.opts.borrow_mut().values.insert(name.into(), value);
    }

    /// Replaces all options with those of the run that this engine continues or is a copy of.
    pub(super) fn restore_options(&self, options: Map) {
        self.opts.borrow_mut().values = options;
    }

    /// Makes the options of `call`, such as `saltenv` and `test`, and its `pillar` visible to
    /// templates.
    pub(super) fn adopt_call_options(&self, call: &CallOptions) {
        let follows_saltenv = self.options().get("pillarenv_from_saltenv") == Some(&true.into());
        let pillarenv =
            call.pillarenv.as_ref().or(call.saltenv.as_ref().filter(|_| follows_saltenv));
        for (name, value) in [
            ("saltenv", call.saltenv.clone().map(Value::from)),
            ("pillarenv", pillarenv.cloned().map(Value::from)),
            ("test", call.test.map(Value::from)),
            ("failhard", call.failhard.map(Value::from)),
            ("strict", call.strict.then_some(Value::Bool(true))),
        ] {
            if let Some(value) = value {
                self.set_option(name, value);
            }
        }

        let failhard = call.failhard.map(|flag| ("failhard".to_owned(), flag.into()));
        self.opts.borrow_mut().pinned = Map::from_iter(failhard);

        if let Some(pillar) = &call.pillar {
            self.pillar_override.replace(pillar.clone());
        }
    }

    /// Applies the node groups and the options of `revisions` to the options of the call.
    pub(super) fn adopt_cluster_options(&self, revisions: &Revisions) {
        let Opts { values, pinned } = &mut *self.opts.borrow_mut();
        let groups = values.get("nodegroups").and_then(Value::as_object);
        let mut groups = groups.cloned().unwrap_or_default();
        groups.extend(revisions.nodegroups.definitions().clone());
        values.insert("nodegroups".into(), groups.into());

        for key in master_options::adopt(values, &revisions.options) {
            tracing::warn!(
                key,
                "the cluster's setting overrides this key of the minion's configuration; remove \
                 the key, or change the setting with `saltern config set`"
            );
        }
        values.extend(pinned.clone());
    }

    /// Prepares for a state function to run with the arguments `chunk`, by remembering the original
    /// values of `contents`, `context`, `defaults` and `dataset`.
    pub(super) fn begin_function(&self, chunk: &Chunk) {
        self.has_broken_template.set(false);
        self.contents.replace(chunk.get("contents").cloned());
        let variables =
            ["context", "defaults"].into_iter().filter_map(|name| chunk.get(name)).flat_map(pairs);
        self.originals.replace(
            variables.map(|(_, value)| value).chain(chunk.get("dataset").cloned()).collect(),
        );
    }

    /// Converts `json` back to template data. Uses the value from which `json` was made, if that is
    /// still known, because JSON turns numeric map keys into strings.
    pub(super) fn restore_from_json(&self, json: &Value) -> data::Value {
        let originals = self.originals.borrow();
        originals
            .iter()
            .find(|original| to_json(original) == *json)
            .cloned()
            .unwrap_or_else(|| from_json(json, true))
    }

    /// Returns the error message of the first `mine.get` call in this run that the masters failed
    /// to answer. A call with invalid arguments does not count, because it fails only its own
    /// state.
    pub(super) fn mine_failure(&self) -> Option<String> {
        self.mine_cache
            .borrow()
            .iter()
            .filter(|(call, result)| result.is_err() && mine::is_valid_get(call))
            .find_map(|(_, result)| Some(format!("mine.get: {}", result.as_ref().err()?)))
    }
}
