//! Three simulated providers of machines, behind the product's [`Driver`] trait.
//!
//! ```text
//!   leader ─▶ job on a cloud minion ─▶ real order logic ─▶ provider ─▶ instance with a real agent
//!                   (jobs)                                 (here)            (instances)
//! ```
//!
//! The providers throttle requests and lose answers. They record what they really do in the
//! history, and [`crate::check::machines`] compares that with the masters' reports.

pub mod instances;
pub mod jobs;

use crate::history::machines::Fact;
use crate::history::{History, Op, simulated_now};
use crate::plan::Host;
use crate::sim_io::SimDisk;
use parking_lot::Mutex;
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use saltern_machines::driver::{Driver, DriverError, NewMachine};
use saltern_model::cloud::LISTING_LAG_MAX;
use saltern_wire::cloud::{Instance, MachineId, Tag};
use saltern_wire::enrolment::EnrolmentSecret;
use saltern_wire::{ClusterId, MinionId};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

/// The ChaCha stream of the providers' random numbers.
const STREAM: u64 = 200;

/// The probability that a provider throttles a request.
const THROTTLED: f64 = 0.04;

/// The probability that the answer to a request is lost. Most such requests have taken effect.
const ANSWER_LOST: f64 = 0.2;

/// The probability that [`Provider::Nova`] gets stuck on a request to create an instance.
const STUCK: f64 = 0.3;

/// The time after which a stuck request surfaces, in seconds, unless it is repeated before.
const STUCK_SECONDS: Range<u64> = 400..1_500;

/// The usual time for which a listing omits a new instance, in milliseconds.
const LAG_MS: Range<u64> = 0..4_000;

/// The probability that a listing omits a new instance for all of [`LISTING_LAG_MAX`].
const LONG_LAG: f64 = 0.15;

/// A simulated provider. Each has one profile, with the same name as the provider.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Provider {
    /// A provider that recognises a repeated request by its client token. Its listings lag.
    Ec2,
    /// A provider with unique names and exact listings, like libvirt and LXC. An interrupted
    /// creation leaves a stopped instance.
    Hypervisor,
    /// A provider that carries out every request, and whose listings lag. Some requests get stuck
    /// for longer than [`LISTING_LAG_MAX`].
    Nova,
}

impl Provider {
    /// All providers.
    pub const ALL: [Self; 3] = [Self::Ec2, Self::Hypervisor, Self::Nova];

    /// Returns the name of the provider, of its driver and of its profile.
    pub fn name(self) -> &'static str {
        match self {
            Self::Ec2 => "ec2",
            Self::Hypervisor => "hypervisor",
            Self::Nova => "nova",
        }
    }

    /// Returns the cloud minion that serves the provider.
    fn target(self) -> Host {
        match self {
            Self::Ec2 | Self::Hypervisor => Host::Minion(1),
            Self::Nova => Host::Minion(2),
        }
    }
}

/// The state of all providers, which survives every crash. Clones share it.
#[derive(Debug, Clone)]
pub struct Cloud(Arc<Mutex<State>>);

#[derive(Debug)]
struct State {
    rng: ChaCha8Rng,
    history: History,
    /// The total time that blackouts have skipped.
    skipped: Duration,
    /// Whether requests can fail, and listings can lag.
    is_faulty: bool,
    /// The instances that have not been destroyed, oldest first.
    servers: Vec<Server>,
    /// The tags of all instances that were ever created. They serve as client tokens.
    tags: Vec<Tag>,
}

/// An instance as its provider knows it.
#[derive(Debug, Clone)]
struct Server {
    /// A number that no other instance of the run has.
    number: usize,
    provider: Provider,
    cluster: ClusterId,
    instance: Instance,
    /// The provider's time of the request that created the instance.
    requested: Duration,
    /// The provider's time at which listings begin to show the instance, or `None` once they do.
    hidden_until: Option<Duration>,
    /// Whether the request is stuck, so that the instance does not boot yet.
    is_stuck: bool,
    /// The enrolment token from the user data. An instance without one runs no minion.
    token: Option<EnrolmentSecret>,
    disk: SimDisk,
}

