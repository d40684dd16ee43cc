//! Implements `agent.upgrade`, which makes the minion switch to a binary from the masters.
//!
//! The job fetches and checks the binary while the old agent keeps working. It then asks that agent
//! to try the binary, and waits for the result. The job's process survives the change of agents, so
//! whichever agent runs in the end delivers its return. A success therefore reaches the masters
//! only through a session of the new agent.

use super::engine::{Engine, failed};
use crate::files::RemoteFiles;
use crate::masters::Masters;
use crate::upgrade::{
    OWN_PROGRAM, Phase, Programs, ProgramsLock, Replacement, Trial, UpgradeRequest, sha256_of,
};
use saltern_modules::{Args, ArgumentError, FunctionError, FunctionResult, Program, ProgramOutput};
use saltern_wire::JobId;
use saltern_wire::binary::{Architecture, BinaryChoice, BinaryId, ELF_HEADER_BYTES};
use serde_json::json;
use std::env::consts::ARCH;
use std::fs::File;
use std::io::Read;
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

/// The version of the program that runs the job, which is also the agent's.
const OLD_VERSION: &str = env!("CARGO_PKG_VERSION");

/// The remedy for a host whose architecture has no binary in the upgrade.
const ONE_FOR_EACH: &str = "give `saltern minion upgrade` one --binary for each architecture";

/// The default of the argument `timeout`, in seconds. It is shorter than the time for which running
/// jobs wait for an agent, so they survive a new program that hangs.
const TIMEOUT_SECONDS_DEFAULT: u64 = 45;

/// The allowed values of the argument `timeout`, in seconds. The minion may be offline that long.
const TIMEOUT_SECONDS: RangeInclusive<u64> = 5..=600;

/// The time that the new program gets to print its version.
const VERSION_TIMEOUT: Duration = Duration::from_secs(30);

/// The maximum length of a version, in bytes.
const VERSION_BYTES_MAX: usize = 64;

/// The time that an upgrade may take in addition to its `timeout`. It covers stopping and starting
/// agents, and a restart by the service manager's watchdog.
const SWITCH_TIMEOUT: Duration = Duration::from_secs(300);

/// The time between two readings of the upgrade's record.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

impl Engine {
    /// Runs `agent.upgrade`, and returns the version and SHA-256 of the old and the new program.
    ///
    /// A host that is attached over SSH changes nothing and says why. It does not fail, because
    /// that would stop every upgrade of the whole fleet.
    ///
    /// Fails if the call is not a job, or if any other minion keeps its old program.
    pub(super) fn upgrade(&self, args: &Args) -> FunctionResult {
        let choice = BinaryChoice::parse(args.get("sha256")).map_err(failed)?;
        let timeout_seconds = parse_timeout(args)?;
        let (Some(jid), Some(agent)) = (self.host.context.job, &self.run_context.location.masters)
        else {
            return Err(failed("agent.upgrade works only as a job; use `saltern minion upgrade`"));
        };

        let binary = choice.for_host(ARCH);
        let refused = |cause: FunctionError| {
            let instead = binary.map(|binary| format!(" instead of the binary {}", binary.short()));
            let instead = instead.unwrap_or_default();
            failed(format!("the minion keeps version {OLD_VERSION}{instead}: {cause}"))
        };

        // Download nothing if the agent cannot upgrade, or already runs this binary.
        let can_upgrade = agent.upgrade(UpgradeRequest::Check).map_err(failed).map_err(refused)?;
        let old_sha256 = sha256_of(Path::new(OWN_PROGRAM)).map_err(failed).map_err(refused)?;
        let old = json!({ "version": OLD_VERSION, "sha256": old_sha256 });
        if binary.is_some_and(|binary| old_sha256 == binary.as_str()) {
            return Ok(json!({ "changed": false, "old": old, "new": old }).into());
        }
        if !can_upgrade {
            let skipped = "this host is attached over SSH, and gets its program with each login; \
                           upgrade the machine that runs `saltern ssh attach`";
            let result = json!({ "changed": false, "old": old, "new": old, "skipped": skipped });
            return Ok(result.into());
        }
        let binary = binary.ok_or_else(|| {
            refused(failed(format!("the upgrade has no binary for {ARCH}; {ONE_FOR_EACH}")))
        })?;

        let programs = Programs::at(&self.data_dir);
        let lock = programs.lock().map_err(failed).map_err(refused)?;
        let begun = self.store_binary(agent, binary, &lock).and_then(|path| {
            let version = self.version_of(&path)?;
            let installed = programs.installed().map_err(failed)?;
            let program = Replacement { sha256: binary.to_string(), installed };
            begin(agent.as_ref(), &programs, Trial { jid, program, timeout_seconds })?;
            Ok(version)
        });
        let result = match begun {
            Ok(version) => {
                let limit = Duration::from_secs(timeout_seconds) + SWITCH_TIMEOUT;
                self.wait_for_result(&programs, jid, limit)?.map(|()| version).map_err(failed)
            }
            Err(error) => Err(error),
        };

        // A program that cannot be deleted now is deleted by the next upgrade.
        drop(lock.prune());

        let new = json!({ "version": result.map_err(refused)?, "sha256": binary });
        Ok(json!({ "changed": true, "old": old, "new": new }).into())
    }

