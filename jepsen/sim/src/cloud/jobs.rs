//! The jobs `machine.inspect` and `machine.change` on a simulated cloud minion.
//!
//! The product's [`order::carry_out`] decides what each order does. The configuration is fixed, and
//! the user data is only the enrolment token.

use super::{Cloud, Provider, SimDriver};
use futures::future::BoxFuture;
use saltern_machines::driver::{Driver, NewMachine};
use saltern_machines::order::{self, Prepared};
use saltern_minion::executor::JobSpec;
use saltern_minion::modules::{self, FunctionError};
use saltern_wire::Value;
use saltern_wire::cloud::driver::{
    CHANGE, ChangeReply, ChangeRequest, INSPECT, InspectReply, InspectRequest, ProviderReport,
    REQUEST, Validated,
};
use saltern_wire::cloud::{MachineId, MachineSpec, Tag};
use saltern_wire::enrolment::EnrolmentSecret;
use saltern_wire::job::Outcome;
use serde_json::{from_value, to_value};
use std::time::Duration;

/// The time that a request takes to a provider, and that its answer takes back. It is long enough
/// for faults to strike in between.
const LATENCY: Duration = Duration::from_millis(120);

/// Returns the enrolment secret that the simulated cloud minions derive for `machine`.
pub fn enrolment_secret(machine: MachineId) -> EnrolmentSecret {
    EnrolmentSecret::from_random(blake3::hash(machine.to_string().as_bytes()).into())
}

/// Starts `job` on a simulated minion, or returns `None` if it does not concern machines.
pub fn start_job(cloud: &Cloud, job: &JobSpec) -> Option<BoxFuture<'static, Outcome>> {
    let function = [INSPECT, CHANGE].into_iter().find(|function| job.function == *function)?;
    let request = job.keywords.get(REQUEST)?.clone();
    let drivers: Vec<SimDriver> = (Provider::ALL.into_iter())
        .filter(|provider| provider.target().name() == job.minion.as_str())
        .map(|provider| SimDriver { cloud: cloud.clone(), provider })
        .collect();

    Some(Box::pin(async move {
        let reply = answer(&drivers, function, request).await;
        tokio::time::sleep(LATENCY).await;
        let result =
            reply.map(Into::into).map_err(|error| FunctionError::Failed(error.to_string()));
        modules::outcome(function, result, 0)
    }))
}

async fn answer(drivers: &[SimDriver], function: &str, request: Value) -> anyhow::Result<Value> {
    if function == INSPECT {
        return Ok(to_value(inspect(drivers, &from_value(request)?))?);
    }

    let request: ChangeRequest = from_value(request)?;
    let driver = drivers.iter().find(|driver| driver.provider.name() == request.provider);
    let driver = driver.ok_or_else(|| anyhow::anyhow!("no provider {}", request.provider))?;
    Ok(to_value(change(driver, &request).await)?)
}

fn inspect(drivers: &[SimDriver], request: &InspectRequest) -> InspectReply {
    let mut reply = InspectReply::default();
    for driver in drivers {
        let name = driver.provider.name();
        let mut is_wanted = request.machines.is_empty();
        for (id, _) in request.machines.iter().filter(|(_, spec)| spec.profile == name) {
            let enrolment = Some(enrolment_secret(*id).public_key());
            let validated = Validated { provider: name.into(), enrolment, notes: Vec::new() };
            reply.machines.insert(*id, Ok(validated));
            is_wanted = true;
        }

        let list = || driver.list(&(), request.cluster).map_err(|error| error.to_string());
        let listing = is_wanted.then(list);
        let report = ProviderReport {
            driver: name.into(),
            profiles: vec![name.into()],
            listings_lag: driver.listing_can_lag(),
            listing,
        };
        reply.providers.insert(name.into(), report);
    }
    reply
}

async fn change(driver: &SimDriver, request: &ChangeRequest) -> ChangeReply {
    let mut reply = ChangeReply::new();
    for order in &request.orders {
        tokio::time::sleep(LATENCY).await;
        let prepare = |spec: &MachineSpec, island: Option<&str>| {
            let secret = enrolment_secret(order.id);
            let machine = NewMachine {
                tag: Tag { cluster: request.cluster, machine: order.id },
                name: order.name.clone(),
                profile: spec.profile.clone(),
                island: island.map(Into::into),
                user_data: Some(secret.text().into()),
                script: None,
            };
            Ok(Prepared { machine, profile: (), enrolment: Some(secret.public_key()) })
        };

        // No other job runs between the listing and the change. The real job holds a lock for that.
        let outcome = match driver.list(&(), request.cluster) {
            Ok(listing) => order::carry_out(driver, &(), &listing, order, prepare),
            Err(error) => order::listing_failed(error),
        };
        reply.insert(order.id, outcome);
    }
    reply
}