impl Cloud {
    /// Creates providers without instances.
    pub fn new(seed: u64, history: History) -> Self {
        let mut rng = ChaCha8Rng::seed_from_u64(seed);
        rng.set_stream(STREAM);
        Self(Arc::new(Mutex::new(State {
            rng,
            history,
            skipped: Duration::ZERO,
            is_faulty: true,
            servers: Vec::new(),
            tags: Vec::new(),
        })))
    }

    /// Adds an instance called `name` that another cluster has created.
    pub fn add_foreign(&self, provider: Provider, name: MinionId) {
        let mut state = self.0.lock();
        let tag = Tag {
            cluster: ClusterId::from_bytes(state.rng.random()),
            machine: MachineId::from_bytes(state.rng.random()),
        };
        let profile = provider.name().into();
        let machine =
            NewMachine { tag, name, profile, island: None, user_data: None, script: None };
        let server = state.new_server(provider, &machine);
        state.servers.push(server);
    }

    /// Returns whether the machine `name` has a stuck request or several instances.
    pub fn has_or_risks_twins(&self, name: &MinionId) -> bool {
        let state = self.0.lock();
        let mut own = state
            .servers
            .iter()
            .filter(|server| server.instance.name == *name && server.token.is_some());
        own.clone().count() > 1 || own.any(|server| server.is_stuck)
    }

    /// Moves the providers' clock forward by `time`.
    pub fn skip(&self, time: Duration) {
        self.0.lock().skipped += time;
    }

    /// Ends the providers' faults, and lets all hidden instances surface.
    pub fn heal(&self) {
        let mut state = self.0.lock();
        state.is_faulty = false;
        for server in &mut state.servers {
            server.hidden_until = server.hidden_until.map(|_| Duration::ZERO);
        }
    }
}

impl State {
    /// Returns the providers' time. Call it only from a machine's software.
    fn now(&self) -> Duration {
        simulated_now() + self.skipped
    }

    fn note(&self, instance: &Instance, fact: Fact) {
        let op = Op::Machine { id: instance.id.clone(), fact };
        self.history.note("cloud", op, 0, simulated_now());
    }

    /// Returns whether a fault with this `probability` happens now.
    fn strikes(&mut self, probability: f64) -> bool {
        self.is_faulty && self.rng.random_bool(probability)
    }

    /// Shows the hidden instances whose time has come.
    fn surface(&mut self) {
        let now = self.now();
        for index in 0..self.servers.len() {
            if self.servers[index].hidden_until.take_if(|until| *until <= now).is_some() {
                self.servers[index].is_stuck = false;
                self.note(&self.servers[index].instance, Fact::Listed);
            }
        }
    }

    /// Returns a running and listed instance for `machine`, and remembers its tag.
    fn new_server(&mut self, provider: Provider, machine: &NewMachine) -> Server {
        self.tags.push(machine.tag);
        let number = self.tags.len();
        let mut instance = machine.instance(format!("{}-i{number}", provider.name()), "running");
        instance.private_ips.push(format!("10.0.{}.{}", number / 256, number % 256));
        Server {
            number,
            provider,
            cluster: machine.tag.cluster,
            instance,
            requested: Duration::ZERO,
            hidden_until: None,
            is_stuck: false,
            token: machine.user_data.as_deref().and_then(EnrolmentSecret::parse_token),
            disk: SimDisk::default(),
        }
    }

