//! The attachment of one host: logging in, enrolling, following the agent, and logging in again.
//!
//! A host whose key an operator has deleted gets no new enrolment token. Only the host remembers
//! that it was accepted, and the host is not trusted, so it also gets at most one token per
//! command, for one use and for its id in the roster. Its output is limited, and so is the time for
//! which it can keep `--once` waiting.

use super::event::{AttachEvent, AttachState, Output};
use super::{Context, cluster};
use crate::cli::CliError;
use crate::cli::enrolment::{KeyConflict, MinionToken, needs_token};
use saltern_api_types::ApiErrorCode;
use saltern_client::Client;
use saltern_ssh::login::{self, LoginError};
use saltern_ssh::roster::Host;
use saltern_tunnel::attach::{
    AgentStatus, AttachStart, CallerMessage, HostMessage, MESSAGE_BYTES_MAX,
};
use saltern_tunnel::{Start, Stream, Tunnel, TunnelError, relay};
use saltern_wire::MinionId;
use saltern_wire::crypto::Fingerprint;
use saltern_wire::session::KeyStatus;
use std::time::Duration;
use tokio::time::MissedTickBehavior;

/// The pause before the first new login. It doubles with each further failure.
const PAUSE_FIRST: Duration = Duration::from_secs(1);

/// The longest pause before a new login. A host that has rebooted is back within this time.
const PAUSE_MAX: Duration = Duration::from_secs(60);

/// The longest pause after the host has refused a key. Frequent attempts could get this machine
/// banned.
const PAUSE_DENIED: Duration = Duration::from_secs(600);

/// The number of seconds for which a host has to be attached before its failures are forgotten.
const STABLE_SECONDS: u32 = 30;

/// The number of seconds for which a host may be unattached before that is reported. An enrolment
/// or a failover takes less.
const QUIET_SECONDS: u32 = 10;

/// The number of seconds without a master after which the login ends. This frees the host for
/// another machine, which may still reach the masters.
const MASTERLESS_SECONDS_MAX: u32 = 60;

/// The number of seconds for which `--once` stays at least, so that the agent can send its grains,
/// mine data and events.
const ONCE_SECONDS_MIN: u32 = 2;

/// The maximum number of lines per second for one host. Further lines of its log are dropped.
const LINES_PER_SECOND_MAX: usize = 20;

/// The reason why a login has ended too early.
#[derive(Debug, thiserror::Error)]
enum Failure {
    #[error(transparent)]
    Login(#[from] LoginError),
    #[error(transparent)]
    Tunnel(#[from] TunnelError),
    #[error("the SSH connection was lost: {0}")]
    Lost(String),
    #[error("{0}")]
    Host(String),
    #[error(transparent)]
    Api(#[from] CliError),
    #[error(transparent)]
    Conflict(#[from] KeyConflict),
    #[error("the masters have not accepted the host's key; run `saltern key show {0}`")]
    Key(MinionId),
    #[error(
        "the agent has had no master for {MASTERLESS_SECONDS_MAX} s; check that this machine \
         reaches the masters' session ports, or pass --master"
    )]
    NoMaster,
    #[error(
        "the host was not done within the time limit; look for its jobs with `saltern job \
         list --active`, or raise --time-limit"
    )]
    TimeLimit,
    #[error("the host has sent a message out of order; check what runs there as saltern-minion")]
    OutOfOrder,
}

/// The reason why a host needs no further login.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Ending {
    /// The host has an installed agent.
    HasAgent,
    /// With `--once`, another process has attached the host.
    Busy,
    /// With `--once`, no job is open.
    Done,
}

/// The progress of a host's enrolment.
enum Enrolment {
    /// The host has not shown its key yet.
    Undecided,
    /// The host needs no token, its key was deleted, or the operator may not create a token.
    WithoutToken,
    /// The host has received this token.
    Token(MinionToken),
}

/// The state of a host that lasts across logins.
struct Attachment<'a> {
    host: &'a Host,
    context: &'a Context,
    client: Client,
    enrolment: Enrolment,
    /// The number of logins that have failed since the host was last attached for long.
    failures: u32,
    /// The event that was printed last.
    shown: Option<AttachEvent>,
}

