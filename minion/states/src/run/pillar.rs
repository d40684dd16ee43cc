//! Fetches the pillar of a run from a master.
//!
//! The complete pillar is fetched once, before the first state, and exists only in the run's
//! memory. Neither a failover nor a restart of the agent can therefore change it. It is fetched
//! again only after a state with `reload_pillar`.

use super::engine::{RunContext, failed};
use crate::masters::Masters;
use saltern_modules::{ArgumentError, FunctionError, FunctionResult};
use saltern_sls::data::{from_json, unpack};
use saltern_sls::{Host, Minion, pillar};
use saltern_wire::files::Environment;
use saltern_wire::limits::PILLAR_BYTES_MAX;
use saltern_wire::pillar::{Pillar, PillarControls, PillarPart, PillarRequest, set_labels};
use saltern_wire::session::{Call, CallResponse};
use saltern_wire::{Decoder, Map, decode};
use std::rc::Rc;

/// The maximum number of attempts to transfer the pillar. After a failover during a transfer, the
/// new master may have rendered a different pillar.
const TRANSFER_ATTEMPTS_MAX: usize = 8;

/// The maximum number of "still rendering" responses to accept from a master. A master sends one
/// every 3 s, so this is ten minutes.
const PENDING_MAX: usize = 200;

impl RunContext {
    /// Returns the pillar that a master has rendered for this minion, fetching it on first use and
    /// recording its secrets. Returns an empty pillar if the run uses local roots.
    ///
    /// Fails if the pillar cannot be rendered or fetched, or its secrets cannot be saved.
    pub(super) fn received_pillar(&self) -> Result<Rc<Pillar>, FunctionError> {
        let Some(remote) = &self.remote else { return Ok(Rc::default()) };
        if let Some(received) = &*self.template_data.master_pillar.borrow() {
            return Ok(Rc::clone(received));
        }

        let context = &self.templates.context;
        let environment =
            self.option("pillarenv").as_str().map(Environment::new).transpose().map_err(failed)?;
        let request = PillarRequest {
            job: context.job.filter(|jid| !jid.is_local()),
            environment,
            saltenv: self.option("saltenv").as_str().and_then(|name| name.parse().ok()),
            asked: self.templates.random(),
            ..PillarRequest::default()
        };

        let pillar: Pillar = self
            .fetch_for_run(&*remote.masters, &request)
            .and_then(|bytes| decode(&bytes).map_err(|error| error.to_string()))
            .map_err(|reason| failed(format!("Pillar failed to render: {reason}")))?;
        self.answers.note_pillar(&pillar);
        for warning in &pillar.warnings {
            self.notes.add_mistake(warning.clone());
        }
        self.secrets.hide(pillar.derived.iter().cloned());
        self.secrets.set_named(pillar.secrets.clone());
        self.save_secrets()?;
        Ok(Rc::clone(self.template_data.master_pillar.borrow_mut().insert(Rc::new(pillar))))
    }

    /// Fetches the controls in the minion's own pillar at the current revision. Returns `None` if
    /// that pillar does not render.
    ///
    /// Fails if no master responds.
    pub(super) fn fetch_controls(
        &self,
        masters: &dyn Masters,
    ) -> Result<Option<PillarControls>, FunctionError> {
        let environment = self.own_pillar_environment();
        let saltenv = self.settings.options.get("saltenv");
        let request = PillarRequest {
            environment: environment.as_str().map(Environment::new).transpose().map_err(failed)?,
            asked: self.templates.random(),
            saltenv: saltenv.and_then(|name| name.as_str()?.parse().ok()),
            controls_only: true,
            ..PillarRequest::default()
        };
        Decoder::RECORD
            .json(&self.fetch_for_run(masters, &request).map_err(failed)?)
            .map_err(failed)
    }

    /// Fetches the bytes that `request` asks for, and notes whether the master says with them that
    /// states may run.
    fn fetch_for_run(
        &self,
        masters: &dyn Masters,
        request: &PillarRequest,
    ) -> Result<Vec<u8>, String> {
        let whole = fetch(masters, request)?;
        let now = self.templates.context.clock.monotonic();
        self.unrestricted_at.set(whole.is_unrestricted.then_some(now));
        Ok(whole.bytes)
    }

