//! What a worker does with a task, and the compiled templates that it keeps for the next.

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

/// Trees that are kept: the current one, one that is being pushed, and one of a job from before.
const TREES_MAX: NonZeroUsize = NonZeroUsize::new(3).expect("not zero");

/// Places at which a grain decides that are told.
const EXPOSED_MAX: usize = 1000;

pub(super) struct Templates {
    master: Arc<dyn Answers>,
    trees: LruCache<Revisions, (Arc<Files>, Arc<Compiled>)>,
    /// What the last task has left.
    spent: Option<(Merged, Renderer)>,
}

impl Templates {
    pub(super) fn new(master: Arc<dyn Answers>) -> Self {
        Self { master, trees: LruCache::new(TREES_MAX), spent: None }
    }

    /// Frees what the last task has left, for which its answer need not wait.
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

fn origin(source: &Source, key: &str) -> Option<Origin> {
    let (place, value) = source.says(key)?;
    let via = source.via.iter().map(ToString::to_string).collect();
    Some(Origin {
        environment: source.environment.clone(),
        location: place.to_string(),
        via,
        value: to_json(&value),
    })
}