/// The state of the agent during one login.
#[derive(Debug, Default)]
struct Agent {
    is_busy: bool,
    has_started: bool,
    /// Whether the agent has received an enrolment token.
    has_token: bool,
    status: AgentStatus,
    /// The number of seconds since the agent became attached, or 0 if it is not.
    attached_seconds: u32,
    /// The number of seconds since the agent was last attached.
    unattached_seconds: u32,
    /// The number of seconds since the agent last had a master.
    masterless_seconds: u32,
    /// The lines of the log that are not printed yet.
    log: Vec<String>,
}

/// Attaches `host` until the command stops or the host needs no further login. Returns `false` if
/// `--once` could not finish the host, or if another login could lock the account.
pub(super) async fn attach(host: &Host, context: &Context) -> bool {
    let mut attachment = Attachment::new(host, context);

    // Ctrl-C also reaches `ssh`, whose exit must not be reported as a lost connection.
    let finished = tokio::select! {
        biased;
        () = context.stop.cancelled() => None,
        succeeded = attachment.run() => Some(succeeded),
    };
    if finished.is_none() && context.once.is_some() {
        let message = "interrupted; running jobs continue, and return after the next login";
        attachment.show(AttachState::Failed, message).await;
    }

    if let Enrolment::Token(token) = &attachment.enrolment
        && let Err(error) = token.revoke_if_unused(&mut attachment.client).await
    {
        attachment.note(format!("cannot revoke the enrolment token: {error}")).await;
    }
    finished.unwrap_or(context.once.is_none())
}

impl<'a> Attachment<'a> {
    fn new(host: &'a Host, context: &'a Context) -> Self {
        // A master that lags could miss a job or a key that was just committed.
        let mut client = context.client.clone();
        client.set_consistent(true);
        Self { host, context, client, enrolment: Enrolment::Undecided, failures: 0, shown: None }
    }

    /// Logs in again after each failure, or only once with `--once`. Returns `false` on a failure.
    async fn run(&mut self) -> bool {
        loop {
            let failure = match self.log_in().await {
                Ok(ending) => {
                    let (state, message) = ending.describe();
                    self.show(state, message).await;
                    return true;
                }
                Err(failure) => failure,
            };

            if self.context.once.is_none() && could_lock_account(&failure, self.host) {
                let message = format!(
                    "{failure}, then restart this command; it has stopped logging in to this \
                     host, because more attempts could lock the account"
                );
                self.show(AttachState::Failed, &message).await;
                return false;
            }

            self.show(AttachState::Failed, &failure.to_string()).await;
            if self.context.once.is_some() {
                return false;
            }

            let [random] = self.client.random_bytes::<1>();
            tokio::time::sleep(pause_after(&failure, self.failures, random)).await;
            self.failures = self.failures.saturating_add(1);
        }
    }

    /// Logs in, and relays the agent's connections for as long as the login lasts.
    async fn log_in(&mut self) -> Result<Ending, Failure> {
        // A host that stays attached needs its slot only for the login itself.
        let context = self.context;
        let slot = context.slots.acquire().await.ok();
        let mut login = login::connect(self.host, &context.programs).await?;
        let _slot = slot.filter(|_| context.once.is_some());

        // After the tunnel has closed, the host's last message may still explain why.
        let relay = async {
            relay::serve(&login.tunnel, context.transport.clone(), context.masters.clone()).await;
            std::future::pending().await
        };
        let time_limit = async {
            match context.once {
                Some(limit) => tokio::time::sleep(limit).await,
                None => std::future::pending().await,
            }
        };
        let result = tokio::select! {
            result = self.follow(&login.tunnel) => result,
            result = relay => result,
            () = time_limit => Err(Failure::TimeLimit),
        };

        if let Err(Failure::Tunnel(TunnelError::Closed | TunnelError::Ended)) = result {
            return Err(Failure::Lost(login.ssh.explain_exit().await));
        }
        login.close().await;
        result
    }

