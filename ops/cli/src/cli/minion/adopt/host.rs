//! The adoption of one host. The masters serve only one of its minions at a time.
//!
//! ```text
//!   phase      jobs go to   may change the host
//!   install    stock        stock     download, import, park the key, start in shadow mode
//!   compare    stock        stock     grains and a dry run
//!              native       stock     the same
//!              stock        stock     a ping, which proves the way back
//!   hand over  stock        stock     the host begins to follow the masters
//!              native       native    once the minion answers, the host stops following
//! ```
//!
//! `--undo` is the last phase in the other direction.

use super::AdoptArgs;
use super::compare::{Observation, compare};
use super::remote::{AdoptError, Remote};
use super::report::{AdoptResult, AdoptedMinion};
use saltern_api_types::Presence;
use saltern_wire::adoption::{AdoptInput, AdoptOutput, SHADOW_FILE};
use saltern_wire::cloud::bootstrap::Bootstrap;
use saltern_wire::stock::MinionKind::{self, Native, Stock};
use saltern_wire::{Decoder, Map, MinionId, Value};
use serde_json::json;
use tokio_util::sync::CancellationToken;

/// A host that the target matches, as the masters know it.
pub(super) struct Candidate {
    pub(super) id: MinionId,
    /// The minion that gets the host's jobs.
    pub(super) kind: MinionKind,
    /// Whether an earlier run has parked the key of a second minion.
    pub(super) has_both_minions: bool,
    pub(super) presence: Presence,
    /// The values of [`Self::GRAINS`].
    pub(super) grains: Map,
}

/// The work on one host.
pub(super) struct Adoption<'a> {
    pub(super) candidate: &'a Candidate,
    pub(super) args: &'a AdoptArgs,
    pub(super) bootstrap: &'a Bootstrap,
    pub(super) remote: Remote,
    /// The operator's request to begin no further phase.
    pub(super) stop: &'a CancellationToken,
    /// The function that shows the current step to the operator.
    pub(super) show: &'a dyn Fn(&str),
}

impl Candidate {
    /// The names of the grains that decide whether a host can be adopted.
    pub(super) const GRAINS: &str = "kernel,init,username,cpuarch";

    /// Returns the host's result if that needs no job, or `None` if there is work to do.
    pub(super) fn verdict(&self, args: &AdoptArgs, bootstrap: &Bootstrap) -> Option<AdoptedMinion> {
        let refusal = match (self.kind, args.undo) {
            // An earlier run may have been interrupted.
            (Native, _) | (Stock, true) if self.has_both_minions => return None,
            (Native, false) | (Stock, true) => {
                return Some(AdoptedMinion::new(self.id.clone(), AdoptResult::Unchanged));
            }
            (Native, true) => "the host was not adopted, so it has no stock minion".to_owned(),
            (Stock, false) => self.obstacle(bootstrap)?,
        };
        Some(AdoptedMinion::new(self.id.clone(), AdoptResult::Refused).with_error(&refusal))
    }

    /// Returns the reason why the native minion cannot be installed, if there is one.
    fn obstacle(&self, bootstrap: &Bootstrap) -> Option<String> {
        // After an interrupted handover, the stock minion may be about to connect.
        if self.presence == Presence::Disconnected && !self.has_both_minions {
            return Some("the minion is not connected; start salt-minion on the host".into());
        }

        let grain = |name: &str| self.grains.get(name).and_then(Value::as_str).unwrap_or("unknown");
        for (name, needed) in [("kernel", "Linux"), ("init", "systemd"), ("username", "root")] {
            if grain(name) != needed {
                return Some(format!(
                    "the grain `{name}` is {}, but an adoption needs {needed}; keep this host on \
                     its stock minion",
                    grain(name)
                ));
            }
        }

        let needed = grain("cpuarch");
        let has_binary = bootstrap.binaries.iter().any(|(present, _)| present.as_str() == needed);
        (!has_binary).then(|| {
            format!(
                "the masters have no minion binary for {needed}; add one with `saltern minion \
                 binaries upload`"
            )
        })
    }
}

