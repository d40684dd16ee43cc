//! A fleet is a cluster of real master and minion processes on loopback addresses, with all files
//! in one directory. The demo, benchmarks and tests use it.
//!
//! ```text
//!   directory/master-1/{master.yaml, data/, master.sock, log}     127.A.B.1:4505 4506 4510 4511
//!   directory/minion-1/{minion.yaml, data/, log}
//! ```
//!
//! Every master and minion has its own environment variables ([`Master::environment`],
//! [`Minion::environment`]). A change takes effect at the next start of that process.
//!
//! Every process belongs to the [`Fleet`] that started it, and is killed when the fleet is dropped.
//! Each master has its own address in 127.0.0.0/8, so that it can be reached, cut off and named
//! separately. If the plan sets distances between regions, the masters communicate through a relay
//! that delays their traffic.
//!
//! A [`Fleet`] does not know what the processes do. It only writes their configuration and starts,
//! kills, freezes and restarts them.
//!
//! The demo, drills, benchmarks and tests use this crate. [`relay`] adds the latency of distant
//! regions, [`probe`] observes a cluster during a fault, and [`measure`] computes gaps and
//! percentiles. The crate links neither the master nor the minion. It runs their programs and uses
//! the API.

pub mod binaries;
pub mod bring_up;
pub mod burst;
pub mod jobs;
pub mod measure;
pub mod ports;
pub mod probe;
pub mod process;
pub mod relay;
pub mod swarm;
pub mod web_session;

use crate::relay::{Distances, Jitter, Relay, RelayEndpoint, RelayError};
use binaries::Binaries;
use ports::Ports;
use process::{Process, ProcessError};
use saltern_wire::io::TransportKind;
use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU32, Ordering};

/// The region of all masters if the fleet's plan lists no regions.
pub const DEFAULT_REGION: &str = "local";

/// The number of local test clusters that this process has created. It gives each cluster its own
/// loopback addresses.
static FLEETS_CREATED: AtomicU32 = AtomicU32::new(0);

/// The number of loopback networks that a fleet tries to reserve before it gives up.
const NETWORKS_TRIED_MAX: usize = 16;

/// The placeholder, in the values of a fleet plan's `environment`, for the directory of the master
/// or minion that is started.
pub const DIR_PLACEHOLDER: &str = "{dir}";

/// The extra environment variables of a master or minion process, by name.
pub type Environment = BTreeMap<String, String>;

/// The description of a local test cluster to create: its size, location and configuration.
#[derive(Debug, Clone, Default)]
pub struct FleetPlan {
    /// The number of masters, which must be at least one.
    pub masters: usize,
    /// The number of minions.
    pub minions: usize,
    /// The region labels, which are assigned to the masters round-robin.
    pub regions: Vec<String>,
    /// The simulated latencies between regions. If set, the masters communicate through a
    /// [`Relay`].
    pub distances: Option<Distances>,
    /// The directory for all files of the cluster. The caller must create it, and it must be empty.
    pub dir: PathBuf,
    /// Whether the masters serve stock minions.
    pub salt_gateway: bool,
    /// Extra lines for every master's configuration file.
    pub master_extra: String,
    /// The limit of each master's memory (`RLIMIT_DATA`), in bytes.
    pub master_data_bytes_max: Option<u64>,
    /// Extra lines for every minion's configuration file.
    pub minion_extra: String,
    /// Extra environment variables for every master and minion. [`DIR_PLACEHOLDER`] in a value is
    /// replaced with that process's directory.
    pub environment: Environment,
    /// The programs to run. If `None`, they are looked for next to the running program.
    pub programs: Option<Binaries>,
    /// The address of each master, for masters on separate virtual hosts. If empty, each master
    /// gets a loopback address that no other process uses.
    pub addresses: Vec<Ipv4Addr>,
}

impl FleetPlan {
    /// Returns the initial environment variables of the master or minion whose directory is `dir`.
    fn environment_of(&self, dir: &Path) -> Environment {
        let dir = dir.display().to_string();
        let expand = |(name, value): (&String, &String)| {
            (name.clone(), value.replace(DIR_PLACEHOLDER, &dir))
        };
        self.environment.iter().map(expand).collect()
    }
}