    /// Starts the agent on the host, and handles its messages.
    async fn follow(&mut self, tunnel: &Tunnel) -> Result<Ending, Failure> {
        let mut stream = tunnel.open().await?;
        stream.send(&self.start_message()).await?;

        let mut agent = Agent::default();
        let mut seconds = tokio::time::interval(Duration::from_secs(1));
        seconds.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            tokio::select! {
                message = stream.receive(MESSAGE_BYTES_MAX) => {
                    if let Some(ending) = self.handle(message?, &mut agent, &mut stream).await? {
                        return Ok(ending);
                    }
                }
                _ = seconds.tick() => self.handle_second(&mut agent, &mut stream).await?,
            }
        }
    }

    fn start_message(&self) -> Start {
        let mut masters = self.context.first_masters.clone();
        if masters.is_empty() {
            masters.extend(self.context.masters.borrow().sessions.iter().cloned());
        }

        Start::Attach(Box::new(AttachStart {
            id: self.host.id.clone(),
            masters,
            ca_fingerprint: self.context.ca_fingerprint,
            minion_opts: self.host.minion_opts.clone(),
            grains: self.host.grains.clone(),
        }))
    }

    /// Handles one message of the host. Returns the ending if the host needs no further login.
    async fn handle(
        &mut self,
        message: HostMessage,
        agent: &mut Agent,
        stream: &mut Stream,
    ) -> Result<Option<Ending>, Failure> {
        let is_once = self.context.once.is_some();
        match message {
            HostMessage::HasAgent => return Ok(Some(Ending::HasAgent)),
            HostMessage::Busy if is_once => return Ok(Some(Ending::Busy)),
            HostMessage::Stopped if is_once => return Ok(Some(Ending::Done)),
            HostMessage::Failed(reason) => return Err(Failure::Host(reason)),

            HostMessage::Busy => agent.is_busy = true,
            HostMessage::Ready { fingerprint, was_accepted } if !agent.has_started => {
                let enrolment_token = self.token_for(fingerprint, was_accepted).await?;
                let has_token = enrolment_token.is_some();
                *agent = Agent { has_started: true, has_token, ..Agent::default() };
                stream.send(&CallerMessage::Run { enrolment_token }).await?;
            }
            HostMessage::Status(status) => agent.status = status,
            HostMessage::Log(line) if agent.log.len() < LINES_PER_SECOND_MAX => {
                agent.log.push(line)
            }
            HostMessage::Log(_) => {}

            HostMessage::Ready { .. } | HostMessage::Stopped => return Err(Failure::OutOfOrder),
        }
        Ok(None)
    }

    /// Prints what has changed in the last second, and decides whether the login has to end.
    async fn handle_second(
        &mut self,
        agent: &mut Agent,
        stream: &mut Stream,
    ) -> Result<(), Failure> {
        agent.count_second();
        if agent.attached_seconds >= STABLE_SECONDS {
            self.failures = 0;
        }

        // An agent warns of its pending key even if its token is about to get the key accepted.
        if agent.has_token && agent.attached_seconds == 1 && self.shown.is_none() {
            agent.log.clear();
        }
        let is_enrolling = agent.has_token && self.shown.is_none() && agent.describe().is_none();
        if !is_enrolling {
            for line in std::mem::take(&mut agent.log) {
                self.note(line).await;
            }
        }

        if let Some((state, message)) = agent.describe() {
            self.show(state, &message).await;
        }
        agent.check(&self.host.id, self.context.once.is_some())?;

        let may_be_done = agent.attached_seconds >= ONCE_SECONDS_MIN && agent.status.is_idle;
        if self.context.once.is_some() && may_be_done {
            let has_open_job = cluster::has_open_job(&mut self.client, &self.host.id).await;
            if !has_open_job.map_err(CliError::from)? {
                stream.send(&CallerMessage::StopIfIdle).await?;
            }
        }
        Ok(())
    }

    /// Returns the token for a host whose key has `fingerprint`, or `None` if it gets none.
    async fn token_for(
        &mut self,
        fingerprint: Fingerprint,
        was_accepted: bool,
    ) -> Result<Option<String>, Failure> {
        if matches!(self.enrolment, Enrolment::Undecided) {
            self.enrolment = self.decide_enrolment(fingerprint, was_accepted).await?;
        }

        Ok(match &self.enrolment {
            Enrolment::Token(token) => Some(token.text().to_owned()),
            Enrolment::Undecided | Enrolment::WithoutToken => None,
        })
    }

    /// Issues a token if the key with `fingerprint` needs one and was never accepted. Fails if the
    /// id belongs to another key, or if a request fails.
    async fn decide_enrolment(
        &mut self,
        fingerprint: Fingerprint,
        was_accepted: bool,
    ) -> Result<Enrolment, Failure> {
        // The usual case of an accepted key needs no request.
        let id = &self.host.id;
        if needs_token(id, Some(fingerprint), &self.context.keys) == Ok(false) {
            return Ok(Enrolment::WithoutToken);
        }
        let keys = cluster::keys(&mut self.client).await.map_err(CliError::from)?;
        if !needs_token(id, Some(fingerprint), &keys)? {
            return Ok(Enrolment::WithoutToken);
        }

        // The keys and jobs of a host that the API token may not read seem not to exist.
        cluster::require_readable(&mut self.client, id).await?;

        // In both cases without a token, the agent's own warning says how to accept its key.
        if was_accepted {
            self.note("not enrolling the host again, because its key was deleted".into()).await;
            return Ok(Enrolment::WithoutToken);
        }
        match MinionToken::issue(id, &mut self.client).await {
            Ok(token) => Ok(Enrolment::Token(token)),
            Err(error) if error.api_error_code() == Some(ApiErrorCode::Forbidden) => {
                self.note(format!("not enrolling the host, because {error}")).await;
                Ok(Enrolment::WithoutToken)
            }
            Err(error) => Err(error.into()),
        }
    }

    /// Prints an event, unless it repeats the last one.
    async fn show(&mut self, state: AttachState, message: &str) {
        let event = AttachEvent::new(&self.host.id, state, message);
        if self.shown.as_ref() != Some(&event) {
            self.shown = Some(event.clone());
            // The receiver outlives all attachments.
            let _ = self.context.output.send(Output::Event(event)).await;
        }
    }

    /// Prints `text` about the host on standard error.
    async fn note(&self, text: String) {
        let _ = self.context.output.send(Output::Note(self.host.id.clone(), text)).await;
    }
}

