//! The host that is being assessed. This module renders its pillar, creates its renderers, and
//! turns rendering errors into findings.

use super::findings::{Findings, PILLAR_TREE};
use super::layout::TrackedTree;
use super::master::MasterHost;
use super::offline::is_pillar_target_refusal;
use super::salt_functions::{self, FunctionKind, RELEASES};
use super::{HostEngine, OfflineHost, Site, compare, grains};
use saltern_bridge::{Request, needs_daemons};
use saltern_sls::data::{self, from_json, map_of, pairs};
use saltern_sls::ext_pillar::file_tree::{self, Content};
use saltern_sls::{BASE, Error, ErrorKind, Host, Minion, Renderer, SourceLocation, pillar};
use saltern_wire::catalog::{self, Flag};
use saltern_wire::ext_pillar::{ExtPillar, ExtPillarSource};
use saltern_wire::migration::ExternalSource;
use saltern_wire::migration::FindingKind::{self, Bridge, Refused, Unknown, Warning};
use saltern_wire::{Map, MinionId, Value};
use serde_json::json;
use std::cell::RefCell;
use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;

/// One assessed host, either with or without the bridge.
///
/// Creating a subject makes its engine the current one of the thread, so earlier subjects of that
/// thread must no longer be used.
pub(super) struct Subject<'a> {
    pub site: &'a Site<'a>,
    pub engine: Box<dyn HostEngine>,
    /// The host's grains and options in Saltern, with an empty pillar.
    pub minion: Minion,
    /// The grains that the host has in Salt, as far as they are known.
    pub salt_grains: Map,
    /// Whether the operator has supplied the host's grains, which then include its custom grains.
    pub has_given_grains: bool,
    /// Whether the host and its masters may use stock Salt.
    pub has_bridge: bool,
    pub files: Arc<TrackedTree>,
    /// The tree of each pass over the pillar.
    pub pillar_trees: Vec<Arc<TrackedTree>>,
    /// The functions of this machine, for the templates of the state tree.
    pub host: Arc<OfflineHost>,
    /// The functions of this machine, for the pillar.
    pub pillar_host: Arc<OfflineHost>,
    pub master: Arc<MasterHost>,
    /// The directory and the name of each custom module that the host uses outside of templates.
    pub used_modules: RefCell<BTreeSet<(&'static str, String)>>,
}

impl<'a> Subject<'a> {
    /// Creates the host `id`, which has the `given` grains in Salt.
    ///
    /// Fails if the tree's custom modules cannot be read.
    pub(super) fn new(
        site: &'a Site<'a>,
        id: &MinionId,
        given: &Map,
        has_bridge: bool,
    ) -> io::Result<Self> {
        let mut salt_grains = site.configured_grains.clone();
        salt_grains.extend(given.clone());
        salt_grains.insert("id".into(), id.as_str().into());

        let grains = grains::in_saltern(site.machine_grains, id, &salt_grains);
        let engine = (site.new_engine)(id, grains, has_bridge);
        engine.load_python(site.environment.unwrap_or(BASE))?;
        let minion = engine.minion();

        let is_harmless = |function: &str| catalog::has(function, Flag::StrictlyReadOnly);
        let new_host = || {
            let host = match site.salt {
                Some(_) => OfflineHost::unrestricted(engine.functions()),
                None => OfflineHost::new(engine.functions(), is_harmless),
            };
            host.with_mine_check(site.has_masters)
        };
        let host = Arc::new(new_host());
        let pillar_host = Arc::new(new_host().for_pillar());
        let options = master_options(site, id.as_str(), /* has_salt_options */ true);
        let master = Arc::new(MasterHost {
            machine: pillar_host.clone(),
            host_access: site.served.host_access,
            has_bridge,
            salt: site.salt.as_ref().map(|salt| salt.for_master.clone()),
            modules: site.master_modules.clone(),
            minion: Minion { options, ..minion.clone() },
        });

        let mut subject = Self {
            site,
            engine,
            minion,
            salt_grains,
            has_given_grains: !given.is_empty(),
            has_bridge,
            files: TrackedTree::new(&site.files),
            pillar_trees: site
                .pillar_passes
                .iter()
                .map(|pass| TrackedTree::new(&pass.tree))
                .collect(),
            host,
            pillar_host,
            master,
            used_modules: RefCell::default(),
        };

        // Give the engine a renderer now. Otherwise it would render the pillar itself, and run the
        // commands in it. The renderer also sets the grains about Salt's version.
        subject.minion.grains = subject.renderer(&subject.minion).minion_for_copy().grains;
        Ok(subject)
    }

