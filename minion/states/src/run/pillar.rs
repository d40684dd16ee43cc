//! The pillar of a run, from a master.
//!
//! **Invariants.** It is fetched once, whole, before the first state, and lives in the memory of
//! the run alone. So neither a failover nor a restart of the agent changes it; only a state that
//! asks for `reload_pillar` does.

use super::engine::{Sources, failed};
use crate::masters::Masters;
use saltern_modules::{ArgumentError, FunctionError, Outcomes};
use saltern_sls::data::{from_json, unpack};
use saltern_sls::{Minion, pillar};
use saltern_wire::files::Environment;
use saltern_wire::limits::PILLAR_BYTES_MAX;
use saltern_wire::pillar::{Pillar, PillarPart, PillarRequest, set_labels};
use saltern_wire::session::{Answer, Call};
use saltern_wire::{Map, decode};
use std::rc::Rc;

/// How often a transfer begins: another master may render another pillar in the middle of it.
const ATTEMPTS: usize = 8;

/// How often a master may answer that it is still rendering, which it does every 3 s: ten minutes.
const PENDING_MAX: usize = 200;

impl Sources {
    /// What the masters have for this minion; nothing where the roots of this host are used.
    pub(super) fn received_pillar(&self) -> Result<Rc<Pillar>, FunctionError> {
        let Some(remote) = &self.remote else { return Ok(Rc::default()) };
        if let Some(received) = &*self.received.borrow() {
            return Ok(Rc::clone(received));
        }

        let context = &self.templates.context;
        let environment =
            self.option("pillarenv").as_str().map(Environment::new).transpose().map_err(failed)?;
        let request = PillarRequest {
            job: context.job,
            environment,
            asked: context.clock.wall_unix_micros(),
            offset: 0,
        };

        let pillar = fetch(&*remote.masters, &request)
            .map_err(|cause| failed(format!("Pillar failed to render: {cause}")))?;
        self.secrets.hide(pillar.derived.iter().cloned());
        self.secrets.give(pillar.secrets.clone());
        self.keep_secrets()?;
        Ok(Rc::clone(self.received.borrow_mut().insert(Rc::new(pillar))))
    }

    /// Call it between a template and whatever uses its result: other jobs and the mine go by the
    /// data directory.
    pub(super) fn keep_secrets(&self) -> Result<(), FunctionError> {
        self.secrets.keep_new().map_err(failed)
    }

    /// `minion`, which has the pillar of the command line, with its labels and its whole pillar.
    pub(super) fn with_received(&self, minion: Minion) -> Result<Minion, FunctionError> {
        let received = self.received_pillar()?;
        let mut grains: Map =
            saltern_sls::data::to_json(&minion.grains).as_object().cloned().unwrap_or_default();
        set_labels(&mut grains, &received.labels);
        let pillar = pillar::with_given(
            &unpack(&received.data),
            &minion.pillar,
            self.option("pillar_merge_lists") == true,
        );
        Ok(Minion { grains: from_json(&grains.into(), false), pillar, ..minion })
    }

    /// The result of a call as it may leave this host. What the call made of secrets stays hidden
    /// in later ones too.
    pub(super) fn without_secrets(&self, mut result: Outcomes) -> Outcomes {
        if let Err(error) = self.secrets.keep() {
            tracing::warn!(%error, "what this run made of secrets will not be masked in later jobs");
        }

        match &mut result {
            Ok(returned) => self.secrets.mask_json(&mut returned.value),
            Err(FunctionError::Failed(text) | FunctionError::Arguments(ArgumentError(text))) => {
                *text = self.secrets.mask(text)
            }
        }
        result
    }

    /// Has the pillar rendered anew when it is next needed.
    pub(super) fn forget_pillar(&self) {
        self.received.take();
        self.renderer.take();
    }
}

fn fetch(masters: &dyn Masters, request: &PillarRequest) -> Result<Pillar, String> {
    for _ in 0..ATTEMPTS {
        if let Some(bytes) = transfer(masters, request)? {
            return decode(&bytes).map_err(|error| error.to_string());
        }
    }
    Err("it changed each time that it was being fetched".into())
}

/// All parts; `None` if they are not those of one rendering.
fn transfer(masters: &dyn Masters, request: &PillarRequest) -> Result<Option<Vec<u8>>, String> {
    let mut bytes = Vec::new();
    while bytes.len() < PILLAR_BYTES_MAX {
        let part = part(masters, &PillarRequest { offset: bytes.len() as u64, ..request.clone() })?;
        bytes.extend_from_slice(&part.bytes);
        if part.bytes.is_empty() || bytes.len() as u64 >= part.len {
            return Ok((blake3::hash(&bytes) == part.digest).then_some(bytes));
        }
    }
    Ok(None)
}

fn part(masters: &dyn Masters, request: &PillarRequest) -> Result<PillarPart, String> {
    for _ in 0..PENDING_MAX {
        let Answer::Pillar(part) = masters.ask(Call::Pillar(request.clone()))? else {
            return Err("the master's answer is no pillar".into());
        };
        if part != PillarPart::PENDING {
            return Ok(part);
        }
    }

    Err("the master is still rendering it after ten minutes: run in batches, \
         or look for a slow ext_pillar"
        .into())
}
