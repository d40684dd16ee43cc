//! Answers the two jobs of the masters, `machine.inspect` and `machine.change`.
//!
//! **Invariant.** Every error in a reply is masked, because a provider may quote the request that
//! it refuses. Names and ids are not, so a password that is also a name cannot damage a reply.

mod provider;

use crate::config::provider_of;
use crate::driver::DriverError;
use crate::lock::MachineLock;
use crate::settings::ConfigError;
use crate::{order, parallel};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use provider::ProviderResult;
use saltern_modules::{FunctionError, HostMut};
use saltern_salt_config::cloud::{CloudConfig, Definition};
use saltern_sls::secrets::Secrets;
use saltern_wire::cloud::Tag;
use saltern_wire::cloud::bootstrap::Bootstrap;
use saltern_wire::cloud::driver::{
    ChangeReply, ChangeRequest, InspectReply, InspectRequest, Outcome, ProviderReport,
};
use saltern_wire::crypto::Identity;
use saltern_wire::enrolment::EnrolmentSecret;
use saltern_wire::{ClusterId, MinionId, Value};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::path::{Path, PathBuf};

/// The maximum number of providers that one job lists at the same time. Each runs a program.
const PARALLEL_LISTINGS_MAX: usize = 8;

/// The maximum length of an error in a reply, in bytes. The cluster stores it with the machine.
const MESSAGE_BYTES_MAX: usize = 2000;

/// The characters of a provider's name that are escaped in the name of its directory.
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_');

/// A minion that runs drivers, with its providers and profiles.
pub struct CloudMinion {
    config: CloudConfig,
    id: MinionId,
    /// The directory for locks and for the files of drivers.
    dir: PathBuf,
    /// The key from which enrolment tokens are derived.
    token_key: [u8; 32],
}

/// The data that the threads of one job share.
struct Job<'a> {
    minion: &'a CloudMinion,
    cluster: ClusterId,
    bootstrap: &'a Bootstrap,
    /// The credentials and enrolment tokens that the job has used.
    secrets: Secrets,
}

impl CloudMinion {
    /// Creates the cloud minion `id`, whose private key is `identity`.
    pub fn new(id: MinionId, identity: &Identity, data_dir: &Path, config: CloudConfig) -> Self {
        let token_key =
            blake3::derive_key("saltern 2026 enrolment of machines", identity.seed().as_slice());
        Self { config, id, dir: data_dir.join("machines"), token_key }
    }

    /// Validates the machines of `request`, and lists their providers.
    ///
    /// Fails only if the job is stopped. Any other problem is a part of the reply.
    pub fn inspect(
        &self,
        host: &HostMut,
        request: &InspectRequest,
    ) -> Result<InspectReply, FunctionError> {
        let job = self.job(request.cluster, &request.bootstrap);
        let mut reply = InspectReply::default();

        let mut providers = BTreeMap::new();
        for (name, definition) in self.config.providers.iter() {
            if self.serves(definition) {
                let provider = provider::configure(&job, name, definition);
                reply.providers.insert(name.clone(), self.report(name, definition, &provider));
                providers.insert(name.as_str(), provider);
            }
        }

        // A machine whose profile or provider belongs to another cloud minion gets no answer.
        let mut used = BTreeSet::new();
        for (id, spec) in &request.machines {
            let Some(profile) = self.config.profiles.get(&spec.profile) else { continue };
            let name = provider_of(&self.config, profile, spec);
            let result = match name.clone().map(|name| providers.get(name)) {
                Ok(None) => continue,
                Ok(Some(Ok(provider))) => provider.validate(host, *id, spec),
                Ok(Some(Err(error))) => Err(error.clone()),
                Err(error) => Err(error),
            };
            used.extend(name.ok());
            reply.machines.insert(*id, result.map_err(|error| job.message(error)));
        }

        providers.retain(|name, _| request.machines.is_empty() || used.contains(name));
        let wanted: Vec<&ProviderResult<'_>> = providers.values().collect();
        let listings = parallel::map(host, PARALLEL_LISTINGS_MAX, &wanted, |host, provider| {
            provider.as_ref().map_err(Clone::clone)?.list(host)
        })?;
        for (name, listing) in providers.keys().zip(listings) {
            if let Some(report) = reply.providers.get_mut(*name) {
                report.listing = Some(listing.map_err(|error| job.message(error)));
            }
        }
        Ok(reply)
    }

