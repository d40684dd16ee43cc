//! The limits on the replies of cloud minions.
//!
//! Every master copies parts of a reply into each row, task and event. Without these limits, one
//! return could exhaust the memory of all masters, and do so again when they replay the log.

use crate::returns::DriverReply;
use saltern_model::reason::CloudReason;
use saltern_wire::cloud::driver::{ChangeReply, InspectReply, Outcome};
use saltern_wire::cloud::{Instance, MachineId};
use serde_json::json;
use std::collections::BTreeMap;

/// The maximum number of providers of one cloud minion. Each listing is compared with all machines.
const PROVIDERS_MAX: usize = 256;

/// The maximum number of profiles of one cloud minion. They are searched for each invalid machine.
const PROFILES_MAX: usize = 10_000;

/// The maximum length of the name of a provider, a driver or a profile.
const NAME_BYTES_MAX: usize = 255;

/// The maximum size of all instances of one machine, in bytes of JSON. An instance with the 750
/// addresses that EC2 allows still fits.
const INSTANCES_BYTES_MAX: usize = 32 * 1024;

/// The reply of a cloud minion to one of its two jobs.
pub(super) trait Reply: Sized {
    /// Returns the content of `reply`, or `None` if it is not a reply to this kind of job.
    fn of(reply: DriverReply) -> Option<Self>;

    /// Fails if a part of the reply is too large to store.
    fn check_limits(&self) -> Result<(), CloudReason>;
}

impl Reply for InspectReply {
    fn of(reply: DriverReply) -> Option<Self> {
        if let DriverReply::Inspect(reply) = reply { Some(reply) } else { None }
    }

    fn check_limits(&self) -> Result<(), CloudReason> {
        let profiles: usize = self.providers.values().map(|report| report.profiles.len()).sum();
        if self.providers.len() > PROVIDERS_MAX || profiles > PROFILES_MAX {
            return Err(CloudReason::TooManyProfiles {
                providers_max: PROVIDERS_MAX,
                profiles_max: PROFILES_MAX,
            });
        }

        for (name, report) in &self.providers {
            [name, &report.driver]
                .into_iter()
                .chain(&report.profiles)
                .try_for_each(|name| check_name(name))?;
            if let Some(Ok(instances)) = &report.listing {
                check_instances(instances.iter().map(|instance| (instance.machine, instance)))?;
            }
        }
        self.machines.values().flatten().try_for_each(|machine| check_name(&machine.provider))
    }
}

impl Reply for ChangeReply {
    fn of(reply: DriverReply) -> Option<Self> {
        if let DriverReply::Change(reply) = reply { Some(reply) } else { None }
    }

    fn check_limits(&self) -> Result<(), CloudReason> {
        for (id, outcome) in self {
            if let Outcome::Done(instances) = outcome {
                check_instances(instances.iter().map(|instance| (*id, instance)))?;
            }
        }
        Ok(())
    }
}

fn check_name(name: &str) -> Result<(), CloudReason> {
    if name.len() > NAME_BYTES_MAX {
        return Err(CloudReason::NameTooLong { start: format!("{name:.40}"), max: NAME_BYTES_MAX });
    }
    Ok(())
}

/// Checks the size of `instances`, each of which comes with the machine that would store it.
fn check_instances<'a>(
    instances: impl Iterator<Item = (MachineId, &'a Instance)>,
) -> Result<(), CloudReason> {
    let mut sizes: BTreeMap<MachineId, usize> = BTreeMap::new();
    for (machine, instance) in instances {
        let size = sizes.entry(machine).or_default();
        *size += json!(instance).to_string().len();
        if *size > INSTANCES_BYTES_MAX {
            return Err(CloudReason::InstancesTooLarge {
                name: instance.name.clone(),
                max: INSTANCES_BYTES_MAX,
            });
        }
    }
    Ok(())
}
