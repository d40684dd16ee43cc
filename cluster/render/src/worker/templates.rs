//! Runs tasks inside a worker process, and caches compiled templates for later tasks.

use super::orchestrations;
use super::preview::StateComparer;
use super::protocol::{MasterAccess, TaskInputs, TaskOutput, WorkerTask};
use super::reactions::ReactionTemplates;
use super::remote::{CachedFiles, MasterProxy, weigh};
use crate::error::{RenderError, take_warnings};
use crate::snapshot::Revisions;
use lru::LruCache;
use saltern_api_types::pillar::PillarOrigin;
use saltern_repository::passes::Pass;
use saltern_sls::data::{from_json, pack, to_json, unpack};
use saltern_sls::ext_pillar::file_tree::FileTemplates;
use saltern_sls::pillar::{self, MergedPillar, PillarSourceFile};
use saltern_sls::secrets::Secrets;
use saltern_sls::{Minion, Renderer, TemplateCache, check_syntax};
use saltern_wire::master_options::top_file_path;
use std::collections::BTreeMap;
use std::num::NonZeroUsize;
use std::sync::Arc;

/// The number of pillar trees that a worker caches: the current one, one that is being pushed, and
/// one for an older job.
const TREES_MAX: NonZeroUsize = NonZeroUsize::new(3).expect("not zero");

/// The maximum number of reported locations where a grain decides who gets pillar data.
const EXPOSED_MAX: usize = 1000;

/// The files and the compiled templates of one pass over a pillar tree.
type CachedTree = (Arc<CachedFiles>, Arc<TemplateCache>);

/// A worker's task runner, with its cache of files and compiled templates.
pub(super) struct Templates {
    master: Arc<dyn MasterAccess>,
    /// The cached trees, by their revisions and the path of the top file. That path decides which
    /// files a pass finds.
    trees: LruCache<(Revisions, String), BTreeMap<Pass, CachedTree>>,
    reactions: ReactionTemplates,
    /// The caches of the one preview for which this worker was started, if it was.
    preview: Option<StateComparer>,
    /// The data of the last rendering. It is freed only after the result has been sent.
    last_rendering: Option<(MergedPillar, Renderer)>,
}

impl Templates {
    pub(super) fn new(master: Arc<dyn MasterAccess>) -> Self {
        let reactions = ReactionTemplates::new(Arc::clone(&master));
        Self {
            master,
            trees: LruCache::new(TREES_MAX),
            reactions,
            preview: None,
            last_rendering: None,
        }
    }

    /// Frees the data of the last task. This is a separate step so that sending the result does not
    /// wait for it.
    pub(super) fn clean_up(&mut self) {
        self.last_rendering.take();
    }

    pub(super) fn perform(&mut self, task: WorkerTask) -> Result<TaskOutput, RenderError> {
        match task {
            WorkerTask::Render { subject, environment, key } => {
                self.render(subject, environment.as_deref(), key.as_deref())
            }
            WorkerTask::Exposed(subject) => {
                let (renderer, proxy) = self.renderer(subject);
                let exposures = pillar::find_exposures(&renderer)
                    .map_err(|error| RenderError::of_template(&error, &proxy.secrets))?;
                let exposed = exposures
                    .iter()
                    .take(EXPOSED_MAX)
                    .map(|location| proxy.secrets.mask(&location.to_string()))
                    .collect();
                Ok(TaskOutput { exposed, ..TaskOutput::default() })
            }
            WorkerTask::Top { subject, environment } => {
                let (renderer, proxy) = self.renderer(subject);
                let mut data = saltern_sls::top::show_pillar(&renderer, environment.as_deref())
                    .map_err(|error| RenderError::of_template(&error, &proxy.secrets))?;
                proxy.secrets.mask_json(&mut data);
                weigh(std::iter::once(&data)).map_err(RenderError::public_error)?;
                Ok(TaskOutput { data, ..TaskOutput::default() })
            }
            WorkerTask::FileTree { subject, files } => self.render_file_tree(subject, &files),
            WorkerTask::React(task) => {
                Ok(TaskOutput { reactions: self.reactions.render(&task), ..TaskOutput::default() })
            }
            WorkerTask::Evaluate { expressions, variables } => {
                let conditions = self.reactions.evaluate(&expressions, &variables);
                Ok(TaskOutput { conditions, ..TaskOutput::default() })
            }
            WorkerTask::Orchestrate(task) => {
                let orchestration = Some(orchestrations::perform(Arc::clone(&self.master), *task));
                Ok(TaskOutput { orchestration, ..TaskOutput::default() })
            }
            WorkerTask::Preview(task) => {
                let comparer = match &mut self.preview {
                    Some(comparer) => comparer,
                    empty => empty.insert(StateComparer::open(&self.master, &task.trees)?),
                };
                let verdict = Some(Box::new(comparer.compare(*task)));
                Ok(TaskOutput { verdict, ..TaskOutput::default() })
            }
            WorkerTask::Syntax { path, content } => {
                self.master.begin_sls(&path);
                check_syntax(&path, &content)
                    .map_err(|error| RenderError::of_template(&error, &Secrets::default()))?;
                Ok(TaskOutput::default())
            }
        }
    }