/// An error in setting up or starting the processes of a local cluster. Messages name the process
/// and its log.
#[derive(Debug, thiserror::Error)]
pub enum FleetError {
    /// A binary is missing.
    #[error(transparent)]
    Binaries(#[from] binaries::MissingBinary),
    /// A process could not be started, or exited with an error.
    #[error(transparent)]
    Process(#[from] ProcessError),
    /// A file could not be written.
    #[error("cannot write {path}: {source}")]
    File {
        /// The file or directory that could not be written.
        path: PathBuf,
        /// The operating system's error.
        source: std::io::Error,
    },
    /// The relay that simulates latency between regions could not be started.
    #[error(transparent)]
    Relay(#[from] RelayError),
    /// No set of ports is free at this address.
    #[error(
        "cannot find enough free ports on {0}; stop the programs that listen there, or try again \
         in a moment"
    )]
    Ports(Ipv4Addr),
}

/// One master of a local test cluster.
#[derive(Debug)]
pub struct Master {
    /// The master's name, such as `master-1`.
    pub name: String,
    /// The IP address on which the master listens.
    pub address: Ipv4Addr,
    /// The directory with the master's configuration, data and log.
    pub dir: PathBuf,
    /// The master's region label.
    pub region: String,
    /// The extra environment variables for the master's next start.
    pub environment: Environment,
    /// The master's process, or `None` if it has not been started or was stopped on purpose.
    pub process: Option<Process>,
}

impl Master {
    /// Returns the path of the master's configuration file.
    pub fn config(&self) -> PathBuf {
        self.dir.join("master.yaml")
    }

    /// Returns the path of the master's data directory.
    pub fn data(&self) -> PathBuf {
        self.dir.join("data")
    }

    /// Returns the path of the Unix socket of the master's API.
    pub fn socket(&self) -> PathBuf {
        self.dir.join("master.sock")
    }
}

/// One minion of a local test cluster.
#[derive(Debug)]
pub struct Minion {
    /// The minion's id, such as `minion-1`.
    pub id: String,
    /// The directory with the minion's configuration, data and log.
    pub dir: PathBuf,
    /// The extra environment variables for the minion's next start.
    pub environment: Environment,
    /// The transport that [`Fleet::write_minion_config`] configures.
    pub transport: TransportKind,
    /// The minion's process, or `None` if it has not been started or was stopped on purpose.
    pub process: Option<Process>,
}

impl Minion {
    /// Returns the path of the minion's configuration file.
    pub fn config(&self) -> PathBuf {
        self.dir.join("minion.yaml")
    }

    /// Returns the path of the minion's data directory.
    pub fn data(&self) -> PathBuf {
        self.dir.join("data")
    }
}

/// The master and minion processes of a local test cluster, with their directories and addresses.
/// Dropping the fleet kills all its processes.
#[derive(Debug)]
pub struct Fleet {
    plan: FleetPlan,
    binaries: Binaries,
    ports: Ports,
    _reservation: ports::Reservation,
    /// The relay that delays traffic between the masters, if the plan sets distances between
    /// regions.
    pub relay: Option<Relay>,
    /// The masters. Index 0 is `master-1`.
    pub masters: Vec<Master>,
    /// The minions. Index 0 is `minion-1`.
    pub minions: Vec<Minion>,
}

impl Fleet {
    /// Picks addresses and ports for a local test cluster and writes the masters' configuration.
    /// Starts the relay, a proxy that simulates distances between masters, if the plan needs one.
    /// No master or minion is started.
    ///
    /// Fails if a binary is missing, no ports are free, or a file cannot be written.
    pub fn lay_out(plan: FleetPlan) -> Result<Self, FleetError> {
        let binaries = plan.programs.clone().map_or_else(Binaries::find, Ok)?;
        let next_network = || {
            ports::network_of(std::process::id(), FLEETS_CREATED.fetch_add(1, Ordering::Relaxed))
        };
        let reservation = ports::Reservation::first_free(
            std::iter::repeat_with(next_network).take(NETWORKS_TRIED_MAX),
        )
        .ok_or(FleetError::Ports(Ipv4Addr::LOCALHOST))?;
        let network = reservation.network;

        // Masters on separate virtual hosts can always use the default ports.
        let ports = if plan.addresses.is_empty() {
            Ports::pick(network, plan.masters)?
        } else {
            Ports::defaults()
        };

        let regions = if plan.regions.is_empty() {
            vec![DEFAULT_REGION.to_owned()]
        } else {
            plan.regions.clone()
        };
        let masters = (1..=plan.masters).map(|number| {
            let name = format!("master-{number}");
            let dir = plan.dir.join(&name);
            let region = regions[(number - 1) % regions.len()].clone();
            let environment = plan.environment_of(&dir);
            let address = plan
                .addresses
                .get(number - 1)
                .copied()
                .unwrap_or_else(|| ports::host_of(network, number));
            Master { name, address, dir, region, environment, process: None }
        });

        let minions = (1..=plan.minions).map(|number| {
            let id = format!("minion-{number}");
            let dir = plan.dir.join(&id);
            let environment = plan.environment_of(&dir);
            Minion { id, dir, environment, transport: TransportKind::default(), process: None }
        });

        let masters = masters.collect();
        let minions = minions.collect();
        let mut fleet = Self {
            binaries,
            ports,
            _reservation: reservation,
            relay: None,
            masters,
            minions,
            plan,
        };
        fleet.relay = fleet.start_relay()?;
        fleet.write_master_configs()?;
        Ok(fleet)
    }

