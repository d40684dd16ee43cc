//! Serves the pillar and `master_tops` to stock minions, and stores the grains that come with their
//! requests.
//!
//! The pillar is rendered by the same call as for a native minion, under the rules of ADR 51. The
//! overrides in a request are the minion's own words. They are merged over the result, but
//! templates see only the `pillar=` of an admin's job.

mod masking;

use crate::context::{Context, Minion, parse, unreadable};
use crate::pinning;
use masking::KnownSecrets;
pub(crate) use masking::{MaskError, mask_texts};
use saltern_model::stock::Environments;
use saltern_salt_protocol::{Packed, packed};
use saltern_sls::data::{self, ValueKind};
use saltern_sls::pillar::with_overrides;
use saltern_system::panic;
use saltern_wire::files::Environment;
use saltern_wire::io::draw;
use saltern_wire::pillar::{LABELS_GRAIN, PROCESS_GRAINS, Pillar, PillarPart, PillarRequest};
use saltern_wire::session::{Call, CallError, CallResponse};
use saltern_wire::value::check_depth;
use saltern_wire::{Map, Value, decode};
use serde::Deserialize;
use serde_json::json;
use std::time::Duration;

/// The longest time to wait for a rendering. A stock minion repeats its request after this time.
const RENDER_TIMEOUT: Duration = Duration::from_secs(60);

/// The pillar server for stock minions. It remembers the secrets that it has sent them.
#[derive(Default)]
pub(crate) struct PillarService {
    secrets: KnownSecrets,
}

/// The fields of `_pillar` other than the grains. A minion sends null for those that are not set.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Request {
    saltenv: Value,
    pillarenv: Value,
    pillar_override: Option<Map>,
    /// The options that the minion's `pass_to_ext_pillars` names.
    extra_minion_data: Option<Map>,
    /// The external source that `pillar.ext` asks for.
    ext: Value,
    /// Whether the request comes from `saltutil.refresh_pillar`, and wants the newest data.
    clean_cache: Option<bool>,
}

impl PillarService {
    /// Answers `_pillar`: stores the minion's grains, and returns its pillar.
    ///
    /// As in Salt, a pillar that is refused or does not render has the reason in `_errors`, which
    /// stops state runs. Fails only with a temporary error, or if the key is no longer accepted.
    pub(crate) async fn pillar(
        &self,
        context: &Context,
        minion: &Minion,
        fields: Map,
    ) -> Result<Packed, CallError> {
        match self.pillar_or_error(context, minion, fields).await {
            Err(CallError::Invalid(reason)) => Ok(packed::from_json(&json!({"_errors": [reason]}))),
            result => result,
        }
    }

    /// Answers `_master_tops` with the SLS names to add to the minion's highstate, by environment.
    ///
    /// Fails with `Invalid` if the pillar or a module of `master_tops` fails.
    pub(crate) async fn tops(
        &self,
        context: &Context,
        minion: &Minion,
        mut fields: Map,
    ) -> Result<Packed, CallError> {
        if context.pillar.config().bridge.tops.is_empty() {
            return Ok(Packed::Map(Vec::new()));
        }

        let options = fields.shift_remove("opts").unwrap_or_default();
        let request = PillarRequest {
            job: pinning::for_files(pinning::running_jobs(context, minion)?).map(|job| job.jid),
            ..new_request(context, environments(&options["pillarenv"], &options["saltenv"])?)
        };
        let pillar = fetch(context, minion, request, RENDER_TIMEOUT).await?;
        Ok(packed::from_json(&json!(pillar.tops)))
    }

    /// Masks the secrets of `minion` in `value`, which the minion has sent.
    ///
    /// Fails if the secrets cannot be read, or if the pillar is slow. `value` must then be dropped.
    pub(crate) async fn mask(
        &self,
        context: &Context,
        minion: &Minion,
        value: &mut Value,
    ) -> Result<(), MaskError> {
        self.secrets.mask(context, minion, value).await
    }