    /// Carries out the orders of `request`.
    ///
    /// Fails if a machine has two orders or cannot be locked, or if the job is stopped. Any other
    /// problem is a part of the reply.
    pub fn change(
        &self,
        host: &HostMut,
        request: &ChangeRequest,
    ) -> Result<ChangeReply, FunctionError> {
        let job = self.job(request.cluster, &request.bootstrap);
        let orders = &request.orders;
        let machines: BTreeSet<_> = orders.iter().map(|order| order.id).collect();
        if machines.len() < orders.len() {
            return Err(FunctionError::Failed("the request has two orders for one machine".into()));
        }

        // Lock first, so that the listing includes what an earlier job has created.
        let _locks = MachineLock::acquire_all(host, &self.dir.join("locks"), &machines)?;
        let provider = job.provider(&request.provider).map_err(DriverError::from);
        let outcomes = match provider.and_then(|provider| Ok((provider.list(host)?, provider))) {
            Ok((listing, provider)) => {
                parallel::map(host, provider.parallel_max(), orders, |host, order| {
                    provider.carry_out(host, &listing, order)
                })?
            }
            Err(error) => vec![order::listing_failed(error); orders.len()],
        };

        let outcomes = outcomes.into_iter().map(|outcome| job.masked(outcome));
        Ok(orders.iter().map(|order| order.id).zip(outcomes).collect())
    }

    /// Derives the enrolment token of the machine with `tag`. Every job gets the same token, so
    /// it need not be stored.
    fn enrolment_token(&self, tag: Tag) -> EnrolmentSecret {
        let hash = blake3::keyed_hash(&self.token_key, tag.to_string().as_bytes());
        EnrolmentSecret::from_random(hash.into())
    }

    /// Returns the directory in which the driver of the provider `name` can keep files.
    fn provider_dir(&self, name: &str) -> PathBuf {
        self.dir.join("providers").join(utf8_percent_encode(name, ESCAPED).to_string())
    }

    fn job<'a>(&'a self, cluster: ClusterId, bootstrap: &'a Bootstrap) -> Job<'a> {
        Job { minion: self, cluster, bootstrap, secrets: Secrets::default() }
    }

    /// Returns whether `provider` has no other minion as its `target`. A provider whose target
    /// cannot be determined counts as served, so that its mistake is reported.
    fn serves(&self, provider: &Definition) -> bool {
        match self.config.providers.inherited(provider, "target") {
            Ok(Some(Value::String(target))) => target == self.id.as_str(),
            Ok(Some(Value::Number(target))) => target.to_string() == self.id.as_str(),
            Ok(_) | Err(_) => true,
        }
    }

    /// Describes the provider `name`, without a listing.
    fn report(
        &self,
        name: &str,
        definition: &Definition,
        provider: &ProviderResult<'_>,
    ) -> ProviderReport {
        let profiles = self.config.profiles.iter();
        let own = profiles.filter(|(_, profile)| self.config.provider_of(profile) == Ok(name));
        ProviderReport {
            driver: self.config.driver_of(definition).unwrap_or("unknown").into(),
            profiles: own.map(|(name, _)| name.clone()).collect(),
            listing: None,
            listings_lag: provider.as_ref().map_or(true, |provider| provider.listing_can_lag()),
        }
    }
}

impl Job<'_> {
    /// Configures the provider `name`, which this minion has to serve.
    fn provider(&self, name: &str) -> ProviderResult<'_> {
        let minion = self.minion;
        match minion.config.providers.get(name).filter(|provider| minion.serves(provider)) {
            Some(definition) => provider::configure(self, name, definition),
            None => Err(ConfigError::new(
                format!("cloud minion {}", minion.id),
                format!("it no longer serves the provider {name}; restore that provider"),
            )),
        }
    }

    /// Returns `outcome` with its error masked.
    fn masked(&self, outcome: Outcome) -> Outcome {
        match outcome {
            Outcome::Done(_) | Outcome::NotListedYet => outcome,
            Outcome::Unavailable(error) => Outcome::Unavailable(self.message(error)),
            Outcome::Unknown(error) => Outcome::Unknown(self.message(error)),
            Outcome::Refused(error) => Outcome::Refused(self.message(error)),
        }
    }

    /// Masks `error`, and then shortens it. It is cut between words, because the secrets of the
    /// pillar are masked later, and half of one would not be found.
    fn message(&self, error: impl Display) -> String {
        let text = self.secrets.mask(&error.to_string());
        if text.len() <= MESSAGE_BYTES_MAX {
            return text;
        }
        let start = &text[..text.floor_char_boundary(MESSAGE_BYTES_MAX)];
        format!("{}…", start.trim_end_matches(|c: char| !c.is_whitespace()))
    }
}

#[cfg(test)]
mod tests;