    /// Carries out a request to create `machine`.
    fn create(
        &mut self,
        provider: Provider,
        machine: &NewMachine,
    ) -> Result<Instance, DriverError> {
        let now = self.now();
        let mut servers = self.servers.iter_mut().filter(|server| server.provider == provider);
        let has_tag = |server: &&mut Server| server.instance.machine == machine.tag.machine;
        match provider {
            Provider::Ec2 if self.tags.contains(&machine.tag) => {
                let existing = servers.find(has_tag).map(|server| server.instance.clone());
                return existing.ok_or(DriverError::Refused("the instance is terminated".into()));
            }
            Provider::Hypervisor if servers.any(|server| server.instance.name == machine.name) => {
                return Err(DriverError::Refused("the name is taken".into()));
            }
            // A stuck request surfaces at the worst moment, just after it has been given up.
            Provider::Nova => {
                for server in servers.filter(has_tag).filter(|server| server.is_stuck) {
                    server.hidden_until = Some(server.requested + LISTING_LAG_MAX);
                }
            }
            Provider::Ec2 | Provider::Hypervisor => {}
        }

        let is_stuck = provider == Provider::Nova && self.strikes(STUCK);
        let lag = if provider == Provider::Hypervisor || !self.is_faulty {
            Duration::ZERO
        } else if is_stuck {
            Duration::from_secs(self.rng.random_range(STUCK_SECONDS))
        } else if self.strikes(LONG_LAG) {
            LISTING_LAG_MAX
        } else {
            Duration::from_millis(self.rng.random_range(LAG_MS))
        };
        let mut server = Server {
            requested: now,
            hidden_until: Some(now + lag),
            is_stuck,
            ..self.new_server(provider, machine)
        };
        let is_interrupted = provider == Provider::Hypervisor && self.strikes(ANSWER_LOST);
        if is_interrupted {
            server.instance.state = "stopped".into();
        }

        let instance = server.instance.clone();
        let name = machine.name.to_string();
        self.note(&instance, Fact::Created { machine: instance.machine, name, is_late: is_stuck });
        self.servers.push(server);
        if is_stuck || is_interrupted { Err(no_answer()) } else { Ok(instance) }
    }
}

fn no_answer() -> DriverError {
    DriverError::Unknown("the provider has not answered".into())
}

/// The driver of one simulated provider.
struct SimDriver {
    cloud: Cloud,
    provider: Provider,
}

impl SimDriver {
    /// Sends a request that `serve` carries out. The provider may throttle it.
    fn request<T>(
        &self,
        serve: impl FnOnce(&mut State) -> Result<T, DriverError>,
    ) -> Result<T, DriverError> {
        let mut state = self.cloud.0.lock();
        state.surface();
        if state.strikes(THROTTLED) {
            return Err(DriverError::Unavailable("too many requests".into()));
        }
        serve(&mut state)
    }

    /// Sends a request that changes something. The request or its answer may be lost.
    fn change<T>(
        &self,
        serve: impl FnOnce(&mut State) -> Result<T, DriverError>,
    ) -> Result<T, DriverError> {
        self.request(|state| {
            if !state.strikes(ANSWER_LOST) {
                return serve(state);
            }
            if state.rng.random_bool(0.8) {
                let _lost_answer = serve(state);
            }
            Err(no_answer())
        })
    }

    fn set_state(&self, instance: &Instance, new_state: &str) -> Result<Instance, DriverError> {
        self.change(|state| {
            let server = state.servers.iter_mut().find(|server| server.instance.id == instance.id);
            let server = server.ok_or(DriverError::Refused("no such instance".into()))?;
            server.instance.state = new_state.into();
            Ok(server.instance.clone())
        })
    }
}

impl Driver<()> for SimDriver {
    type Profile = ();

    fn create_is_idempotent(&self) -> bool {
        self.provider != Provider::Nova
    }

    fn listing_can_lag(&self) -> bool {
        self.provider != Provider::Hypervisor
    }

    fn list(&self, (): &(), cluster: ClusterId) -> Result<Vec<Instance>, DriverError> {
        self.request(|state| {
            let listed = (state.servers.iter())
                .filter(|server| server.provider == self.provider && server.cluster == cluster)
                .filter(|server| server.hidden_until.is_none());
            Ok(listed.map(|server| server.instance.clone()).collect())
        })
    }

    fn create(&self, (): &(), machine: &NewMachine, (): &()) -> Result<Instance, DriverError> {
        self.change(|state| state.create(self.provider, machine))
    }

    fn complete(
        &self,
        (): &(),
        instance: &Instance,
        _machine: &NewMachine,
        (): &(),
    ) -> Result<Instance, DriverError> {
        if instance.state == "running" { Ok(instance.clone()) } else { self.start(&(), instance) }
    }

    fn destroy(&self, (): &(), instance: &Instance) -> Result<(), DriverError> {
        self.change(|state| {
            state.servers.retain(|server| server.instance.id != instance.id);
            state.note(instance, Fact::Terminated);
            Ok(())
        })
    }

    fn start(&self, (): &(), instance: &Instance) -> Result<Instance, DriverError> {
        self.set_state(instance, "running")
    }

    fn stop(&self, (): &(), instance: &Instance) -> Result<Instance, DriverError> {
        self.set_state(instance, "stopped")
    }
}