    /// Saves any new secrets to the data directory.
    ///
    /// Call this after rendering a template and before using its result. Other jobs and the mine
    /// mask only the secrets that are saved there.
    pub(super) fn save_secrets(&self) -> Result<(), FunctionError> {
        self.secrets.save_if_new().map_err(failed)
    }

    /// Completes the template data in `minion` with the pillar and labels from a master. The pillar
    /// already in `minion` comes from the call's arguments, and is merged on top.
    pub(super) fn with_master_pillar(&self, minion: Minion) -> Result<Minion, FunctionError> {
        let received = self.received_pillar()?;
        let mut grains: Map =
            saltern_sls::data::to_json(&minion.grains).as_object().cloned().unwrap_or_default();
        set_labels(&mut grains, &received.labels);
        let pillar = pillar::with_overrides(
            &unpack(&received.data),
            &minion.pillar,
            self.option("pillar_merge_lists") == true,
        );
        Ok(Minion { grains: from_json(&grains.into(), false), pillar, ..minion })
    }

    /// Masks all known secrets in the result of a call, so that it may leave this host. Also saves
    /// the strings that the call derived from secrets, so that later calls mask them too.
    /// If `shows_value` is true, only an error is masked, and a returned value stays unchanged.
    pub(super) fn mask_secrets(
        &self,
        mut result: FunctionResult,
        shows_value: bool,
    ) -> FunctionResult {
        if let Err(error) = self.secrets.save() {
            tracing::warn!(
                %error,
                "cannot save the values that this run derived from secrets, so later jobs will \
                 not mask them; check that the data directory is writable"
            );
        }

        match &mut result {
            Ok(_) if shows_value => {}
            Ok(returned) => self.secrets.mask_json(&mut returned.value),
            Err(FunctionError::Failed(text) | FunctionError::Arguments(ArgumentError(text))) => {
                *text = self.secrets.mask(text)
            }
        }
        result
    }

    /// Discards the pillar, so that it is rendered again when it is next needed.
    pub(super) fn forget_pillar(&self) {
        self.template_data.master_pillar.take();
        if let Some(renderer) = self.template_data.renderer.take() {
            self.collect_mistakes(&renderer);
        }
    }
}

/// Fetches the encoded pillar from a master, starting again if it changes during the transfer.
/// Returns it as a single part.
pub(super) fn fetch(masters: &dyn Masters, request: &PillarRequest) -> Result<PillarPart, String> {
    for _ in 0..TRANSFER_ATTEMPTS_MAX {
        if let Some(whole) = download_parts(masters, request)? {
            return Ok(whole);
        }
    }
    Err("the pillar kept changing while it was being fetched; try again".into())
}

/// Downloads the encoded pillar part by part. Returns `None` if the parts do not match the digest,
/// which means that they come from different renderings, or if they exceed the size limit.
fn download_parts(
    masters: &dyn Masters,
    request: &PillarRequest,
) -> Result<Option<PillarPart>, String> {
    let mut bytes = Vec::new();
    while bytes.len() < PILLAR_BYTES_MAX {
        let part = request_part(
            masters,
            &PillarRequest { offset: bytes.len() as u64, ..request.clone() },
        )?;
        bytes.extend_from_slice(&part.bytes);
        if part.bytes.is_empty() || bytes.len() as u64 >= part.len {
            return Ok(
                (blake3::hash(&bytes) == part.digest).then_some(PillarPart { bytes, ..part })
            );
        }
    }
    Ok(None)
}

/// Requests one part of the pillar, repeating the request while the master is still rendering.
fn request_part(masters: &dyn Masters, request: &PillarRequest) -> Result<PillarPart, String> {
    for _ in 0..PENDING_MAX {
        let response = masters.send_and_wait(Call::Pillar(request.clone()));
        let CallResponse::Pillar(part) = response.map_err(|error| error.to_string())? else {
            return Err(
                "the master sent an unexpected response to a pillar request; this is a bug, \
                 please report it"
                    .into(),
            );
        };
        if part != PillarPart::PENDING {
            return Ok(part);
        }
    }

    Err("timed out after 10 min waiting for the master to render the pillar; run the job in \
         batches, or check for a slow ext_pillar"
        .into())
}
