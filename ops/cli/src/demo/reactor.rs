//! The part of the demo that shows the reactor. It defines a rule, and sends a series of events
//! just before the leader is killed. The next leader must react to each of them exactly once.
//!
//! Every reaction appends a line to a file on this machine, so reactions are counted on disk,
//! independently of what the cluster reports.

use super::states::Terminal;
use super::{DemoNarrator, schedule};
use futures::future::try_join_all;
use saltern_api_types::JobSummary;
use saltern_api_types::endpoints::{Endpoint, ListJobs, SendEvent};
use saltern_api_types::event::SendEventRequest;
use saltern_api_types::query::JobListQuery;
use saltern_client::Client;
use saltern_fleet::bring_up::Cluster;
use saltern_wire::Map;
use saltern_wire::event::Cause;
use serde::Serialize;
use std::collections::BTreeSet;
use std::path::PathBuf;
use std::time::Duration;

/// The number of events that are sent just before the leader is killed.
const EVENTS: usize = 20;

/// The maximum time to wait for all reactions after the leader was killed.
const REACTIONS_TIMEOUT: Duration = Duration::from_secs(20);

/// The pause between two checks for reactions.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The demo's rule.
const RULES: &str = "\
reactor:
  - 'shop/order/*':
      files: [/srv/reactor/order.sls]
      from: []
";

/// The reaction file. `LOG` stands for the file in which the reactions are counted.
const REACTION: &str = "\
ship:
  local.cmd.run:
    - tgt: minion-1
    - arg:
        - echo {{ tag }} >> LOG
";

/// The count of the reactions to the events that were sent just before the leader was killed.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
pub struct ReactorReport {
    /// The number of events that the cluster acknowledged.
    pub events: usize,
    /// The number of reactions that had not run yet when the leader was killed.
    pub outstanding: usize,
    /// The number of events whose reaction never ran.
    pub lost: usize,
    /// The number of reactions beyond one for each event.
    pub duplicates: usize,
}

/// The progress of the reactor demo, from defining the rule to counting its reactions.
pub struct ReactorDemo {
    terminal: Terminal,
    /// The file to which each reaction appends the tag of its event.
    log: PathBuf,
    /// The number of reactions that had not run yet when the leader was killed.
    outstanding: usize,
}

impl ReactorDemo {
    /// Writes the reaction file, the rule and the demo's schedule, and pushes them to the masters.
    ///
    /// Fails if a file cannot be written or a `saltern` command fails.
    pub(crate) async fn define(
        cluster: &Cluster,
        narrator: &mut DemoNarrator,
    ) -> anyhow::Result<Self> {
        let dir = cluster.fleet.masters[0].dir.with_file_name("");
        let log = dir.join("orders");
        let reaction = REACTION.replace("LOG", &format!("'{}'", log.display()));
        std::fs::create_dir_all(dir.join("reactor"))?;
        std::fs::write(dir.join("reactor/order.sls"), reaction)?;
        std::fs::write(dir.join("automation.yaml"), [RULES, schedule::DEFINITION].concat())?;

        let terminal = Terminal::of(cluster)?;
        narrator.print_line("\nA reactor rule will run a command for each event shop/order/*.");
        narrator.print_line("A schedule will ping minion-1 every second.");
        terminal.run("files push --reactor reactor", 0, narrator).await?;
        terminal.run("automation push automation.yaml --yes", 0, narrator).await?;
        Ok(Self { terminal, log, outstanding: 0 })
    }

    /// Sends all events at once, and returns as soon as the cluster has acknowledged them.
    ///
    /// Fails if an event is not acknowledged.
    pub(crate) async fn send_events(
        &mut self,
        client: &Client,
        narrator: &mut DemoNarrator,
    ) -> anyhow::Result<()> {
        narrator.print_line(&format!("Sending the events shop/order/1 to shop/order/{EVENTS}."));
        let requests = (1..=EVENTS).map(|number| {
            let mut client = client.clone();
            let event = SendEventRequest { tag: format!("shop/order/{number}"), data: Map::new() };
            async move { client.send(SendEvent.body(&event)).await }
        });

        try_join_all(requests).await?;
        self.outstanding = self.count().lost;
        Ok(())
    }

    /// Waits for the reactions, and counts them. Then shows the rule and the cause of its last job.
    ///
    /// Fails if a request or a `saltern` command fails.
    pub(crate) async fn finish(
        self,
        client: &mut Client,
        narrator: &mut DemoNarrator,
    ) -> anyhow::Result<ReactorReport> {
        narrator.show_progress("waiting for every reaction");

        // After a timeout, the report shows what is missing.
        if let Ok(result) = tokio::time::timeout(REACTIONS_TIMEOUT, self.settle(client)).await {
            result?;
        }

        self.terminal.run("automation list --kind rule", 0, narrator).await?;
        let query = JobListQuery { limit: Some(1000), ..JobListQuery::default() };
        let jobs = client.send(ListJobs.query(&query)).await?.value.jobs;
        if let Some(cause) = jobs.iter().find_map(cause_of_reaction) {
            self.terminal.run(&format!("event why {}", cause.event), 0, narrator).await?;
        }
        Ok(self.count())
    }

    /// Waits until every event has had a reaction. Also waits until no job of the rule is open,
    /// because such a job could still turn out to be a duplicate.
    async fn settle(&self, client: &mut Client) -> anyhow::Result<()> {
        loop {
            let is_complete = self.count().lost == 0;
            let query = JobListQuery { active: true, limit: Some(1000), ..JobListQuery::default() };
            let open = client.send(ListJobs.query(&query)).await?.value;
            if is_complete && open.jobs.iter().all(|job| cause_of_reaction(job).is_none()) {
                return Ok(());
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Counts the reactions that have run so far.
    fn count(&self) -> ReactorReport {
        let log = std::fs::read_to_string(&self.log).unwrap_or_default();
        let distinct = log.lines().collect::<BTreeSet<_>>().len();
        ReactorReport {
            events: EVENTS,
            outstanding: self.outstanding,
            lost: EVENTS.saturating_sub(distinct),
            duplicates: log.lines().count() - distinct,
        }
    }
}

/// Returns the cause of `job` if a rule opened it, and `None` if a schedule or an operator did.
fn cause_of_reaction(job: &JobSummary) -> Option<&Cause> {
    job.cause.as_ref().filter(|cause| cause.due_ms.is_none())
}
