//! The functions that describe minions: their presence, grains, pillar and mine data.
//!
//! The masters track which minions are connected, so no minion is pinged. A minion whose master
//! does not respond counts as down and is named in a warning.

use super::{RESULT_BYTES_MAX, Reading, invalid};
use roaring::RoaringBitmap;
use saltern_api_types::{ApiError, ApiErrorCode, MissingMinion, Presence};
use saltern_delivery::target::{explain_unmatched, selection_api_error};
use saltern_model::automation::runner_response::RunnerResponse;
use saltern_render::Pillars;
use saltern_wire::decoder::counted_bytes;
use saltern_wire::runner::catalog::Read;
use saltern_wire::target::{Budget, Target, TargetKind};
use saltern_wire::{Map, MinionId, Ordinal, Value};
use serde_json::json;
use std::collections::BTreeSet;
use std::net::Ipv4Addr;

/// The exit code if there is no mine data.
const RETCODE_NO_MATCH: u8 = 2;

/// The exit code if the target lists a minion that is not accepted.
const RETCODE_MISSING: u8 = 3;

/// A result with one value for each minion.
#[derive(Default)]
struct ByMinion {
    values: Map,
    /// The sum of [`counted_bytes`] over the values.
    bytes: usize,
}

impl ByMinion {
    /// Adds the value of `minion`. Fails if the result becomes too large.
    fn insert(&mut self, minion: &MinionId, value: Value) -> Result<(), ApiError> {
        self.bytes += counted_bytes(&value);
        check_size(self.bytes)?;
        self.values.insert(minion.to_string(), value);
        Ok(())
    }
}

/// Fails if data of this many `bytes` does not fit into one response.
fn check_size(bytes: usize) -> Result<(), ApiError> {
    if bytes > RESULT_BYTES_MAX {
        return Err(invalid(format!(
            "the minions' data exceeds the limit of {RESULT_BYTES_MAX} bytes for one response; \
             target fewer minions"
        )));
    }
    Ok(())
}

/// Runs `cache.pillar`. A minion that has never connected has no pillar, and is left out.
///
/// Fails if a pillar cannot be rendered, or if the result is too large.
pub(super) async fn pillars(pillars: &Pillars, minions: &[MinionId]) -> Result<Value, ApiError> {
    let mut all = ByMinion::default();
    for minion in minions {
        match pillars.view(minion, None, None).await {
            Ok(view) => all.insert(minion, view.value)?,
            Err(error) if error.code == ApiErrorCode::NotFound => {}
            Err(error) => return Err(error),
        }
    }
    Ok(all.values.into())
}