    /// Renders the pillar tree for one minion with `environment` as `pillarenv`. If a pillar `key`
    /// is given, also collects the files and lines that set it.
    fn render(
        &mut self,
        inputs: TaskInputs,
        environment: Option<&str>,
        key: Option<&str>,
    ) -> Result<TaskOutput, RenderError> {
        let (renderer, proxy) = self.renderer(inputs);
        let convert = |error| RenderError::of_template(&error, &proxy.secrets);
        let tree = pillar::gather(&renderer, environment).map_err(convert)?;
        let warnings = take_warnings(&renderer).map_err(convert)?;
        let origins: Vec<PillarOrigin> =
            tree.sources.iter().filter_map(|source| origin(source, key?)).collect();

        // Check the size before sending, and report derived secrets so that the master can mask
        // them.
        let data = pack(&tree.data);
        let weight = weigh(origins.iter().map(|origin| &origin.value).chain([&data]))
            .map_err(RenderError::public_error)?;
        self.last_rendering = Some((tree, renderer));
        proxy.report_derived_secrets().map_err(RenderError::public_error)?;

        Ok(TaskOutput {
            data,
            weight,
            origins,
            warnings: warnings.into_iter().map(convert).collect(),
            files: proxy.take_paths().map_err(RenderError::public_error)?,
            ..TaskOutput::default()
        })
    }

    /// Renders one minion's `files` of a `file_tree`.
    fn render_file_tree(
        &mut self,
        inputs: TaskInputs,
        files: &FileTemplates,
    ) -> Result<TaskOutput, RenderError> {
        let (of_tree, proxy) = self.renderer(inputs);
        let renderer = files.renderer(proxy.clone(), of_tree.minion());
        let convert = |error| RenderError::of_template(&error, &proxy.secrets);
        let data = pack(&files.render(&renderer).map_err(convert)?);
        let warnings = take_warnings(&renderer).map_err(convert)?;

        let weight = weigh(std::iter::once(&data)).map_err(RenderError::public_error)?;
        proxy.report_derived_secrets().map_err(RenderError::public_error)?;
        let warnings = warnings.into_iter().map(convert).collect();
        Ok(TaskOutput { data, weight, warnings, ..TaskOutput::default() })
    }

    /// Creates a renderer for the minion that `inputs` describes. Also returns the proxy through
    /// which its templates reach the master.
    fn renderer(&mut self, inputs: TaskInputs) -> (Renderer, Arc<MasterProxy>) {
        let (files, compiled) = self.tree(&inputs);
        let proxy = Arc::new(MasterProxy::new(files, &inputs));
        let [grains, options] =
            [inputs.grains, inputs.options].map(|map| from_json(&map.into(), false));
        let minion = Minion { grains, pillar: unpack(&inputs.pillar), options };
        (Renderer::with_cache(compiled, proxy.clone(), proxy.clone(), &minion), proxy)
    }

    /// Returns the files and compiled templates for `inputs`, cached if possible.
    fn tree(&mut self, inputs: &TaskInputs) -> CachedTree {
        let TaskInputs { revisions, pass, options, .. } = inputs;
        let top_file = top_file_path(options.get("state_top").and_then(|path| path.as_str()));
        let open = || {
            let files = Arc::new(CachedFiles::new(Arc::clone(&self.master), revisions.clone()));
            (Arc::clone(&files), Arc::new(TemplateCache::new(files)))
        };
        let passes =
            self.trees.get_or_insert_mut((revisions.clone(), top_file.into()), BTreeMap::new);
        passes.entry(pass.clone()).or_insert_with(open).clone()
    }
}

/// Returns the location and the value with which the pillar file `source` sets `key`, or `None` if
/// it does not set it.
fn origin(source: &PillarSourceFile, key: &str) -> Option<PillarOrigin> {
    let (location, value) = source.lookup(key)?;
    let via = source.via.iter().map(ToString::to_string).collect();
    Some(PillarOrigin {
        environment: source.environment.clone(),
        location: location.to_string(),
        source: None,
        via,
        value: to_json(&value),
    })
}