impl Agent {
    /// Advances the counters of seconds.
    fn count_second(&mut self) {
        let count = |seconds: u32, holds| if holds { seconds.saturating_add(1) } else { 0 };
        let is_attached = self.status.is_attached();
        self.attached_seconds = count(self.attached_seconds, is_attached);
        self.unattached_seconds = count(self.unattached_seconds, !is_attached);

        let is_masterless = self.status.master.is_none() && !self.is_busy;
        self.masterless_seconds = count(self.masterless_seconds, is_masterless);
    }

    /// Returns the state to print, or `None` during a short wait.
    fn describe(&self) -> Option<(AttachState, String)> {
        let reason = match &self.status.master {
            Some(master) if self.status.is_attached() => {
                return Some((AttachState::Attached, format!("connected to master {master}")));
            }
            _ if self.is_busy => "another process has attached the host; ready to take over",
            _ if self.unattached_seconds < QUIET_SECONDS => return None,
            Some(_) if self.status.key == Some(KeyStatus::Pending) => "the key is not accepted yet",
            Some(_) | None => "not connected to a master",
        };
        Some((AttachState::Waiting, reason.into()))
    }

    /// Fails if waiting for the agent of minion `id` is of no further use.
    fn check(&self, id: &MinionId, is_once: bool) -> Result<(), Failure> {
        let key = self.status.key;
        let is_refused =
            matches!(key, Some(KeyStatus::Rejected | KeyStatus::Denied | KeyStatus::Cloned));

        // Without a token, a pending key waits for an admin, and other hosts need the slot.
        let patience = if self.has_token { MASTERLESS_SECONDS_MAX } else { QUIET_SECONDS };
        let stays_pending = key == Some(KeyStatus::Pending) && self.unattached_seconds >= patience;
        if is_refused || (is_once && stays_pending) {
            return Err(Failure::Key(id.clone()));
        }
        if self.masterless_seconds >= MASTERLESS_SECONDS_MAX {
            return Err(Failure::NoMaster);
        }
        Ok(())
    }
}

