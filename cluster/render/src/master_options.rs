//! Provides the options of Salt's master that are looked up only if a template reads them.
//!
//! The roots come from the replicated state, so every master gives the same answer, although only
//! one has the directories. These options are not part of a pillar's cache key. A pillar that reads
//! one is therefore rendered for each job.

use crate::master::PillarMaster;
use crate::pillar_host::RenderHost;
use crate::snapshot::Revisions;
use saltern_repository::passes::Pass;
use saltern_wire::Value;
use saltern_wire::files::{Environment, ObjectId, Source, SourceKind, TreeKind};
use std::io;

impl PillarMaster {
    /// Returns the option `name`, or null if this module does not provide it.
    ///
    /// Fails if it is among the `salt_options`, and templates may not read those.
    pub(crate) fn option(&self, name: &str) -> Result<Value, String> {
        self.option_for(name, self.config.host_access)
    }

    /// Works like [`Self::option`] for a template that may read `salt_options` only if it
    /// `has_host_access`.
    pub(crate) fn option_for(&self, name: &str, has_host_access: bool) -> Result<Value, String> {
        let tables = self.tables();
        let current_roots = |tree| self.roots(tree, &tables.current_revisions(tree));
        Ok(match name {
            "file_roots" => current_roots(TreeKind::Files),
            "pillar_roots" => current_roots(TreeKind::Pillar),
            "nodegroups" => tables.nodegroups().definitions().clone().into(),
            "ext_pillar_first" => self.config.external_first.into(),
            "pillar_safe_render_error" => (!self.config.tells_causes).into(),
            _ => match self.config.bridge.options.get(name) {
                Some(_) if !has_host_access => {
                    return Err(saltern_sls::master_calls::hidden_option(name).message);
                }
                configured => configured.cloned().unwrap_or_default(),
            },
        })
    }

    /// Returns the value of `file_roots` or `pillar_roots`: a map from each environment in
    /// `revisions` to its directories. A commit that is not published, because it is only being
    /// checked, gets the directories of the newest revision.
    fn roots(&self, tree: TreeKind, revisions: &Revisions) -> Value {
        let of_environment = |(environment, commit): (&Environment, &ObjectId)| {
            let sources = self.watched(tree, environment, Some(*commit));
            let sources = sources.or_else(|| self.watched(tree, environment, None));
            let mut dirs = Vec::from_iter(sources.into_iter().flatten().map(|source| source.name));
            if dirs.is_empty() && tree == TreeKind::Pillar {
                dirs.push(virtual_root(environment));
            }
            (environment.to_string(), dirs)
        };
        revisions.iter().map(of_environment).collect()
    }

    /// Returns the sources of the revision `commit` that are directories on a master. `None`
    /// selects the newest revision. Returns `None` if the environment has no such revision.
    fn watched(
        &self,
        tree: TreeKind,
        environment: &Environment,
        commit: Option<ObjectId>,
    ) -> Option<Vec<Source>> {
        let record = self.tables().environment(tree, environment)?;
        let revision = record.revisions().find(|one| commit.is_none_or(|id| id == one.commit))?;
        let watched = revision.sources.iter().filter(|source| source.kind == SourceKind::Roots);
        Some(watched.cloned().collect())
    }
}

impl RenderHost {
    /// Does the same as [`PillarMaster::option`], for this rendering's revisions and arguments.
    pub(crate) fn option(&self, name: &str) -> Result<Value, String> {
        let Self { master, snapshot, inputs, .. } = self;
        let value = match name {
            "pillar_roots" if *self.pass.lock() == Pass::Local => {
                master.roots(TreeKind::Pillar, &snapshot.revisions)
            }
            "pillar_roots" => {
                let environments = snapshot.revisions.keys();
                environments.map(|name| (name.to_string(), vec![virtual_root(name)])).collect()
            }

            // The caller chooses `saltenv`, and could select another environment's data with it.
            "saltenv" => {
                self.mark_volatile();
                let is_chosen = inputs.run_saltenv.as_ref().is_some_and(|name| name != "base");
                if is_chosen && !master.config.trusts_pillarenv {
                    return Err("pillar templates are not allowed to read the saltenv of a run; \
                                use the variable saltenv, or see pillar_trust_pillarenv"
                        .into());
                }
                inputs.run_saltenv.clone().into()
            }

            // A preview never gets `salt_options`, and reports that it used placeholders.
            _ if self.sandbox.is_some() && master.config.bridge.options.contains_key(name) => {
                master.option(name).map(|_| Value::Null)?
            }
            _ => master.option(name)?,
        };

        if !value.is_null() {
            self.mark_volatile();
        }
        Ok(value)
    }

    /// Returns whether `path` in the pillar `environment` comes from the directory `root`. A path
    /// that is in none of the directories, for example because it was pushed, counts for every
    /// root.
    pub(crate) fn root_has(&self, environment: &str, root: &str, path: &str) -> io::Result<bool> {
        let environment = Environment::new(environment).map_err(io::Error::other)?;
        let Some(commit) = self.snapshot.revisions.get(&environment) else { return Ok(false) };
        let sources = self.master.watched(TreeKind::Pillar, &environment, Some(*commit));

        let mut holders = Vec::new();
        for source in sources.into_iter().flatten() {
            if self.snapshot.layer_has(source.layer, path)? {
                holders.push(source.name);
            }
        }
        Ok(holders.is_empty() || holders.iter().any(|holder| holder == root))
    }
}

/// Returns the made-up directory that `opts['pillar_roots']` shows for an environment whose files
/// come from a push or from git. It exists on no host: `file.read` and similar functions answer
/// from the published tree.
fn virtual_root(environment: &Environment) -> String {
    format!("/saltern/pillar/{environment}")
}
