//! A job that records each of its starts, and runs until the test releases it.

use crate::fleet::{StockFleet, TIMEOUT, wait_for_return};
use anyhow::{Context, ensure};
use saltern_client::Client;
use saltern_fleet::jobs;
use saltern_wait::Wait;
use saltern_wire::JobId;
use saltern_wire::job::Progress;
use saltern_wire::target::TargetKind;
use std::net::IpAddr;
use std::path::PathBuf;

/// The job's script. Salt renders it as a template, which reveals the master that has sent it.
const SCRIPT: &str = "echo {{ opts.master_ip }} $PPID >> starts; \
                      for _ in $(seq 2000); do [ -e released ] && break; sleep 0.3; done; \
                      echo finished";

/// A job for one stock minion, which does not finish before [`HeldJob::release`].
pub struct HeldJob {
    jid: JobId,
    /// The job's working directory.
    dir: PathBuf,
}

/// The start of a job, as the job itself has recorded it.
pub struct Start {
    /// The address from which the minion has received the job.
    pub master: IpAddr,
    /// The process in which Salt runs the job.
    pub pid: u32,
}

impl HeldJob {
    /// Submits the job for the minion `id`.
    pub async fn submit(fleet: &StockFleet, id: &str) -> anyhow::Result<Self> {
        let dir = tempfile::tempdir_in(fleet.dir())?.keep();
        let mut job = jobs::job(TargetKind::List, id, "cmd.run", &[SCRIPT.into()]);
        job.keywords.insert("template".into(), "jinja".into());
        job.keywords.insert("cwd".into(), dir.display().to_string().into());
        job.ttl_ms = Some(600_000);

        let jid = jobs::submit(&mut fleet.client(), &job).await?.jid;
        Ok(Self { jid, dir })
    }

    /// Waits until the job has started.
    pub async fn wait_for_start(&self) -> anyhow::Result<Start> {
        Wait::here()
            .within(TIMEOUT)
            .until_ok(async || {
                let starts = self.starts();
                let (master, pid) = starts.split_once(' ').context("the job has not started")?;
                Ok(Start { master: master.parse()?, pid: pid.trim().parse()? })
            })
            .await
    }

    /// Lets the job finish.
    pub fn release(&self) -> anyhow::Result<()> {
        Ok(std::fs::write(self.dir.join("released"), "")?)
    }

    /// Releases the job, and checks that it has run once and that its return is on record.
    pub async fn finish(&self, client: &mut Client) -> anyhow::Result<()> {
        self.release()?;
        let returned = wait_for_return(client, self.jid).await?;
        ensure!(returned.success && returned.value == "finished", "{}: {returned:?}", self.jid);
        self.check_started_once()
    }

    /// Checks that the job ends as interrupted.
    pub async fn check_interrupted(&self, client: &mut Client) -> anyhow::Result<()> {
        let returned = wait_for_return(client, self.jid).await?;
        ensure!(returned.state == Progress::Interrupted && !returned.success, "{returned:?}");
        Ok(())
    }

    /// Checks that the job has started exactly once.
    pub fn check_started_once(&self) -> anyhow::Result<()> {
        let starts = self.starts();
        ensure!(starts.lines().count() == 1, "the starts of job {} are {starts:?}", self.jid);
        Ok(())
    }

    /// Returns one line for each start of the job.
    fn starts(&self) -> String {
        std::fs::read_to_string(self.dir.join("starts")).unwrap_or_default()
    }
}
