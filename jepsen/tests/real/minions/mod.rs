//! Minions and their connections: failover, crashes, proxies, slow links and large fleets.

mod beacons;
mod cloned;
mod crashes;
mod definitions;
mod events;
mod frozen_masters;
mod host_failures;
mod idle;
mod kill_at_every_step;
mod peers;
mod proxy;
mod quic;
mod rebalance;
mod schedules;
mod slow_links;
mod standby;
mod swarm;
mod upgrade;