    async fn pillar_or_error(
        &self,
        context: &Context,
        minion: &Minion,
        mut fields: Map,
    ) -> Result<Packed, CallError> {
        let Some(Value::Object(grains)) = fields.shift_remove("grains") else {
            return Err(invalid("the request for a pillar has no grains"));
        };
        let stored = context.tables().grains(&minion.id).map_err(unreadable)?;
        if has_host_changed(&grains, &stored) {
            report_grains(context, minion, grains).await?;
        }

        let request: Request = parse(fields)?;
        request.check(!context.pillar.config().external.is_empty())?;
        let overrides = request.pillar_override.unwrap_or_default();
        check_depth(overrides.values()).map_err(invalid)?;

        // The minion keeps a refreshed pillar, so that one must not come from a job's revisions.
        // The minion's own refreshes cannot be recognised; `subscription::refresh` undoes them.
        let job = pinning::for_pillar(pinning::running_jobs(context, minion)?, &overrides)
            .filter(|_| request.clean_cache != Some(true));
        let native = PillarRequest {
            job: job.as_ref().map(|job| job.jid),
            ..new_request(context, environments(&request.pillarenv, &request.saltenv)?)
        };
        let pillar = fetch(context, minion, native, RENDER_TIMEOUT).await?;
        self.secrets.remember(minion.ordinal, &pillar);

        let options =
            job.map_or_else(|| context.tables().master_options(), |job| job.revisions.options);
        let merges_lists = options.contains_key("pillar_merge_lists");
        let merge = move || {
            let overrides = data::from_json(&overrides.into(), false);
            let own = data::without_marks(&data::unpack(&pillar.data));
            to_packed(&with_overrides(&own, &overrides, merges_lists))
        };
        panic::spawn_blocking(merge).await.map_err(|_| CallError::Unknown)
    }
}

impl Request {
    /// Refuses a request in which the minion chooses an external source, or the arguments of one.
    fn check(&self, has_external_sources: bool) -> Result<(), CallError> {
        if !self.ext.is_null() {
            return Err(invalid(
                "a minion cannot choose an external pillar with pillar.ext; add the source to \
                 ext_pillar on the masters",
            ));
        }

        let has_extra_data = self.extra_minion_data.as_ref().is_some_and(|data| !data.is_empty());
        if has_extra_data && has_external_sources {
            return Err(invalid(
                "a minion cannot pass options to ext_pillar; remove pass_to_ext_pillars from its \
                 configuration, and use grains or labels",
            ));
        }
        Ok(())
    }
}

/// Stores the `grains` of `minion`, unless they are stored already. The minion chooses neither the
/// grain `id` nor its labels.
///
/// Fails with `Invalid` if the grains exceed a limit, and with a temporary error if they cannot be
/// committed.
pub(crate) async fn report_grains(
    context: &Context,
    minion: &Minion,
    mut grains: Map,
) -> Result<(), CallError> {
    grains.insert("id".into(), minion.id.as_str().into());
    context.call(minion, Call::Facts(grains)).await.map(drop)
}

/// Returns whether the current pillar of `minion` renders in `environments` at this moment.
pub(crate) async fn renders(
    context: &Context,
    minion: &Minion,
    environments: Environments,
) -> bool {
    fetch(context, minion, new_request(context, environments), RENDER_TIMEOUT).await.is_ok()
}

/// Parses a minion's options `pillarenv` and `saltenv`. Fails with `Invalid` if `pillarenv` is not
/// a valid name.
pub(crate) fn environments(pillarenv: &Value, saltenv: &Value) -> Result<Environments, CallError> {
    // A name that consists of digits arrives as a number.
    let environment = |name: &Value| {
        let name = name.as_str().map(str::to_owned).or(name.as_number().map(ToString::to_string));
        name.filter(|name| !name.is_empty()).map(Environment::new).transpose()
    };
    Ok(Environments {
        pillarenv: environment(pillarenv).map_err(invalid)?,
        saltenv: environment(saltenv).unwrap_or_default(),
    })
}

/// Returns whether the `reported` grains differ from the `stored` ones in what they say about the
/// host. Only that is worth a log entry.
fn has_host_changed(reported: &Map, stored: &Map) -> bool {
    let counts =
        |name: &str| !PROCESS_GRAINS.contains(&name) && ![LABELS_GRAIN, "id"].contains(&name);
    let mut names = reported.keys().chain(stored.keys()).filter(|name| counts(name));
    !stored.contains_key("id") || names.any(|name| reported.get(name) != stored.get(name))
}

