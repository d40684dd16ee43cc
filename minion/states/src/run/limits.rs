//! Evaluates the limits of built-in execution functions for a minion, and words the refusals. The
//! limits themselves are declared in `saltern_modules`.

use crate::policy;
use crate::settings::{SaltSettings, StateSettings};
use saltern_modules::limit::{Layer, Unsupported};
use saltern_modules::{Context, Invocation, limits};
use saltern_sls::data::{lookup_path, to_json};
use saltern_sls::{Error, Feature, Minion};
use saltern_wire::Value;
use std::cell::Cell;

/// Returns the value of `key` in one `layer` of `minion`, or `None` if it is missing.
pub(super) fn lookup(minion: &Minion, layer: Layer, key: &str) -> Option<Value> {
    let data = match layer {
        Layer::Config => &minion.options,
        Layer::Grains => &minion.grains,
        Layer::Pillar => &minion.pillar,
    };
    lookup_path(data, &key.into(), ":").as_ref().map(to_json)
}

/// Returns whether `call` reaches a limit, or could do so with some pillar. This needs no engine,
/// so that most calls of functions such as `cmd.run` do not have to start one.
pub(super) fn may_be_reached(
    context: &Context,
    settings: &StateSettings,
    call: &Invocation,
) -> bool {
    let needs_pillar = Cell::new(false);
    let lookup = |layer, key: &str| match layer {
        Layer::Config => limits::find_nested(&settings.options, key),
        Layer::Grains => limits::find_nested(&context.grains, key),
        Layer::Pillar => {
            needs_pillar.set(true);
            None
        }
    };
    !limits::of_call(call, &lookup).is_empty() || needs_pillar.get()
}

/// Returns an error for each limit that `call` reaches on `minion`.
pub(super) fn call_refusals(
    settings: &SaltSettings,
    minion: &Minion,
    call: &Invocation,
) -> Vec<Error> {
    let found = limits::of_call(call, &|layer, key| lookup(minion, layer, key));
    found.iter().map(|unsupported| call_refusal(settings, call, unsupported)).collect()
}

/// Returns the error for `call`, which requests the feature `unsupported`. The kind of the error
/// says whether the bridge would solve it.
pub(super) fn call_refusal(
    settings: &SaltSettings,
    call: &Invocation,
    unsupported: &Unsupported,
) -> Error {
    let feature = &unsupported.feature;
    if unsupported.remedy.is_none() && policy::may_fall_back_on_salt(settings, call) {
        return Error::not_built_in(Feature::Other, feature);
    }

    let remedy = unsupported.remedy.unwrap_or("call the function without it");
    Error::other(format!("{feature} is not supported; {remedy}"))
}