    /// Starts a relay in front of the port on which each master accepts other masters, to delay the
    /// traffic between regions. Returns `None` if the plan sets no latencies between regions.
    fn start_relay(&self) -> Result<Option<Relay>, FleetError> {
        let Some(distances) = self.plan.distances.clone() else { return Ok(None) };
        let endpoints = self.masters.iter().map(|master| RelayEndpoint {
            region: master.region.clone(),
            source: master.address.into(),
            listen_address: (master.address, self.ports.mesh).into(),
            relay_address: (ports::relay_address_of(master.address), self.ports.mesh).into(),
        });
        Ok(Some(Relay::start(endpoints.collect(), distances, Jitter::default())?))
    }

    /// Creates each master's directory and writes its configuration file.
    fn write_master_configs(&self) -> Result<(), FleetError> {
        // Pin the `lan` timing profile (the set of Raft timeouts for nearby masters) for masters on
        // loopback. Otherwise a busy machine can make them seem far apart, and they restart to
        // change their profile.
        let is_local =
            self.relay.is_none() && self.masters.iter().all(|master| master.address.is_loopback());
        let profile = if is_local && !self.plan.master_extra.contains("profile:") {
            "profile: lan\n"
        } else {
            ""
        };

        let gateway = if self.plan.salt_gateway {
            format!(
                "salt_gateway: true\nsalt_gateway_publish_port: {}\nsalt_gateway_ret_port: {}\n",
                self.ports.gateway_publish(),
                self.ports.gateway_request()
            )
        } else {
            String::new()
        };

        for master in &self.masters {
            make_dir(&master.dir)?;
            let text = format!(
                "id: {}\n\
                 interface: {}\n\
                 publish_port: {}\n\
                 ret_port: {}\n\
                 mesh_port: {}\n\
                 api_port: {}\n\
                 data_dir: {}\n\
                 socket: {}\n\
                 region: {}\n\
                 zone: {}\n\
                 mesh_advertise: {}\n\
                 {profile}{gateway}{}",
                master.name,
                master.address,
                self.ports.publish,
                self.ports.session,
                self.ports.mesh,
                self.ports.api,
                master.data().display(),
                master.socket().display(),
                master.region,
                master.name,
                // With a relay, which simulates distances, other masters must connect through it.
                if self.relay.is_some() {
                    ports::relay_address_of(master.address)
                } else {
                    master.address
                },
                self.plan.master_extra,
            );

            write(&master.config(), &text)?;
        }

        Ok(())
    }

    /// Bootstraps the cluster in the first master's data directory, and returns the fingerprint of
    /// the CA that minions pin.
    ///
    /// Fails if `saltern-master init` fails or prints no fingerprint.
    pub fn init(&self) -> Result<String, FleetError> {
        let master = &self.masters[0];
        write(&self.passphrase_file(), "a passphrase of a test cluster\n")?;
        let init_arguments = ["init".into(), "-c".into(), master.config().display().to_string()];
        let arguments: Vec<String> =
            init_arguments.into_iter().chain(self.root_key_arguments()).collect();
        let stdout = process::run(&self.binaries.master, &arguments, "")?;

        let is_fingerprint =
            |word: &&str| word.len() == 64 && word.bytes().all(|byte| byte.is_ascii_hexdigit());
        let fingerprint = stdout.split_whitespace().find(is_fingerprint);
        fingerprint.map(str::to_owned).ok_or_else(|| {
            let cause = format!(
                "`saltern-master init` did not print a CA fingerprint, which is a bug; its output \
                 was: {stdout}"
            );
            ProcessError::Failed { name: master.name.clone(), cause }.into()
        })
    }

    /// Returns the `saltern-master` arguments that name the cluster's root key file and its
    /// passphrase file. [`Self::init`] creates both files.
    pub fn root_key_arguments(&self) -> [String; 4] {
        let file = self.plan.dir.join("root.key").display().to_string();
        [
            "--root-key".into(),
            file,
            "--passphrase-file".into(),
            self.passphrase_file().display().to_string(),
        ]
    }

    fn passphrase_file(&self) -> PathBuf {
        self.plan.dir.join("passphrase")
    }

    /// Joins the master with index `number` to the cluster with a join token, which gives it its
    /// credentials.
    ///
    /// Fails if `saltern-master join` fails.
    pub fn join(&self, number: usize, token: &str) -> Result<(), FleetError> {
        let master = &self.masters[number];
        let arguments = ["join".into(), "-c".into(), master.config().display().to_string()];
        process::run(&self.binaries.master, &arguments, token)?;
        Ok(())
    }