/// Creates the native request for the current pillar.
fn new_request(context: &Context, environments: Environments) -> PillarRequest {
    PillarRequest {
        environment: environments.pillarenv,
        saltenv: environments.saltenv,
        asked: u64::from_be_bytes(draw(&*context.io.entropy)),
        ..PillarRequest::default()
    }
}

/// Returns the pillar for `request`, or the current one if the request's job ends in the meantime.
///
/// Fails with `Invalid` if the pillar does not render, and with a temporary error after `timeout`.
async fn fetch(
    context: &Context,
    minion: &Minion,
    request: PillarRequest,
    timeout: Duration,
) -> Result<Pillar, CallError> {
    let has_ended = |jid| {
        let tables = context.tables();
        tables.open_jobs_for(minion.ordinal).iter().all(|open| open.jid != jid)
            && !tables.given_up_runs(minion.ordinal).contains_key(&jid)
    };
    let fetched = async {
        match download(context, minion, &request).await {
            Err(CallError::Invalid(_)) if request.job.is_some_and(has_ended) => {
                download(context, minion, &PillarRequest { job: None, ..request }).await
            }
            result => result,
        }
    };
    tokio::time::timeout(timeout, fetched).await.map_err(|_| CallError::Unknown)?
}

/// Collects the parts of a pillar, and starts again if they come from different renderings.
async fn download(
    context: &Context,
    minion: &Minion,
    request: &PillarRequest,
) -> Result<Pillar, CallError> {
    let mut bytes = Vec::new();
    loop {
        let next = PillarRequest { offset: bytes.len() as u64, ..request.clone() };
        let CallResponse::Pillar(part) = context.call(minion, Call::Pillar(next)).await? else {
            return Err(CallError::Unknown);
        };

        bytes.extend_from_slice(&part.bytes);
        if part != PillarPart::PENDING && bytes.len() as u64 >= part.len {
            if blake3::hash(&bytes) == part.digest {
                return decode(&bytes).map_err(invalid);
            }
            bytes.clear();
        }
    }
}

/// Converts pillar data to MessagePack, with its byte strings and the types of its keys.
#[expect(
    clippy::wildcard_enum_match_arm,
    reason = "the kinds of values are an open enum of minijinja"
)]
fn to_packed(value: &data::Value) -> Packed {
    match value.kind() {
        ValueKind::Map => {
            let pairs = data::pairs(value).into_iter();
            Packed::Map(pairs.map(|(key, value)| (to_packed(&key), to_packed(&value))).collect())
        }
        ValueKind::Seq => {
            value.try_iter().into_iter().flatten().map(|item| to_packed(&item)).collect()
        }
        ValueKind::Bytes => Packed::Binary(value.as_bytes().unwrap_or_default().to_vec()),
        _ => packed::from_json(&data::to_json(value)),
    }
}

fn invalid(reason: impl ToString) -> CallError {
    CallError::Invalid(reason.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_change_of_the_host_is_written_to_the_log() {
        let stored = json!({"id": "web-1", "pid": 7, "role": "web", "labels": {"site": "a"}});
        for (reported, expected) in [
            (json!({"id": "db-1", "pid": 8, "cwd": "/root", "role": "web"}), false),
            (json!({"role": "db"}), true),
            (json!({"role": "web", "rack": 4}), true),
            (json!({}), true),
        ] {
            let is_new =
                has_host_changed(reported.as_object().unwrap(), stored.as_object().unwrap());
            assert_eq!(is_new, expected, "{reported}");
        }
    }

    #[test]
    fn options_for_external_sources_are_refused_if_there_is_such_a_source() {
        let request: Request =
            serde_json::from_value(json!({"extra_minion_data": {"site": "a"}})).unwrap();

        assert_eq!(request.check(false), Ok(()));
        assert!(request.check(true).unwrap_err().to_string().contains("pass_to_ext_pillars"));
    }
}
