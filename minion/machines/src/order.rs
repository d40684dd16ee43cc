//! Decides what an [`Order`] needs, given the provider's listing, and has the driver do it.
//!
//! This is where a repeated order is kept from creating a second instance. The module does no I/O
//! of its own, so the simulation runs it over simulated providers.

use crate::driver::{Driver, DriverError, NewMachine};
use crate::settings::ConfigError;
use saltern_wire::cloud::driver::{Change, Order, Outcome};
use saltern_wire::cloud::{Instance, MachineSpec};
use saltern_wire::crypto::PublicKey;
use saltern_wire::testing::planted::{self, Planted};

/// Everything that a driver needs to create one machine.
pub struct Prepared<P> {
    /// The machine's tag, name and user data.
    pub machine: NewMachine,
    /// The driver's keys of the machine's profile.
    pub profile: P,
    /// The public key of the enrolment token in the user data, or `None` if there is no token.
    pub enrolment: Option<PublicKey>,
}

/// Carries out `order`, and returns its outcome.
///
/// `listing` holds the cluster's instances at the provider. No other job may have worked on the
/// machine since that listing began. `prepare` gets the machine and its island, and is called only
/// for a creation, so a machine can be destroyed after its profile has been removed.
pub fn carry_out<H, D: Driver<H>>(
    driver: &D,
    host: &H,
    listing: &[Instance],
    order: &Order,
    prepare: impl FnOnce(&MachineSpec, Option<&str>) -> Result<Prepared<D::Profile>, ConfigError>,
) -> Outcome {
    let instances: Vec<&Instance> =
        listing.iter().filter(|instance| instance.machine == order.id).collect();

    let in_doubt = order.in_doubt && !planted::is(Planted::EmptyListingTrusted);
    let may_be_hidden = instances.is_empty() && in_doubt && driver.listing_can_lag();
    let is_creation = matches!(order.change, Change::Create { .. });
    if may_be_hidden && !(is_creation && driver.create_is_idempotent()) {
        return Outcome::NotListedYet;
    }

    let result = match &order.change {
        Change::Create { spec, island, enrolment } => prepare(spec, island.as_deref())
            .map_err(DriverError::from)
            .and_then(|prepared| create(driver, host, &instances, &prepared, *enrolment)),
        // The masters need to know whether there was anything to destroy.
        Change::Destroy => destroy(driver, host, &instances, |_| true)
            .map(|_| instances.iter().copied().cloned().collect()),
        Change::DestroyDuplicates(ids) => {
            let is_duplicate = |instance: &Instance| ids.contains(&instance.id);
            destroy(driver, host, &instances, is_duplicate)
        }
        Change::Start | Change::Stop if instances.is_empty() => Err(DriverError::Refused(format!(
            "the provider has no instance of {}; remove the machine with `saltern machine prune`",
            order.name
        ))),
        Change::Start => switch(&instances, "running", |instance| driver.start(host, instance)),
        Change::Stop => switch(&instances, "stopped", |instance| driver.stop(host, instance)),
    };

    match result {
        Ok(instances) => Outcome::Done(instances),
        Err(DriverError::Refused(message)) => Outcome::Refused(message),
        Err(DriverError::Unavailable(message)) => Outcome::Unavailable(message),
        Err(DriverError::Unknown(message)) => Outcome::Unknown(message),
    }
}

/// Returns the outcome of every order of a job whose listing has failed with `error`. It is never
/// unknown, because nothing was changed.
pub fn listing_failed(error: DriverError) -> Outcome {
    match error {
        DriverError::Refused(message) => Outcome::Refused(message),
        DriverError::Unavailable(message) | DriverError::Unknown(message) => {
            Outcome::Unavailable(message)
        }
    }
}

/// Creates an instance if there are no `instances`, and otherwise completes those.
fn create<H, D: Driver<H>>(
    driver: &D,
    host: &H,
    instances: &[&Instance],
    prepared: &Prepared<D::Profile>,
    registered: Option<PublicKey>,
) -> Result<Vec<Instance>, DriverError> {
    let Prepared { machine, profile, enrolment } = prepared;
    if *enrolment != registered {
        return Err(DriverError::Refused(format!(
            "the cloud minion's key or the profile's `deploy` has changed since the creation of {} \
             began; destroy the machine and create it again",
            machine.name
        )));
    }

    if instances.is_empty() {
        return Ok(vec![driver.create(host, machine, profile)?]);
    }
    instances.iter().map(|instance| driver.complete(host, instance, machine, profile)).collect()
}

/// Destroys the `instances` that `is_chosen` accepts, and returns the others.
fn destroy<H>(
    driver: &impl Driver<H>,
    host: &H,
    instances: &[&Instance],
    is_chosen: impl Fn(&Instance) -> bool,
) -> Result<Vec<Instance>, DriverError> {
    let mut remaining = Vec::new();
    for &instance in instances {
        if is_chosen(instance) {
            driver.destroy(host, instance)?;
        } else {
            remaining.push(instance.clone());
        }
    }
    Ok(remaining)
}

/// Calls `change` for the `instances` that are not in `state`, and returns all of them.
fn switch(
    instances: &[&Instance],
    state: &str,
    change: impl Fn(&Instance) -> Result<Instance, DriverError>,
) -> Result<Vec<Instance>, DriverError> {
    let mut switched = Vec::new();
    for &instance in instances {
        switched.push(if instance.state == state { instance.clone() } else { change(instance)? });
    }
    Ok(switched)
}