impl Ending {
    fn describe(self) -> (AttachState, &'static str) {
        match self {
            Self::HasAgent => (AttachState::Skipped, "the host has an installed agent"),
            Self::Busy => (AttachState::Skipped, "another process has attached the host"),
            Self::Done => (AttachState::Done, "no job is open"),
        }
    }
}

/// Returns whether `failure` may mean that sshd or sudo has refused the password of `host`. A PAM
/// module such as faillock counts each refusal, and the password stays the same while the command
/// runs.
fn could_lock_account(failure: &Failure, host: &Host) -> bool {
    // With `passwd_tries=1`, sudo exits instead of asking a second time.
    host.passwd.is_some()
        && matches!(
            failure,
            Failure::Login(
                LoginError::Denied(_)
                    | LoginError::Unanswered(_)
                    | LoginError::SudoPassword
                    | LoginError::Sudo(_)
            )
        )
}

/// Returns the pause before the next login, after `failure` and `earlier` failures before it.
/// `random` lengthens it by up to a quarter, so that hosts that failed together log in apart.
fn pause_after(failure: &Failure, earlier: u32, random: u8) -> Duration {
    let is_denied = matches!(
        failure,
        Failure::Login(LoginError::Denied(_) | LoginError::Unanswered(_) | LoginError::Sudo(_))
    );

    // A host that is booting or shutting down may refuse a few logins.
    let doubled = PAUSE_FIRST.saturating_mul(2_u32.saturating_pow(earlier));
    let pause = doubled.min(if is_denied { PAUSE_DENIED } else { PAUSE_MAX });
    pause + pause * u32::from(random) / 1024
}

#[cfg(test)]
mod tests {
    use super::*;
    use saltern_pubsub::memory::MemoryNetwork;
    use saltern_system::clock::SystemEntropy;
    use saltern_tunnel::End;
    use std::sync::Arc;
    use tokio::sync::{Semaphore, mpsc, watch};

    /// Follows a host that sends `messages` and fails three seconds later. Returns the failure, and
    /// the number of lines that were printed.
    async fn follow_host(messages: &[HostMessage]) -> (Failure, usize) {
        let dir = tempfile::tempdir().unwrap();
        let (output, lines) = mpsc::channel(1000);
        let context = Context {
            programs: login::Programs::in_directory(dir.path()).unwrap(),
            client: Client::new(Vec::new(), Arc::new(SystemEntropy), None),
            transport: Arc::new(MemoryNetwork::new().host("caller")),
            ca_fingerprint: Fingerprint([1; 32]),
            first_masters: Vec::new(),
            masters: watch::channel(relay::MasterAddresses::default()).1,
            keys: Vec::new(),
            once: None,
            slots: Semaphore::new(1),
            output,
            stop: tokio_util::sync::CancellationToken::new(),
        };
        let host = Host::new(MinionId::new("web1").unwrap(), "web1");
        let mut attachment =
            Attachment { enrolment: Enrolment::WithoutToken, ..Attachment::new(&host, &context) };

        let start = |pipe: tokio::io::DuplexStream, end| {
            let (reader, writer) = tokio::io::split(pipe);
            Tunnel::new(reader, writer, end)
        };
        let (near, far) = tokio::io::duplex(4096);
        let near = start(near, End::Caller);
        let far = start(far, End::Host);
        let act_as_host = async {
            let mut stream = far.accept().await.unwrap();
            for message in messages {
                let _ = stream.send(message).await;
            }
            tokio::time::sleep(Duration::from_secs(3)).await;
            let _ = stream.send(&HostMessage::Failed("the end".into())).await;
        };

        let (result, ()) = tokio::join!(attachment.follow(&near), act_as_host);
        (result.unwrap_err(), lines.len())
    }