    /// Returns a new renderer of the state tree for `minion`. From now on, the engine's execution
    /// functions also see the grains and the pillar of `minion`.
    pub(super) fn renderer(&self, minion: &Minion) -> Renderer {
        let renderer = Renderer::new(self.files.clone(), self.host.clone(), minion);
        self.engine.use_renderer(&renderer);
        renderer
    }

    /// Returns the functions that pillar templates can call.
    pub(super) fn pillar_functions(&self) -> Arc<dyn Host> {
        if self.site.has_masters { self.master.clone() } else { self.pillar_host.clone() }
    }

    /// Returns the `opts` of pillar templates.
    pub(super) fn pillar_options(&self) -> data::Value {
        if !self.site.has_masters {
            return self.minion.options.clone();
        }
        let id = self.minion.options.get_attr("id").unwrap_or_default().to_string();
        master_options(self.site, &id, self.site.served.host_access)
    }

    /// Renders the pillar that the host gets with `grains`, and returns it with its warnings. An
    /// external source that cannot be read here is a warning of the kind `Offline`.
    ///
    /// Fails with the first error.
    pub(super) fn render_pillar(
        &self,
        grains: &data::Value,
    ) -> Result<(data::Value, Vec<Error>), Error> {
        let site = self.site;
        let empty = || map_of::<&str>([]);
        let mut minion =
            Minion { grains: grains.clone(), pillar: empty(), options: self.pillar_options() };
        let warnings = RefCell::new(Vec::new());

        let render = |index: usize, seen: &Minion| -> Result<data::Value, Error> {
            let tree = self.pillar_trees[index].clone();
            let renderer = Renderer::new(tree, self.pillar_functions(), seen);
            let part = pillar::gather(&renderer, site.pillar_environment)?.data;
            warnings.borrow_mut().extend(renderer.warnings().take());
            Ok(part)
        };
        let add_external =
            |minion: &mut Minion| self.add_external_pillar(minion, &mut warnings.borrow_mut());
        let external_first = site.served.repositories_first;
        merge_passes(site.pillar_passes, &mut minion, external_first, render, add_external)?;

        let is_sent = site.has_masters;
        let pillar =
            if is_sent { data::unpack(&data::pack(&minion.pillar)) } else { minion.pillar };
        Ok((pillar, warnings.into_inner()))
    }

    /// Asks the master's stock Salt for the data that `source`, an `ext_pillar` or `master_tops`
    /// module, has for `minion`. Fails with `Offline`, at the line that configures `source`.
    pub(super) fn read_source(
        &self,
        source: &ExternalSource,
        minion: &Minion,
        request: &Request<'_>,
    ) -> Result<Value, Error> {
        let pillar = data::without_marks(&minion.pillar);
        let minion =
            Minion { grains: minion.grains.clone(), pillar, options: self.pillar_options() };
        self.master.ask_salt(&minion, request).map_err(|error| Error {
            location: SourceLocation::new(source.file.clone(), source.line),
            message: format!("the data of '{}' is missing: {}", source.name, error.message),
            ..error
        })
    }

    /// Returns whether the tree's `dir` may provide `name`, and records that the host uses it.
    pub(super) fn use_module(&self, dir: &'static str, name: &str) -> bool {
        self.used_modules.borrow_mut().insert((dir, name.into()));
        !self.engine.custom_python().paths_for(dir, name).is_empty()
    }

    /// Returns whether Salt has `function`, which is neither built in nor defined by the tree.
    pub(super) fn is_only_in_salt(&self, kind: FunctionKind, function: &str) -> bool {
        let custom = || self.engine.custom_python();
        let exists = match kind {
            FunctionKind::Execution => {
                self.engine.is_built_in(function) || custom().functions.contains_key(function)
            }
            FunctionKind::State => {
                saltern_modules::find_state(function).is_some()
                    || custom().states.contains_key(function)
            }
        };
        !exists && !salt_functions::releases_with(kind, function).is_empty()
    }

    /// Returns whether the renderers `pipe` are the tree's own Python, which needs no Salt.
    pub(super) fn renders_without_salt(&self, pipe: &str, is_on_masters: bool) -> bool {
        if is_on_masters {
            return self.site.master_modules.index().can_render(pipe);
        }
        self.engine.custom_python().can_render(pipe)
    }