    /// Starts the master with index `number`, which must have been initialized or joined.
    ///
    /// Fails if the process cannot be spawned.
    pub fn start_master(&mut self, number: usize) -> Result<(), FleetError> {
        let master = &mut self.masters[number];
        let mut arguments = vec!["run".into(), "-c".into(), master.config().display().to_string()];
        let mut program = self.binaries.master.as_path();
        if let Some(bytes) = self.plan.master_data_bytes_max {
            // Use `prlimit` so that the memory limit holds from the start. A limit that is set
            // later does not cover what the allocator has already reserved.
            arguments.splice(0..0, [format!("--data={bytes}"), program.display().to_string()]);
            program = Path::new("prlimit");
        }

        let process =
            Process::start(&master.name, program, &arguments, &master.dir, &master.environment)?;
        master.process = Some(process);
        Ok(())
    }

    /// Writes the configuration of the minion with index `number`. It lists all masters, starting
    /// with a different one for each minion.
    ///
    /// Fails if the directory or the file cannot be written.
    pub fn write_minion_config(
        &self,
        number: usize,
        ca_fingerprint: &str,
    ) -> Result<(), FleetError> {
        let minion = &self.minions[number];
        make_dir(&minion.dir)?;
        let mut text = format!("id: {}\nmaster:\n", minion.id);
        for step in 0..self.masters.len() {
            let master = &self.masters[(number + step) % self.masters.len()];
            let _ = writeln!(text, "  - {}:{}", master.address, self.ports.session);
        }
        if minion.transport != TransportKind::default() {
            let _ = writeln!(text, "transport: {}", minion.transport.name());
        }

        // These minions share the developer's machine, whose package index they must leave alone.
        for key in ["package_inventory:", "package_refresh:"] {
            if !self.plan.minion_extra.contains(key) {
                let _ = writeln!(text, "{key} false");
            }
        }

        let data = minion.data();
        let _ = write!(
            text,
            "ca_fingerprint: {ca_fingerprint}\ndata_dir: {}\n{}",
            data.display(),
            self.plan.minion_extra
        );
        write(&minion.config(), &text)
    }

    /// Starts the minion with index `number`, whose configuration must have been written.
    ///
    /// Fails if the process cannot be spawned.
    pub fn start_minion(&mut self, number: usize) -> Result<(), FleetError> {
        let minion = &mut self.minions[number];
        let arguments = ["run".into(), "-c".into(), minion.config().display().to_string()];
        let program = &self.binaries.minion;
        let process =
            Process::start(&minion.id, program, &arguments, &minion.dir, &minion.environment)?;
        minion.process = Some(process);
        Ok(())
    }

    /// Returns the comma-separated socket URLs of all masters, as a value for `SALTERN_SERVER`.
    pub fn server_list(&self) -> String {
        let sockets: Vec<String> = self
            .masters
            .iter()
            .map(|master| format!("unix://{}", master.socket().display()))
            .collect();
        sockets.join(",")
    }

    /// Returns the paths of the programs that the fleet runs.
    pub fn binaries(&self) -> &Binaries {
        &self.binaries
    }

    /// Replaces the programs that are started from now on, as installing another version does.
    pub fn set_binaries(&mut self, binaries: Binaries) {
        self.binaries = binaries;
    }

    /// Returns the ports on which every master listens.
    pub fn ports(&self) -> Ports {
        self.ports
    }

    /// Describes the first master or minion that has exited unexpectedly, with the end of its log.
    /// Returns `None` if all started processes are still running.
    pub fn first_dead(&mut self) -> Option<String> {
        let masters = self.masters.iter_mut().filter_map(|master| master.process.as_mut());
        let minions = self.minions.iter_mut().filter_map(|minion| minion.process.as_mut());
        masters.chain(minions).find_map(Process::exit_message)
    }
}

impl Drop for Fleet {
    /// Kills all masters and minions. Jobs outlive their minion by design, so the minions' jobs are
    /// found and killed too.
    fn drop(&mut self) {
        self.masters.clear();
        for minion in &mut self.minions {
            minion.process = None;
            process::kill_all_of(&minion.dir);
        }
    }
}

/// Creates the directory `path` with its parents. The error names the path.
pub fn make_dir(path: &Path) -> Result<(), FleetError> {
    std::fs::create_dir_all(path).map_err(|source| FleetError::File { path: path.into(), source })
}

/// Writes `text` to the file `path`. The error names the path.
pub fn write(path: &Path, text: &str) -> Result<(), FleetError> {
    std::fs::write(path, text).map_err(|source| FleetError::File { path: path.into(), source })
}
