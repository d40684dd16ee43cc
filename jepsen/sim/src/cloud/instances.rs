//! Runs a real agent for each running instance. It makes its own key, and enrols with the token in
//! the instance's user data.
//!
//! All instances share one host of the simulated network, because each host slows down every step.

use super::{Cloud, Server};
use crate::history::machines::Fact;
use crate::history::simulated_now;
use crate::net::SimTransport;
use crate::sim_io::{SimClock, SimEntropy, WallClock};
use crate::socket::Connections;
use saltern_minion::{Agent, AgentHandle, Config, InProcess};
use saltern_wire::io::Io;
use saltern_wire::session::KeyStatus;
use saltern_wire::{Map, MinionId, cast};
use serde_json::json;
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

/// The interval at which agents are started and stopped. It is shorter than a provider's answer
/// takes, so an instance has stopped when its destruction is reported.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The number that is added to that of an instance, so that no host has the same random source.
const FIRST_NUMBER: u64 = 1_000;

/// The minion of a running instance.
struct Guest {
    agent: AgentHandle,
    connections: Connections,
    has_enrolled: bool,
}

/// Runs the agents of all instances until the simulation crashes their host. `configure` returns
/// the configuration and the outbox directory of the agent with an id.
///
/// Fails if an agent does not start.
pub async fn run(
    cloud: Cloud,
    seed: u64,
    configure: impl Fn(MinionId) -> (Config, PathBuf),
) -> turmoil::Result {
    let mut guests: BTreeMap<usize, Guest> = BTreeMap::new();
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        let mut state = cloud.0.lock();
        state.surface();
        let running = state.servers.iter().filter(|server| {
            server.token.is_some() && !server.is_stuck && server.instance.state == "running"
        });

        let is_running = |number: usize| running.clone().any(|server| server.number == number);
        for (_, guest) in guests.extract_if(.., |number, _| !is_running(*number)) {
            guest.connections.close_all();
            tokio::task::spawn_local(guest.agent.stop());
        }

        for server in running {
            let guest = match guests.entry(server.number) {
                Entry::Occupied(entry) => entry.into_mut(),
                Entry::Vacant(entry) => {
                    let (config, outbox) = configure(server.instance.name.clone());
                    let guest = boot(config, outbox, seed, server, state.skipped)?;
                    let key = guest.agent.status().fingerprint.to_string();
                    state.note(&server.instance, Fact::Booted(key));
                    entry.insert(guest)
                }
            };
            if !guest.has_enrolled
                && matches!(guest.agent.status().key_status, Some(KeyStatus::Accepted { .. }))
            {
                guest.has_enrolled = true;
                state.note(&server.instance, Fact::Enrolled);
            }
        }
    }
}

/// Starts the agent of `server`. `skipped` is the time by which blackouts have moved all clocks.
fn boot(
    mut config: Config,
    outbox: PathBuf,
    seed: u64,
    server: &Server,
    skipped: Duration,
) -> turmoil::Result<Guest> {
    let instance = &server.instance;
    config.startup.enrolment_token.clone_from(&server.token);

    let connections = Connections::default();
    let number = FIRST_NUMBER + server.number as u64;
    let io = Io {
        transport: Arc::new(SimTransport::new(None, connections.clone())),
        clock: Arc::new(SimClock::new(WallClock::ahead(cast::saturating(cast::micros(skipped))))),
        entropy: Arc::new(SimEntropy::new(seed, number, cast::millis(simulated_now()))),
        disk: Arc::new(server.disk.clone()),
    };

    // The masters tell twins apart by the addresses in the grains of the enrolled one.
    let grains = Map::from_iter([
        ("id".to_owned(), json!(instance.name)),
        ("ipv4".to_owned(), json!(instance.private_ips)),
    ]);
    let executor = InProcess::new(Arc::clone(&io.disk), outbox, grains);
    let agent = Agent::start(config, io, Arc::new(executor))?;
    Ok(Guest { agent, connections, has_enrolled: false })
}