impl Adoption<'_> {
    /// Does what the operator has asked for, and returns the host's result.
    pub(super) async fn run(mut self) -> AdoptedMinion {
        let mut host = AdoptedMinion::new(self.candidate.id.clone(), AdoptResult::Failed);
        let outcome = match self.check_stop() {
            Ok(()) if self.args.undo => self.undo().await,
            Ok(()) => self.adopt(&mut host).await,
            Err(error) => Err(error),
        };

        match outcome {
            Ok(result) => host.with_result(result),
            Err(error) => host.with_error(&error.to_string()),
        }
    }

    /// Moves the host to its native minion if the comparison allows it. Records that in `host`.
    async fn adopt(&mut self, host: &mut AdoptedMinion) -> Result<AdoptResult, AdoptError> {
        if self.recover().await? == Native {
            self.keep(Native).await?;
            return Ok(AdoptResult::Unchanged);
        }

        let stock = self.observe(Stock).await?;
        self.check_stop()?;
        let installed = self.install(&stock).await?;
        let native = match self.observe_in_shadow().await {
            Ok(native) => native,
            Err(cause) => return Err(self.go_back(Stock, cause).await),
        };

        // If differences prevent the switch, show only those. Otherwise show the accepted ones.
        let unaccepted = compare(&installed, &stock, &native, &self.args.accept_difference);
        let is_same = unaccepted.differences.is_empty();
        let shown = if is_same { compare(&installed, &stock, &native, &[]) } else { unaccepted };
        host.set_comparison(&shown);
        if self.args.compare_only || !is_same {
            self.keep(Stock).await?;
            return Ok(if is_same { AdoptResult::Same } else { AdoptResult::Different });
        }

        self.hand_over(Stock, Native).await?;
        Ok(AdoptResult::Adopted)
    }

    /// Gives the host back to its stock minion.
    async fn undo(&mut self) -> Result<AdoptResult, AdoptError> {
        if self.args.force {
            if let Err(cause) = self.switch_and_wait(Stock, true).await {
                return Err(self.go_back(self.candidate.kind, cause).await);
            }
            self.keep(Stock).await?;
        } else if self.recover().await? == Native {
            self.hand_over(Native, Stock).await?;
        } else {
            self.keep(Stock).await?;
        }

        Ok(if self.candidate.kind == Native { AdoptResult::Undone } else { AdoptResult::Unchanged })
    }

    /// Returns the minion that manages the host. If an interrupted run has left the jobs with a
    /// minion in shadow mode, first gives them back to the stock minion.
    async fn recover(&mut self) -> Result<MinionKind, AdoptError> {
        if self.candidate.kind == Native {
            (self.show)("checking the native minion");
            if self.remote.call("file.file_exists", &json!({"path": SHADOW_FILE})).await? != true {
                return Ok(Native);
            }
            self.switch_and_wait(Stock, true).await?;
        }
        Ok(Stock)
    }

    /// Installs the native minion through the stock one, and parks its key.
    async fn install(&mut self, stock: &Observation) -> Result<AdoptOutput, AdoptError> {
        const STEP: &str = "the installation";
        let failure = |cause: String| AdoptError::Step { step: STEP.into(), cause };
        (self.show)("installing the native minion");

        let dir = self.remote.call("config.get", &json!({"key": "config_dir"})).await?;
        let Some(salt_dir) = dir.as_str().filter(|dir| dir.starts_with('/')) else {
            return Err(failure(format!("Salt's config_dir is {dir}; make it an absolute path")));
        };
        let input = AdoptInput {
            id: self.candidate.id.clone(),
            masters: self.bootstrap.masters.clone(),
            ca_fingerprint: self.bootstrap.ca_fingerprint,
            salt_dir: salt_dir.into(),
            salt_python: stock.grains["pythonexecutable"].as_str().map(str::to_owned),
            uses_bridge: self.args.bridge,
        };

        // The stock minion's return is authenticated, so it vouches for the new key.
        let script = self.bootstrap.script("adopt install", &json!(input));
        let printed = self.remote.script(STEP, &script).await?;
        let installed: AdoptOutput = Decoder::ANSWER
            .json(&printed)
            .map_err(|error| failure(format!("its output is invalid: {error}")))?;
        self.remote.park(installed.public_key).await?;
        Ok(installed)
    }

    /// Starts the native minion in shadow mode, and gives it the jobs while it is observed.
    async fn observe_in_shadow(&mut self) -> Result<Observation, AdoptError> {
        self.check_stop()?;
        (self.show)("starting the native minion in shadow mode");
        self.remote.step("start").await?;
        self.remote.switch(Native, false).await?;
        self.wait_for_minion(Native, true).await?;

        let native = self.observe(Native).await?;
        self.switch_and_wait(Stock, true).await?;
        Ok(native)
    }

    /// Returns the dry run and the grains of the minion `kind`, which gets the jobs.
    async fn observe(&mut self, kind: MinionKind) -> Result<Observation, AdoptError> {
        (self.show)(&format!("dry run of the {kind} minion"));
        self.wait_until_idle().await?;

        // The grains come second, because a state run updates those of the state tree.
        let dry_run = self.remote.job("state.test", &json!({})).await?.value;
        let grains = self.remote.call("grains.items", &json!({})).await?;
        Ok(Observation { dry_run, grains })
    }

    /// Gives the jobs and the host to the minion `to`, or back to `from` if that fails.
    async fn hand_over(&mut self, from: MinionKind, to: MinionKind) -> Result<(), AdoptError> {
        let switching = async {
            // Stopping salt-minion may kill a scheduled state run, which the masters do not see.
            if from == Stock {
                self.wait_until_idle().await?;
            }
            self.check_stop()?;
            self.remote.step("begin-handover").await?;
            self.switch_and_wait(to, false).await
        };
        if let Err(cause) = switching.await {
            return Err(self.go_back(from, cause).await);
        }

        // Even if this fails, the host may have stopped following. So the keys must stay.
        self.keep(to).await
    }

    /// Gives the host back to the minion `to` because of `cause`, and returns the error to report.
    async fn go_back(&mut self, to: MinionKind, cause: AdoptError) -> AdoptError {
        let returning = async {
            self.switch_and_wait(to, true).await?;
            self.keep(to).await
        };
        match returning.await {
            Ok(()) => cause,
            Err(second) => AdoptError::NoWayBack { cause: cause.into(), second: second.into() },
        }
    }

    /// Gives the jobs to the minion `to`, and waits until it answers and may change the host.
    async fn switch_and_wait(&mut self, to: MinionKind, may_force: bool) -> Result<(), AdoptError> {
        (self.show)(&format!("switching to the {to} minion"));
        self.remote.switch(to, may_force).await?;
        self.wait_for_minion(to, to == Stock).await
    }

    /// Waits until the minion `kind` reports that the native minion `is_in_shadow`, or is not.
    async fn wait_for_minion(
        &mut self,
        kind: MinionKind,
        is_in_shadow: bool,
    ) -> Result<(), AdoptError> {
        let keywords = json!({"path": SHADOW_FILE});
        if self.remote.wait_for("file.file_exists", &keywords, is_in_shadow.into()).await {
            return Ok(());
        }
        Err(AdoptError::Silent { kind, limit: self.args.connect_timeout })
    }

    /// Waits until the minion runs no states.
    async fn wait_until_idle(&mut self) -> Result<(), AdoptError> {
        // The first call reports a minion that does not answer, or that is in a blackout.
        let is_idle = self.remote.call("state.running", &json!({})).await? == json!([])
            || self.remote.wait_for("state.running", &json!({}), json!([])).await;
        if is_idle { Ok(()) } else { Err(AdoptError::Busy) }
    }

    /// Leaves the host with the minion `kind`, which gets the jobs, and disables the other one.
    async fn keep(&mut self, kind: MinionKind) -> Result<(), AdoptError> {
        (self.show)(&format!("keeping the {kind} minion"));
        self.remote.step(&format!("keep-{kind}")).await?;

        // The mine may hold the other minion's values. A mine function that fails is no reason to
        // fail the host.
        self.remote.job("mine.update", &json!({})).await.map(drop)
    }

    fn check_stop(&self) -> Result<(), AdoptError> {
        if self.stop.is_cancelled() { Err(AdoptError::Interrupted) } else { Ok(()) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use saltern_wire::binary::{Architecture, BinaryId};
    use saltern_wire::crypto::Fingerprint;

    /// Returns the obstacle on a suitable host whose grain `name` is changed to `value`.
    fn obstacle_with(name: &str, value: &str) -> Option<String> {
        let mut grains =
            json!({"kernel": "Linux", "init": "systemd", "username": "root", "cpuarch": "x86_64"});
        grains[name] = value.into();
        let candidate = Candidate {
            id: MinionId::new("web-1").unwrap(),
            kind: Stock,
            has_both_minions: false,
            presence: Presence::Connected,
            grains: serde_json::from_value(grains).unwrap(),
        };

        candidate.obstacle(&Bootstrap {
            masters: Vec::new(),
            ca_fingerprint: Fingerprint([1; 32]),
            binaries: vec![(Architecture::X86_64, BinaryId::of(&b"minion"[..]).unwrap())],
        })
    }

    #[test]
    fn a_refusal_names_the_value_that_prevents_the_adoption() {
        assert_eq!(obstacle_with("os", "Rocky"), None);

        for (name, value) in
            [("kernel", "Windows"), ("init", "runit"), ("username", "deploy"), ("cpuarch", "s390x")]
        {
            assert!(obstacle_with(name, value).is_some_and(|text| text.contains(value)), "{name}");
        }
    }
}