    /// Returns the advice for something that this assessment cannot decide.
    pub(super) fn next_step(&self) -> &'static str {
        match self.site.salt {
            Some(_) => "compare on the host with shadow mode",
            None => "pass --against-salt to check it",
        }
    }

    /// Returns the releases of Salt through which the bridge can run `function`, or `None` if the
    /// host's Salt does not have it either.
    pub(super) fn releases_with(&self, kind: FunctionKind, function: &str) -> Option<Vec<u64>> {
        if self.is_custom(kind, function) {
            return Some(RELEASES.into());
        }

        // A function counts as available if it is in the host's release or an earlier one.
        // Functions that Salt has dropped are still available as Salt extensions.
        let releases = salt_functions::releases_with(kind, function);
        let own = grains::salt_release(&self.salt_grains).unwrap_or(u64::MAX).max(RELEASES[0]);
        if releases.first().is_some_and(|first| *first <= own) {
            return Some(releases);
        }

        let request = Request::Lacks { function, state: kind == FunctionKind::State };
        compare::ask_salt(self, &request)?.ok()?.is_null().then(|| RELEASES.into())
    }

    /// Records `error` as a finding, and returns the kind that it got.
    ///
    /// `failure` is the kind for an ordinary error, such as a syntax error or a function that Salt
    /// lacks too. If `error` says that a function is not built in, that function is looked for in
    /// `named`, and among the functions that templates have asked for and not found.
    pub(super) fn report(
        &self,
        findings: &mut Findings,
        tree: &str,
        error: &Error,
        failure: FindingKind,
        named: &[(FunctionKind, String)],
    ) -> FindingKind {
        let (kind, mut message) = if error.needs_bridge() {
            self.judge_missing_feature(tree, error, failure, named)
        } else if is_pillar_target_refusal(error) {
            (Refused, error.summary().into())
        } else if matches!(error.kind, ErrorKind::Offline | ErrorKind::MissingSecret) {
            (Unknown, error.summary().into())
        } else {
            (failure, error.summary().into())
        };

        if kind == Unknown {
            message = format!("{message}; {}", self.next_step());
        }
        let is_configuration = error.location.file.starts_with('/');
        findings.add(kind, if is_configuration { "" } else { tree }, &error.location, message);
        kind
    }

    /// Returns the kind and the message of the finding for an `error` which says that a feature is
    /// not built in. The kind is `Bridge` only if the bridge can provide that feature.
    fn judge_missing_feature(
        &self,
        tree: &str,
        error: &Error,
        failure: FindingKind,
        named: &[(FunctionKind, String)],
    ) -> (FindingKind, String) {
        let feature = error.summary();
        let is_on_masters = tree == PILLAR_TREE && self.site.has_masters;
        let place =
            if is_on_masters { ", on masters with salt_bridge and pillar_host_access" } else { "" };

        // An offline check runs no renderer in Python, although a real run may have this one.
        let pipe = feature.strip_prefix("the renderer '").and_then(|rest| rest.strip_suffix('\''));
        if pipe.is_some_and(|pipe| self.renders_without_salt(pipe, is_on_masters)) {
            return (Unknown, format!("{feature} is not run during an offline check"));
        }

        let host = if tree == PILLAR_TREE { &self.pillar_host } else { &self.host };
        let missed = host.observed().missing_functions.into_iter();
        let mut functions =
            named.iter().cloned().chain(missed.map(|name| (FunctionKind::Execution, name)));
        let Some((kind, name)) = functions.find(|(_, name)| feature.contains(&format!("'{name}'")))
        else {
            return (Bridge, format!("{feature}{place}"));
        };

        let has_extensions = self.site.served.salt_options.contains_key("extension_modules");
        if is_on_masters && has_extensions && !self.has_bridge {
            return (Bridge, format!("{feature}{place}"));
        }

        // Python has looked for the function. The real host may have what its module lacks here.
        if !self.has_bridge
            && self.is_custom(kind, &name)
            && salt_functions::releases_with(kind, &name).is_empty()
        {
            return (Unknown, format!("{feature} is not available on this machine"));
        }

        let Some(releases) = self.releases_with(kind, &name) else {
            if let Some(first) = salt_functions::releases_with(kind, &name).first() {
                return (failure, format!("{feature} does not exist before Salt {first}"));
            }

            // The functions of older releases are not known.
            let is_older =
                grains::salt_release(&self.salt_grains).is_some_and(|own| own < RELEASES[0]);
            let kind = if is_older && failure == Warning { Unknown } else { failure };
            return (kind, format!("{feature} exists in no supported release of Salt"));
        };

        // A minion without its own settings for Vault gets its token from Salt's master.
        let has_vault = self.minion.options.get_attr("vault").is_ok_and(|vault| vault.is_true());
        let needs_token =
            name.starts_with("vault.") && self.site.has_masters && !is_on_masters && !has_vault;
        if kind == FunctionKind::Execution && (needs_daemons(&name) || needs_token) {
            return (
                Refused,
                format!("{feature} is not supported, because it needs Salt's own daemons"),
            );
        }

        let names = Vec::from_iter(releases.iter().map(u64::to_string)).join(" and ");
        let limit =
            if releases == RELEASES { String::new() } else { format!(" (only in Salt {names})") };
        (Bridge, format!("{feature}{limit}{place}"))
    }

    /// Returns whether the tree has a custom module that may define `function`.
    fn is_custom(&self, kind: FunctionKind, function: &str) -> bool {
        let custom = self.engine.custom_python();
        match kind {
            FunctionKind::Execution => custom.may_provide(function),
            FunctionKind::State => custom.may_provide_state(function),
        }
    }

    /// Returns the data of one `ext_pillar` source. A `file_tree` needs no Salt, because reading it
    /// contacts no server, and its templates are restricted like those of the pillar.
    fn read_external_pillar(
        &self,
        source: &ExternalSource,
        minion: &Minion,
    ) -> Result<data::Value, Error> {
        let entry = Map::from_iter([(source.name.clone(), source.arguments.clone())]);
        let parsed = ExtPillar::try_from(entry).map(|entry| entry.source);
        let Ok(ExtPillarSource::FileTree(tree)) = parsed else {
            let request = Request::ExtPillar { name: &source.name, arguments: &source.arguments };
            let part = self.read_source(source, minion, &request)?;
            return Ok(from_json(&part, /* ordered */ false));
        };

        let option = |name: &str| minion.options.get_attr(name).unwrap_or_default();
        let id = option("id").to_string();
        match file_tree::read(&tree, &id, &minion.grains, &option("nodegroups")) {
            Ok(Content::Data(data)) => Ok(data),
            Ok(Content::Templates(files)) => {
                files.render(&files.renderer(self.pillar_functions(), minion))
            }
            Err(error) => {
                let message = format!("the data of 'file_tree' is missing: {error}");
                let location = SourceLocation::new(source.file.clone(), source.line);
                Err(Error { location, ..Error::new(ErrorKind::Offline, message) })
            }
        }
    }

    fn add_external_pillar(
        &self,
        minion: &mut Minion,
        warnings: &mut Vec<Error>,
    ) -> Result<(), Error> {
        for source in &self.site.served.external_pillar {
            match self.read_external_pillar(source, minion) {
                Ok(part) if part.is_none() => {}
                Ok(part) => add_to_pillar(minion, part)?,
                Err(error) if error.kind != ErrorKind::Offline => return Err(error),
                Err(error) => {
                    self.pillar_host.observations.lock().placeholders += 1;
                    warnings.push(error);
                }
            }
        }
        Ok(())
    }
}

