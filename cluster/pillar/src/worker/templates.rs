//! Runs tasks inside a worker process, and caches compiled templates for later tasks.

use super::protocol::{Answers, Output, Subject, Task};
use super::remote::{Files, Remote, weigh};
use crate::error::Unrendered;
use crate::snapshot::Revisions;
use lru::LruCache;
use saltern_sls::data::{from_json, pack, to_json, unpack};
use saltern_sls::pillar::{self, Merged, Source};
use saltern_sls::secrets::Secrets;
use saltern_sls::{Compiled, Minion, Renderer, check_syntax};
use saltern_wire::pillar::Origin;
use std::num::NonZeroUsize;
use std::sync::Arc;

/// The number of pillar trees that a worker caches: the current one, one that is being pushed, and
/// one for an older job.
const TREES_MAX: NonZeroUsize = NonZeroUsize::new(3).expect("not zero");

/// The maximum number of reported locations where a grain decides who gets pillar data.
const EXPOSED_MAX: usize = 1000;

/// A worker's task runner, with its cache of files and compiled templates.
pub(super) struct Templates {
    master: Arc<dyn Answers>,
    trees: LruCache<Revisions, (Arc<Files>, Arc<Compiled>)>,
    /// The data of the last rendering. It is freed only after the result has been sent.
    spent: Option<(Merged, Renderer)>,
}

impl Templates {
    pub(super) fn new(master: Arc<dyn Answers>) -> Self {
        Self { master, trees: LruCache::new(TREES_MAX), spent: None }
    }

    /// Frees the data of the last task. This is a separate step so that sending the result does not
    /// wait for it.
    pub(super) fn clean_up(&mut self) {
        self.spent.take();
    }

    pub(super) fn perform(&mut self, task: Task) -> Result<Output, Unrendered> {
        match task {
            Task::Render { subject, environment, key } => {
                self.render(subject, environment.as_deref(), key.as_deref())
            }
            Task::Exposed(subject) => {
                let (renderer, remote) = self.renderer(subject);
                let found = pillar::exposed(&renderer)
                    .map_err(|error| Unrendered::of_template(&error, &remote.secrets))?;
                let exposed = found
                    .iter()
                    .take(EXPOSED_MAX)
                    .map(|place| remote.secrets.mask(&place.to_string()))
                    .collect();
                Ok(Output { exposed, ..Output::default() })
            }
            Task::Syntax { path, content } => {
                self.master.begin(&path);
                check_syntax(&path, &content)
                    .map_err(|error| Unrendered::of_template(&error, &Secrets::default()))?;
                Ok(Output::default())
            }
        }
    }

    /// Renders the pillar tree for one minion with `environment` as `pillarenv`. If `key` is given,
    /// also collects the locations that set it.
    fn render(
        &mut self,
        subject: Subject,
        environment: Option<&str>,
        key: Option<&str>,
    ) -> Result<Output, Unrendered> {
        let (renderer, remote) = self.renderer(subject);
        let tree = pillar::gather(&renderer, environment)
            .map_err(|error| Unrendered::of_template(&error, &remote.secrets))?;
        let origins: Vec<Origin> =
            tree.sources.iter().filter_map(|source| origin(source, key?)).collect();

        // Check the size before sending, and report derived secrets so that the master can mask
        // them.
        let data = pack(&tree.data);
        let weight = weigh(origins.iter().map(|origin| &origin.value).chain([&data]))
            .map_err(Unrendered::plainly)?;
        self.spent = Some((tree, renderer));
        remote.tell_secrets().map_err(Unrendered::plainly)?;

        Ok(Output {
            data,
            weight,
            origins,
            files: remote.take_paths().map_err(Unrendered::plainly)?,
            ..Output::default()
        })
    }

    /// Creates a renderer for the minion in `subject`, and returns it with its proxy for the
    /// master.
    fn renderer(&mut self, subject: Subject) -> (Renderer, Arc<Remote>) {
        let (files, compiled) = self.tree(&subject.revisions);
        let remote = Arc::new(Remote::new(files, &subject));
        let [grains, options] =
            [subject.grains, subject.options].map(|map| from_json(&map.into(), false));
        let minion = Minion { grains, pillar: unpack(&subject.pillar), options };
        (Renderer::sharing(compiled, remote.clone(), remote.clone(), &minion), remote)
    }

    /// Returns the files and compiled templates at `revisions`, from the cache if possible.
    fn tree(&mut self, revisions: &Revisions) -> (Arc<Files>, Arc<Compiled>) {
        let open = || {
            let files = Arc::new(Files::new(Arc::clone(&self.master), revisions.clone()));
            (Arc::clone(&files), Arc::new(Compiled::new(files)))
        };
        self.trees.get_or_insert(revisions.clone(), open).clone()
    }
}

/// Returns the location and the value with which the pillar file `source` sets `key`, or `None` if
/// it does not set it.
fn origin(source: &Source, key: &str) -> Option<Origin> {
    let (location, value) = source.says(key)?;
    let via = source.via.iter().map(ToString::to_string).collect();
    Some(Origin {
        environment: source.environment.clone(),
        location: location.to_string(),
        via,
        value: to_json(&value),
    })
}
