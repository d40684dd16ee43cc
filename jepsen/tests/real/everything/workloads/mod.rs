//! The workloads of the mix. Each module has one workload, its check, and a test of that check.
//!
//! To add one, implement [`Workload`] and list it in [`all`].

mod backlog;
mod batches;
mod jobs;
mod orchestrations;
mod pushes;
mod returner;
mod revisions;
mod rollouts;
mod rules;
mod schedules;

use super::evidence::Evidence;
use super::fleet::{Fleet, Kind};
use super::hosts::{self, Essential};
use super::operator::Operator;
use async_trait::async_trait;
use saltern_api_types::endpoints::{Endpoint, PushAutomations};
use saltern_api_types::reactor::PushAutomationsRequest;
use saltern_jepsen::real::testbed::Testbed;
use saltern_jepsen::real::workload::pushes::push_directory;
use saltern_wire::Map;
use serde_json::{Value, json};

/// One kind of work, with the check of its promises.
#[async_trait(?Send)]
pub trait Workload {
    /// Returns the name with which the workload's tokens begin. It has no hyphen.
    fn name(&self) -> &'static str;

    /// Returns the kinds of minion on which the workload has to finish runs while faults go on.
    fn kinds(&self) -> &'static [Kind] {
        &Kind::ALL
    }

    /// Returns the sorts of run that the workload's check needs.
    fn essentials(&self) -> Vec<Essential> {
        Vec::new()
    }

    /// Adds the files and the automations that the workload needs.
    fn define(&self, _definitions: &mut Definitions) {}

    /// Prepares the workload, after the definitions are pushed and before the first fault.
    async fn begin(&mut self, _operator: &mut Operator) -> anyhow::Result<()> {
        Ok(())
    }

    /// Performs the operation with the number `round`, and remembers it for the check. An error
    /// fails the test, so a refusal or an unknown outcome is none.
    async fn operate(&mut self, _operator: &mut Operator, _round: usize) -> anyhow::Result<()> {
        Ok(())
    }

    /// Stops whatever would keep opening jobs, after the last fault has healed.
    async fn end(&mut self, _operator: &mut Operator) -> anyhow::Result<()> {
        Ok(())
    }

    /// Returns the violations in `evidence`.
    fn check(&self, evidence: &Evidence) -> Vec<String>;

    /// Does work that would spoil the evidence of the others, after all checks have passed. Returns
    /// the violations in it.
    async fn conclude(
        &mut self,
        _testbed: &mut Testbed,
        _operator: &mut Operator,
    ) -> anyhow::Result<Vec<String>> {
        Ok(Vec::new())
    }

    /// Returns the token of the operation `round`. No token is the beginning of another round's.
    fn token(&self, round: usize) -> String {
        format!("{}-{round:06}", self.name())
    }
}

/// Returns all workloads.
pub fn all() -> Vec<Box<dyn Workload>> {
    vec![
        Box::new(jobs::Jobs::default()),
        Box::new(batches::Batches::default()),
        Box::new(rules::Rules::default()),
        Box::new(schedules::ClusterSchedule::default()),
        Box::new(schedules::MinionSchedule::default()),
        Box::new(orchestrations::Orchestrations::default()),
        Box::new(rollouts::Rollouts::default()),
        Box::new(pushes::Pushes::default()),
        Box::new(returner::Returner),
        Box::new(revisions::Revisions::default()),
        Box::new(backlog::Backlog::default()),
    ]
}

/// The files and the automations of all workloads, which are pushed together.
pub struct Definitions {
    /// The path of the script that all jobs run ([`hosts::mark`]).
    mark: String,
    /// The options of a returner that writes to the database.
    database: Value,
    /// The name and the text of each file in the environment `base`.
    files: Vec<(&'static str, String)>,
    /// The keys of the file of automation definitions.
    automation: Map,
}

impl Definitions {
    /// Creates empty definitions for `fleet`.
    pub async fn new(fleet: &Fleet) -> anyhow::Result<Self> {
        // No partition affects a Unix socket, so a deposed leader can still reach the database.
        let postgres = fleet.postgres.lock().await;
        let sockets = postgres.sql_as_admin("SHOW unix_socket_directories")?;
        let database = json!({"host": sockets, "port": postgres.port, "sslmode": "disable"});

        let mark = hosts::mark(&fleet.testbed.dir);
        Ok(Self { mark, database, files: Vec::new(), automation: Map::new() })
    }

    /// Adds a rule for the events that match `tag`.
    fn add_rule(&mut self, tag: &str, rule: Value) {
        let rules = self.automation.entry("reactor".to_owned()).or_insert(json!([]));
        let entry = Map::from_iter([(tag.to_owned(), rule)]);
        rules.as_array_mut().expect("the rules are a list").push(entry.into());
    }

    /// Adds a schedule of the cluster.
    fn add_schedule(&mut self, name: &str, schedule: Value) {
        let schedules = self.automation.entry("schedule".to_owned()).or_insert(json!({}));
        schedules[name] = schedule;
    }

    /// Pushes the files, and then the automations.
    pub async fn push(self, fleet: &Fleet) -> anyhow::Result<()> {
        let testbed = &fleet.testbed;
        let tree = testbed.dir.join("base");
        std::fs::create_dir(&tree)?;
        for (name, text) in self.files {
            std::fs::write(tree.join(name), text)?;
        }
        push_directory(&testbed.context, 0, "base", &tree).await?;

        let push = PushAutomationsRequest {
            config: json!(self.automation),
            dry_run: false,
            based_on: None,
            force: false,
        };
        testbed.client().send(PushAutomations.body(&push)).await?;
        Ok(())
    }
}