    /// Fetches `binary`, verifies it, stores it among the programs, and returns its path.
    fn store_binary(
        &self,
        agent: &Arc<dyn Masters>,
        binary: &BinaryId,
        lock: &ProgramsLock<'_>,
    ) -> Result<PathBuf, FunctionError> {
        // A minion with `file_client: local` has no view of the masters' files yet.
        let files = RemoteFiles::new(
            agent.clone(),
            self.run_context.location.revisions.clone(),
            &self.data_dir,
            self.run_context.settings.cache_bytes_max,
        );
        let fetched = files.binary(binary);
        let cached = fetched.map_err(|error| failed(format!("cannot download it: {error}")))?;
        let cached = cached.ok_or_else(|| {
            failed("the job does not name an uploaded binary; use `saltern minion upgrade`")
        })?;

        let mut header = [0; ELF_HEADER_BYTES];
        File::open(&cached).and_then(|mut file| file.read_exact(&mut header)).map_err(failed)?;
        let architecture = Architecture::of_executable(&header).map_err(failed)?;
        if architecture.as_str() != ARCH {
            return Err(failed(format!(
                "it is built for {architecture}, but this host is {ARCH}; {ONE_FOR_EACH}"
            )));
        }

        let stored = lock.add(&cached, binary.as_str());
        let stored = stored.map_err(|error| failed(format!("cannot store it: {error}")))?;

        files.discard(&cached);
        Ok(stored)
    }

    /// Returns the version that the program at `path` reports. This shows that the program can run
    /// on this host, before the agent stops for it.
    fn version_of(&self, path: &Path) -> Result<String, FunctionError> {
        let program = Program::new(path.to_string_lossy()).arg("--version");
        let output = self.host.query(&program.timeout(Some(VERSION_TIMEOUT)));
        let printed = output.and_then(ProgramOutput::checked).map_err(|error| {
            failed(format!(
                "it does not run on this host: {error}; use the static build of saltern-minion, \
                 and check that the data directory is not mounted noexec"
            ))
        })?;

        let version = parse_version(&printed).ok_or_else(|| {
            failed("it is not saltern-minion according to `--version`; upload the right file")
        })?;
        Ok(version.to_owned())
    }

    /// Waits for the end of the upgrade of job `jid`. The inner error is the reason why the old
    /// program stays.
    ///
    /// Fails if the result is still unknown after `limit`, or if the job is stopped.
    fn wait_for_result(
        &self,
        programs: &Programs,
        jid: JobId,
        limit: Duration,
    ) -> Result<Result<(), String>, FunctionError> {
        let clock = &self.host.context.clock;
        let deadline = clock.monotonic() + limit;
        while clock.monotonic() < deadline {
            match phase_of(programs, jid) {
                Some(Phase::Succeeded) => return Ok(Ok(())),
                Some(Phase::Failed(reason)) => return Ok(Err(reason)),
                Some(Phase::Trial | Phase::Connected | Phase::Switching) => {}
                None => break,
            }
            self.host.sleep(POLL_INTERVAL)?;
        }

        Err(failed(
            "the result of the upgrade is unknown, because no agent has recorded one; see the \
             minion's log, and check the grain saltern_sha256",
        ))
    }
}

/// Makes the agent begin `trial`.
///
/// Fails if the agent has not recorded the trial.
fn begin(agent: &dyn Masters, programs: &Programs, trial: Trial) -> Result<(), FunctionError> {
    let jid = trial.jid;
    let response = agent.upgrade(UpgradeRequest::Begin(Box::new(trial)));

    // The agent may stop before it responds, but it writes the record first.
    match phase_of(programs, jid) {
        Some(_) => Ok(()),
        None => response.map(drop).map_err(failed),
    }
}

/// Returns the phase of the upgrade of job `jid`, or `None` if there is no record of it.
fn phase_of(programs: &Programs, jid: JobId) -> Option<Phase> {
    let attempt = programs.attempt().ok()??;
    (attempt.trial.jid == jid).then_some(attempt.phase)
}

/// Returns the argument `timeout`, in seconds. Fails if it is out of range.
fn parse_timeout(args: &Args) -> Result<u64, ArgumentError> {
    let seconds = args.integer("timeout")?.unwrap_or(TIMEOUT_SECONDS_DEFAULT);
    if !TIMEOUT_SECONDS.contains(&seconds) {
        return Err(ArgumentError(format!(
            "argument timeout must be between {} and {} seconds, not {seconds}",
            TIMEOUT_SECONDS.start(),
            TIMEOUT_SECONDS.end()
        )));
    }
    Ok(seconds)
}

/// Returns the version in the output of `saltern-minion --version`, or `None` for other text.
fn parse_version(printed: &str) -> Option<&str> {
    let mut words = printed.split_whitespace();
    if words.next()? != "saltern-minion" {
        return None;
    }
    words.next().filter(|version| version.len() <= VERSION_BYTES_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;
    use saltern_wire::{Map, Value, binary, catalog};

    #[test]
    fn only_the_minion_has_a_version() {
        assert_eq!(parse_version("saltern-minion 1.2.3\n"), Some("1.2.3"));
        assert_eq!(parse_version("saltern-master 1.2.3"), None);
        assert_eq!(parse_version("saltern-minion"), None);
    }

    #[test]
    fn the_timeout_has_a_default_and_a_range() {
        let parse = |arguments: &[Value]| {
            let parameters = catalog::parameters_of(binary::UPGRADE).unwrap();
            parse_timeout(&Args::bind(parameters, arguments, &Map::new()).unwrap())
        };

        assert_eq!(parse(&["a".into()]).unwrap(), 45);
        assert_eq!(parse(&["a".into(), 600.into()]).unwrap(), 600);
        assert_eq!(
            parse(&["a".into(), 4.into()]).unwrap_err().0,
            "argument timeout must be between 5 and 600 seconds, not 4"
        );
    }
}
