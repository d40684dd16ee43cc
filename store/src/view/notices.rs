//! Describes the conditions in the replicated state that an operator must know about to understand
//! a job's results.

use crate::tables::Tables;
use roaring::RoaringBitmap;
use saltern_wire::Value;
use saltern_wire::files::TreeKind;
use saltern_wire::freeze::NAMED_MAX;
use saltern_wire::job::Job;
use saltern_wire::plan::{APPLY_PLAN, PLAN};
use saltern_wire::rollback::{AT_KEYWORD, hold_notice};

impl Tables {
    /// Returns one line for each condition that affects `job` now: freezes of its minions, and
    /// environments that are not at the newest state of their sources.
    ///
    /// Only the minions in `readable` are named. `None` stands for all minions.
    pub fn job_notices(&self, job: &Job, readable: Option<&RoaringBitmap>) -> Vec<String> {
        let minions = readable.map_or_else(|| job.targets.clone(), |some| some & &job.targets);
        let freezes = self.freezes(Some(&minions));
        let mut notices: Vec<String> =
            freezes.iter().take(NAMED_MAX).map(ToString::to_string).collect();
        if freezes.len() > NAMED_MAX {
            notices.push("more minions are frozen; list them with `saltern freezes`".into());
        }

        let Some(revisions) = &job.revisions else { return notices };
        notices.extend(selected_revision_notice(job));

        let live = self.live();
        for row in live.index.environments.values().filter(|row| row.held) {
            let used = revisions.for_tree(row.tree).get(&row.name);
            let current = row.current().filter(|current| used == Some(&current.commit));
            notices.extend(current.map(|current| hold_notice(row.tree, &row.name, current)));
        }
        notices
    }
}

/// States which revisions a plan uses, if its argument `at` has selected one.
fn selected_revision_notice(job: &Job) -> Option<String> {
    job.keywords.get(AT_KEYWORD).filter(|_| [PLAN, APPLY_PLAN].contains(&&*job.function))?;
    let name = job.keywords.get("saltenv").and_then(Value::as_str).unwrap_or("base");
    let commits = job.revisions.as_ref()?.for_tree(TreeKind::Files);
    let (_, commit) = commits.iter().find(|(environment, _)| environment.as_str() == name)?;
    Some(format!(
        "the plan uses files/{name} at the selected revision {}; the pillar and all other \
         environments are as they were when the plan was made",
        commit.short()
    ))
}
