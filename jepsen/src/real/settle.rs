//! The end of a run: waits until no job is open, and reads what every master and every minion's
//! disk hold.

use super::workload::{Load, append, keys, mine, registers, starts};
use crate::real::execution_log;
use crate::real::site::Site;
use crate::real::workload::jobs;
use crate::real::workload::mine::FUNCTION;
use anyhow::{Context, ensure};
use futures::{StreamExt, stream};
use saltern_client::{Client, ClientError};
use saltern_history::Op;
use saltern_wire::api::{ApiErrorCode, JobPage, JobSummary, JobView, KeyView};
use saltern_wire::cast;
use saltern_wire::mine::MineEntry;
use saltern_wire::{JobId, Value};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// How long open jobs may take to be settled: what is left of their time to live at most, and a
/// sweep after it.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(130);

/// How long one read of the end is tried.
const READ_TIMEOUT: Duration = Duration::from_secs(30);

/// Jobs that are read at one time.
const READERS: usize = 6;

/// Jobs of one page.
const PAGE: usize = 500;

/// Waits until every master says that no job is open. What is open after that is read as open, and
/// the checker complains.
pub async fn wait_until_settled(site: &Site) {
    let settled = async {
        for number in 0..site.masters() {
            loop {
                let mut client = site.client_of(number);
                let page =
                    client.get::<JobPage>("/v1/jobs?active=true&limit=1", "consistent=true").await;
                if page.is_ok_and(|page| page.value.jobs.is_empty()) {
                    break;
                }
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
        }
    };

    if tokio::time::timeout(SETTLE_TIMEOUT, settled).await.is_err() {
        tracing::error!("jobs are open after {} s", SETTLE_TIMEOUT.as_secs());
    }
}

/// Reads everything, at every master, and the marks on the disk.
pub async fn read_all(load: &Load) -> anyhow::Result<()> {
    let site = &load.site;
    let mut jids = BTreeSet::new();
    for operation in site.history.operations() {
        if let Op::Submit { jid: Some(jid), .. } = operation.op {
            jids.insert(jid.parse::<JobId>()?);
        }
    }

    let mut listed = Vec::new();
    for (number, port) in load.ports.iter().enumerate() {
        let jobs =
            list(site, number).await.with_context(|| format!("the jobs of {}", port.master))?;
        let ours = |job: &&JobSummary| is_ours(job);
        jids.extend(jobs.iter().filter(ours).map(|job| job.jid));
        listed.push(append::of(&jobs));
    }

    let rounds: BTreeSet<u64> = listed.iter().flat_map(|lists| lists.keys().copied()).collect();
    for (number, port) in load.ports.iter().enumerate() {
        let at = site.now();
        for round in &rounds {
            let lists = listed[number].get(round).cloned().unwrap_or_default();
            site.history.note(&port.master, Op::FinalLists { round: *round, lists }, 0, at);
        }

        read_master(load, number, &jids)
            .await
            .with_context(|| format!("what {} holds", port.master))?;
    }

    super::workload::pushes::read_all(load).await;
    read_marks(site)?;
    read_batches(site)
}

/// A job whose arguments name its submission.
fn is_ours(job: &JobSummary) -> bool {
    let token = jobs::token_of(&job.function, &job.arguments);
    token.is_some_and(|token| !token.starts_with("append "))
}

/// Every job that a master lists, a majority confirmed.
async fn list(site: &Site, number: usize) -> anyhow::Result<Vec<JobSummary>> {
    let mut jobs = Vec::new();
    let mut before = String::new();
    loop {
        let path = format!("/v1/jobs?limit={PAGE}{before}");
        let page = again(|| async {
            site.client_of(number).get::<JobPage>(&path, "consistent=true").await
        })
        .await?
        .value;
        jobs.extend(page.jobs);
        match page.next {
            Some(next) => before = format!("&before={next}"),
            None => return Ok(jobs),
        }
    }
}

async fn read_master(load: &Load, number: usize, jids: &BTreeSet<JobId>) -> anyhow::Result<()> {
    let site = &load.site;
    let master = &load.ports[number].master;
    let client = || -> Client { site.client_of(number) };
    let keys =
        again(|| async { client().get::<Vec<KeyView>>("/v1/keys", "consistent=true").await })
            .await?
            .value;
    let at = site.now();
    site.history.note(master, Op::FinalKeys { keys: keys::states(&keys) }, 0, at);

    let settings = again(|| async { client().get::<Value>("/v1/config", "consistent=true").await })
        .await?
        .value;
    site.history.note(
        master,
        Op::FinalRegisters { values: registers::values(&settings) },
        0,
        site.now(),
    );

    let path = format!("/v1/mine?kind=glob&target=*&function={FUNCTION}");
    let entries =
        again(|| async { client().get::<Vec<MineEntry>>(&path, "consistent=true").await })
            .await?
            .value;
    let mut counters: BTreeMap<String, u64> = mine::numbers(&entries);
    counters.retain(|minion, _| load.workers.contains(minion));
    site.history.note(master, Op::FinalMine { counters }, 0, site.now());

    let reads = stream::iter(jids.iter().copied().map(|jid| read_job(site, number, jid)));
    let mut reads = reads.buffer_unordered(READERS);
    while let Some(read) = reads.next().await {
        let (jid, view) = read?;
        let seen = view.as_ref().map(jobs::seen);
        ensure!(seen != Some(None), "{master} shows another job as {jid}: {view:?}");

        site.history.note(
            master,
            Op::FinalJob { jid: jid.to_string(), job: seen.flatten() },
            0,
            at,
        );
    }

    Ok(())
}

async fn read_job(
    site: &Site,
    number: usize,
    jid: JobId,
) -> anyhow::Result<(JobId, Option<JobView>)> {
    let path = format!("/v1/jobs/{jid}");
    let end = site.now() + READ_TIMEOUT;
    loop {
        match site.client_of(number).get::<JobView>(&path, "").await {
            Ok(answer) => return Ok((jid, Some(answer.value))),
            Err(ClientError::Refused { failure }) if failure.code == ApiErrorCode::NotFound => {
                return Ok((jid, None));
            }
            Err(error) if site.now() > end => return Err(error).context(jid.to_string()),
            Err(_) => tokio::time::sleep(Duration::from_millis(50)).await,
        }
    }
}

/// Asks until it is answered, for a while: a busy master may say that it is busy.
async fn again<T, F>(mut ask: impl FnMut() -> F) -> anyhow::Result<T>
where
    F: Future<Output = Result<T, ClientError>>,
{
    let mut last = None;
    let asking = async {
        loop {
            match ask().await {
                Ok(answer) => return answer,
                Err(error) => last = Some(error),
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    };

    match tokio::time::timeout(READ_TIMEOUT, asking).await {
        Ok(answer) => Ok(answer),
        Err(_) => match last {
            Some(error) => Err(error.into()),
            None => anyhow::bail!("no answer within {} s", READ_TIMEOUT.as_secs()),
        },
    }
}

/// How often each job was started on each minion: one line of its mark each.
fn read_marks(site: &Site) -> anyhow::Result<()> {
    let at = site.now();
    for entry in std::fs::read_dir(site.dir.join("marks"))? {
        let entry = entry?;
        let name = entry.file_name().to_string_lossy().into_owned();
        let (token, minion) = name.split_once('.').with_context(|| format!("{name} is no mark"))?;
        let times = std::fs::read_to_string(entry.path())?.lines().count();
        let times = cast::saturating::<u64>(times);
        let token = token.to_owned();
        let minion = minion.to_owned();
        site.history.note("disk", Op::Started { token, minion, times }, 0, at);
    }
    Ok(())
}

/// Records when the minions ran each batched job.
fn read_batches(site: &Site) -> anyhow::Result<()> {
    let at = site.now();
    for entry in std::fs::read_dir(site.dir.join(starts::BATCH_LOGS))? {
        let entry = entry?;
        let name = entry.file_name().to_string_lossy().into_owned();
        let (token, size) =
            name.split_once('.').with_context(|| format!("{name} is not named TOKEN.SIZE"))?;

        let executions = execution_log::read(&entry.path())?;
        site.history.note(
            "disk",
            Op::BatchRan { token: token.to_owned(), size: size.parse()?, executions },
            0,
            at,
        );
    }

    Ok(())
}