/// Returns a copy of `map` in which `entries` are set.
pub(super) fn with_entries<'a>(
    map: &data::Value,
    entries: impl IntoIterator<Item = (&'a str, Value)>,
) -> data::Value {
    let entries = entries
        .into_iter()
        .map(|(name, value)| (data::Value::from(name), from_json(&value, false)));
    map_of(pairs(map).into_iter().chain(entries))
}

/// Merges the `passes` over the pillar tree, and the external sources, into the pillar of `minion`.
/// `render` takes the index of a pass and the minion as that pass's templates see it, and returns
/// the rendered data.
///
/// Fails with the first error.
pub(crate) fn merge_passes(
    passes: &[super::PillarPass],
    minion: &mut Minion,
    external_first: bool,
    render: impl Fn(usize, &Minion) -> Result<data::Value, Error>,
    add_external: impl Fn(&mut Minion) -> Result<(), Error>,
) -> Result<(), Error> {
    for (index, pass) in passes.iter().enumerate() {
        if pass.is_local && external_first {
            add_external(minion)?;
        }

        let pillar = if pass.is_local { minion.pillar.clone() } else { map_of::<&str>([]) };
        let part = render(index, &Minion { pillar, ..minion.clone() })?;
        add_to_pillar(minion, part)?;
    }

    if external_first { Ok(()) } else { add_external(minion) }
}

/// Merges `part` over the pillar of `minion`.
pub(crate) fn add_to_pillar(minion: &mut Minion, part: data::Value) -> Result<(), Error> {
    if minion.pillar.is_true() {
        return pillar::merge(&minion.options, &minion.pillar, &part);
    }
    minion.pillar = part;
    Ok(())
}

/// Returns the `opts` with which a master renders the pillar of the minion `id`.
fn master_options(site: &Site<'_>, id: &str, has_salt_options: bool) -> data::Value {
    let served = site.served;
    let mut options = if has_salt_options { served.salt_options.clone() } else { Map::new() };
    options.insert("nodegroups".into(), json!({}));
    options.extend(served.options.clone());
    options.insert("id".into(), id.into());
    options.insert("pillarenv".into(), site.pillar_environment.into());
    options.insert("__role".into(), "master".into());
    options.insert("file_roots".into(), json!(served.file_roots));
    options.insert("pillar_roots".into(), json!(served.pillar_roots));
    options.insert("ext_pillar_first".into(), served.repositories_first.into());
    options.insert("saltenv".into(), site.environment.into());
    from_json(&options.into(), /* ordered */ false)
}