    #[tokio::test(start_paused = true)]
    async fn a_host_cannot_present_a_second_key() {
        let keys = [Fingerprint([1; 32]), Fingerprint([2; 32])];
        let ready = keys.map(|fingerprint| HostMessage::Ready { fingerprint, was_accepted: false });

        let (failure, _) = follow_host(&ready).await;

        assert!(matches!(failure, Failure::OutOfOrder), "{failure}");
    }

    #[tokio::test(start_paused = true)]
    async fn a_flood_in_a_hosts_log_is_cut_short() {
        let (failure, lines) = follow_host(&vec![HostMessage::Log("noise".into()); 500]).await;

        assert_eq!(failure.to_string(), "the end");
        assert!((LINES_PER_SECOND_MAX..=3 * LINES_PER_SECOND_MAX).contains(&lines), "{lines}");
    }

    /// Returns an agent that has had this master and key status for `seconds`.
    fn agent_after(seconds: u32, master: Option<&str>, key: Option<KeyStatus>) -> Agent {
        let status = AgentStatus { master: master.map(Into::into), key, ..AgentStatus::default() };
        let mut agent = Agent { status, ..Agent::default() };
        for _ in 0..seconds {
            agent.count_second();
        }
        agent
    }

    fn check(agent: &Agent, is_once: bool) -> Result<(), Failure> {
        agent.check(&MinionId::new("web1").unwrap(), is_once)
    }

    #[test]
    fn a_login_without_a_master_ends_unless_it_waits_for_another_login() {
        assert!(check(&agent_after(59, None, None), false).is_ok());
        assert!(matches!(check(&agent_after(60, None, None), false), Err(Failure::NoMaster)));

        let mut second = Agent { is_busy: true, ..agent_after(60, None, None) };
        second.count_second();
        assert!(check(&second, false).is_ok());
    }

    #[test]
    fn a_pending_key_is_reported_late_and_ends_only_a_single_visit() {
        let pending = |seconds| agent_after(seconds, Some("m1"), Some(KeyStatus::Pending));

        assert_eq!(pending(9).describe(), None);
        assert_eq!(pending(10).describe().unwrap().1, "the key is not accepted yet");
        assert!(check(&pending(600), false).is_ok());
        assert!(matches!(check(&pending(10), true), Err(Failure::Key(_))));

        let enrolling = |seconds| Agent { has_token: true, ..pending(seconds) };
        assert!(check(&enrolling(59), true).is_ok());
        assert!(matches!(check(&enrolling(60), true), Err(Failure::Key(_))));
    }

    #[test]
    fn a_refused_key_ends_the_login_at_once() {
        let agent = agent_after(1, None, Some(KeyStatus::Rejected));

        assert!(matches!(check(&agent, false), Err(Failure::Key(_))));
    }

    #[test]
    fn a_refused_login_is_repeated_only_without_a_password() {
        let denied = Failure::Login(LoginError::Denied(String::new()));
        let mut host = Host::new(MinionId::new("web1").unwrap(), "web1");
        assert!(!could_lock_account(&denied, &host));

        host.passwd = Some(saltern_ssh::roster::Password::new("sprats"));
        assert!(could_lock_account(&denied, &host));
        assert!(!could_lock_account(&Failure::NoMaster, &host));
    }

    #[test]
    fn the_pause_doubles_up_to_a_limit_that_is_higher_for_refused_credentials() {
        let denied = Failure::Login(LoginError::Denied(String::new()));
        let seconds = |failure, earlier| pause_after(failure, earlier, 0).as_secs();

        assert_eq!([0, 3, u32::MAX].map(|n| seconds(&Failure::NoMaster, n)), [1, 8, 60]);
        assert_eq!(seconds(&denied, u32::MAX), 600);
        assert_eq!(pause_after(&Failure::NoMaster, 9, 255).as_secs(), 74);
    }
}
