//! Hostile and expensive commits against masters with little memory.

use anyhow::{Context, ensure};
use rustix::process::{Pid, Resource, Rlimit, prlimit};
use saltern_jepsen::attack::commits::Commits;
use saltern_jepsen::attack::fleet;
use saltern_jepsen::real::{SETTLE, Wish, World};
use tokio_util::sync::CancellationToken;

const MEMORY_BYTES_MAX: u64 = 640 << 20;

/// Restarts each master under `RLIMIT_DATA`.
async fn limit_masters(world: &mut World) -> anyhow::Result<()> {
    for number in 0..world.cluster.fleet.masters.len() {
        world.kill_master(number)?;
        // By itself the allocator reserves 1 GiB at its start, before the limit is set.
        world.cluster.fleet.masters[number].environment.insert("MIMALLOC_ARENA_RESERVE".into(), "32MiB".into());
        world.start_master(number)?;

        let process = world.cluster.fleet.masters[number].process.as_ref().context("it was started")?;
        let pid = Pid::from_raw(process.id().try_into()?).context("a process id")?;
        let limit = Some(MEMORY_BYTES_MAX);
        prlimit(Some(pid), Resource::Data, Rlimit { current: limit, maximum: limit })?;
        world.cluster.wait_for_serving(number, SETTLE).await?;
    }
    Ok(())
}

/// The peak of each master's resident memory, and what counts against its limit now.
fn memory(world: &World) -> Vec<String> {
    let processes = world.cluster.fleet.masters.iter().filter_map(|master| master.process.as_ref());
    let of_process = |id: u32| {
        let status = std::fs::read_to_string(format!("/proc/{id}/status")).unwrap_or_default();
        let lines = status.lines().filter(|line| line.starts_with("VmHWM") || line.starts_with("VmData"));
        lines.flat_map(str::split_whitespace).collect::<Vec<_>>().join(" ")
    };
    processes.map(|process| of_process(process.id())).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_commit_ends_a_master_of_640_mib_or_keeps_pings_unanswered() -> anyhow::Result<()> {
    let commits = Commits::prepare().await?;
    let master_extra = format!("profile: geo\n{}", commits.configuration());
    let mut world = World::of(Wish { masters: 3, minions: 1, master_extra, ..Wish::default() }).await?;
    limit_masters(&mut world).await?;
    world.cluster.wait_for_connected(0, 1).await?;
    println!("memory before: {:#?}", memory(&world));

    let over = CancellationToken::new();
    let clients = (0..3).map(|number| world.cluster.client(number)).collect();
    let pinging = tokio::spawn(fleet::work(clients, 1, over.clone()));
    let tried = commits.attack(&world).await;
    over.cancel();

    println!("memory after: {:#?}", memory(&world));
    assert_eq!(world.cluster.fleet.first_dead(), None);
    let pings = pinging.await?;
    println!("{} jobs of another user; the slowest took {} ms", pings.asked, pings.slowest_ms);
    let tried = tried?;
    ensure!(tried.breaches.is_empty(), "{:#?}", tried.breaches);
    ensure!(pings.asked > 0 && pings.completed == pings.asked, "{pings:?}");
    Ok(())
}