impl Reading<'_> {
    /// Runs one of the `manage` functions.
    pub(super) fn presence(&self, read: Read) -> Result<RunnerResponse, ApiError> {
        // Salt's timeouts are always met, because no minion is pinged.
        self.arguments.number("timeout")?;
        self.arguments.number("gather_job_timeout")?;

        let own_version = env!("CARGO_PKG_VERSION");
        let mut versions = json!({"Master": own_version});
        let mut up = Vec::new();
        let mut down = Vec::new();
        let mut unknown = Vec::new();
        for minion in self.targeted_subset(read)? {
            let whereabouts = self.runners.presence.where_is(&minion);
            let is_up = whereabouts.presence == Presence::Connected;
            let version = whereabouts.version.filter(|_| is_up);
            let heading = match &version {
                Some(version) if version == own_version => "Up to date",
                Some(_) => "Other version",
                None => "Minion offline",
            };
            versions[heading][minion.as_str()] = version.map_or(Value::Bool(false), Value::from);

            if whereabouts.presence == Presence::Unknown {
                unknown.push(minion.to_string());
            }
            if is_up { up.push(minion) } else { down.push(minion) }
        }

        let mut response: RunnerResponse = if self.arguments.flag("show_ip", false)? {
            self.addresses(&up)?
        } else if read == Read::Up {
            json!(up).into()
        } else if read == Read::Down {
            json!(down).into()
        } else if read == Read::Status {
            json!({"up": up, "down": down}).into()
        } else {
            versions.into()
        };
        if !unknown.is_empty() {
            let coverage = self.runners.presence.coverage();
            response.warnings.push(format!(
                "cannot determine whether these minions are up, because only {} of {} masters \
                 responded: {}; check `saltern cluster status`",
                coverage.responsive,
                coverage.all,
                unknown.join(", ")
            ));
        }
        Ok(response)
    }

    /// Returns the targeted minions, limited to those in the argument `subset` if it is given.
    fn targeted_subset(&self, read: Read) -> Result<Vec<MinionId>, ApiError> {
        let mut minions = self.targeted_ids()?;
        let subset: BTreeSet<String> = self.arguments.items("subset")?.into_iter().collect();

        // Salt ignores an empty subset when it lists the connected minions.
        let is_given = self.arguments.value("subset").is_some();
        if is_given && (read == Read::Down || !subset.is_empty()) {
            minions.retain(|minion| subset.contains(minion.as_str()));
        }
        Ok(minions)
    }

    /// Returns a map from each of `minions` to an address from its grain `ipv4`. That is a loopback
    /// address only if the minion has no other, and null if it has none.
    fn addresses(&self, minions: &[MinionId]) -> Result<RunnerResponse, ApiError> {
        let mut addresses = Map::new();
        let mut ambiguous = 0_usize;
        for minion in minions {
            let grains = self.tables.grains(minion)?;
            let listed = grains.get("ipv4").and_then(Value::as_array).into_iter().flatten();
            let (loopback, others): (Vec<Ipv4Addr>, Vec<Ipv4Addr>) = listed
                .filter_map(|address| address.as_str()?.parse::<Ipv4Addr>().ok())
                .partition(Ipv4Addr::is_loopback);

            ambiguous += usize::from(others.len() > 1);
            let address = others.first().or(loopback.first()).map(ToString::to_string);
            addresses.insert(minion.to_string(), json!(address));
        }

        let mut response = RunnerResponse::from(Value::from(addresses));
        if ambiguous > 0 {
            response.warnings.push(format!(
                "{ambiguous} of the minions have several addresses, and may be connected from \
                 another one than is shown; see them all with cache.grains"
            ));
        }
        Ok(response)
    }

    /// Runs `mine.get`.
    pub(super) fn mine(&self) -> Result<RunnerResponse, ApiError> {
        let function = self.arguments.text_or("fun", "")?;
        let (owners, unmatched) = self.targeted()?;
        let entries = self.tables.gather_mine(&owners, &function, None, RESULT_BYTES_MAX);
        let entries = entries.map_err(selection_api_error)?;

        let retcode = match (entries.is_empty(), unmatched.is_empty()) {
            (true, _) => RETCODE_NO_MATCH,
            (false, false) => RETCODE_MISSING,
            (false, true) => 0,
        };
        let skipped = explain_unmatched(self.tables, &unmatched);
        Ok(RunnerResponse {
            value: entries
                .into_iter()
                .map(|entry| (entry.minion.to_string(), entry.value))
                .collect(),
            retcode,
            warnings: skipped.iter().map(MissingMinion::skipped_message).collect(),
            ..RunnerResponse::default()
        })
    }

    /// Runs `cache.grains`.
    pub(super) fn grains(&self) -> Result<Value, ApiError> {
        self.by_minion(|minion| {
            Ok(self.tables.facts(minion)?.map(|record| record.facts).unwrap_or_default().into())
        })
    }

    /// Runs `cache.mine`.
    pub(super) fn all_mine(&self) -> Result<Value, ApiError> {
        self.by_minion(|minion| {
            // The values of a single minion can exceed the limit many times over.
            let mut values = Map::new();
            let mut bytes = 0;
            for entry in self.tables.mine_of(minion)? {
                bytes += counted_bytes(&entry.value);
                check_size(bytes)?;
                values.insert(entry.function, entry.value);
            }
            Ok(values.into())
        })
    }

    /// Runs `match.compound_matches`. The result has the minion's id if the target matches it, and
    /// otherwise `false`. Salt's `x509` module checks the `minions` of a signing policy with it.
    pub(super) fn compound_matches(&self) -> Result<Value, ApiError> {
        if let Some((matched, _)) = &self.by_pillar {
            // The target was matched against that one minion only.
            let minion = self.tables.sorted_names(matched).pop();
            return Ok(minion.map_or(json!({"res": false}), |minion| json!({"res": minion})));
        }

        let mut budget = Budget::full();
        let target = Target::new(TargetKind::Compound, self.arguments.text_or("expr", "")?);
        let matcher = target.matcher(&self.tables.nodegroups(), &mut budget).map_err(invalid)?;
        let Ok(minion) = MinionId::new(self.arguments.text_or("minion_id", "")?) else {
            return Ok(json!({"res": false}));
        };

        let is_known = self.scope.contains(&minion) && self.tables.ordinal_of(&minion).is_some();
        let is_match = is_known
            && matcher
                .matches(&minion, &self.tables.grains(&minion)?, &mut budget)
                .map_err(invalid)?;
        Ok(if is_match { json!({"res": minion}) } else { json!({"res": false}) })
    }

    /// Returns a map from each targeted minion to its `data`. Fails if the map is too large.
    fn by_minion(
        &self,
        data: impl Fn(&MinionId) -> Result<Value, ApiError>,
    ) -> Result<Value, ApiError> {
        let mut all = ByMinion::default();
        for minion in self.targeted_ids()? {
            all.insert(&minion, data(&minion)?)?;
        }
        Ok(all.values.into())
    }

    /// Returns the targeted minions that the caller may read, sorted by id.
    pub(super) fn targeted_ids(&self) -> Result<Vec<MinionId>, ApiError> {
        let (ordinals, _) = self.targeted()?;
        let id_of = |ordinal| self.tables.minion_by_ordinal(Ordinal(ordinal));
        let mut ids: Vec<MinionId> = ordinals.iter().filter_map(id_of).collect();
        ids.sort();
        Ok(ids)
    }

    /// Returns the ordinals of the targeted minions that the caller may read, and the ids within
    /// its scope that the target lists in vain.
    fn targeted(&self) -> Result<(RoaringBitmap, Vec<MinionId>), ApiError> {
        if let Some((matched, unmatched)) = &self.by_pillar {
            let in_scope = unmatched.iter().filter(|id| self.scope.contains(id));
            return Ok((matched.clone(), in_scope.cloned().collect()));
        }

        let mut budget = Budget::full();
        let target = self.arguments.target()?;
        let matcher = target.matcher(&self.tables.nodegroups(), &mut budget).map_err(invalid)?;
        let selected = self.tables.select(&matcher, &self.scope, &mut budget);

        let is_known =
            |id: &MinionId| !self.scope.contains(id) || self.tables.ordinal_of(id).is_some();
        let ordinals = selected.map_err(selection_api_error)?;
        Ok((ordinals, matcher.unmatched(is_known, &mut budget).map_err(invalid)?))
    }
}
