//! Joins [`crate::assess`](mod@crate::assess) to this program's functions, and to the check that a
//! real run begins with.

use super::engine::{Engine, Site, failed};
use super::roots::Roots;
use crate::assess::{Offline, Subject};
use crate::masters::{Masters, Pending, Request, Response};
use crate::settings::StateSettings;
use saltern_bridge::Bridge;
use saltern_modules::{Context, FunctionError, find_state};
use saltern_sls::Minion;
use saltern_sls::data::from_json;
use saltern_wire::catalog::{self, Flag};
use saltern_wire::migration::Assessment;
use saltern_wire::{Map, Value};
use std::path::PathBuf;
use std::sync::Arc;

/// Stands for the agent that the minions will have, so that its functions count as built in. Its
/// mine is empty.
struct Unreachable;

impl Masters for Unreachable {
    fn request(&self, request: Request) -> Pending<'_, Response> {
        Box::new(|| match request {
            Request::Agent(call) if call.function == "mine.get" => {
                Ok(Response::Agent(Ok(Map::new().into())))
            }
            Request::Agent(_) | Request::Master(_) => Err("no master is asked".into()),
        })
    }
}

/// Assesses the local trees for these minions, given as grains by id. Templates run commands only
/// `against_salt`.
pub fn assess(
    context: Context,
    mut settings: StateSettings,
    data_dir: PathBuf,
    minions: &Map,
    against_salt: bool,
) -> Result<Assessment, FunctionError> {
    settings.salt.bridge = false;
    let engine = Engine::at(
        context,
        settings,
        Site { masters: Some(Arc::new(Unreachable)), ..Site::local(data_dir) },
    );

    let sources = &engine.sources;
    let minion = |(id, grains): (&String, &Value)| {
        let mut options = sources.options.borrow().clone();
        options.insert("id".into(), id.as_str().into());
        let [grains, pillar, options] =
            [grains, &Map::new().into(), &options.into()].map(|data| from_json(data, false));
        Minion { grains, pillar, options }
    };

    let may_run: fn(&str) -> bool = if against_salt {
        |_| true
    } else {
        |function| catalog::has(function, Flag::StrictlyReadOnly)
    };

    let host =
        |for_pillar| Arc::new(Offline { host: sources.templates.clone(), may_run, for_pillar });
    let own = sources.own_python()?;
    let subject = Subject {
        files: sources.files(),
        pillar: Arc::new(Roots::of_pillar(&sources.settings)),
        environment: sources.settings.options.get("saltenv").and_then(Value::as_str),
        own: &own,
        minions: &minions.iter().map(minion).collect::<Vec<_>>(),
        host: host(false),
        pillar_host: host(true),
        has_state: |name| find_state(name).is_some(),
        judge: &|state| engine.objections(&own, state).into_errors(),
    };

    let bridge =
        || Bridge::new(sources.settings.salt.process.clone(), engine.host.context.clock.clone());
    crate::assess::assess(&subject, against_salt.then_some(&bridge as &dyn Fn() -> Bridge))
        .map_err(failed)
}
