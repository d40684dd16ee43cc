//! The newest row of the host's statistics, for the beacon `statistic` and the function
//! `statistics.sample`.

use super::columns::PackedSchema;
use crate::modules::beacons::{NoSamples, StatisticsReading, StatisticsSource};
use crate::modules::{Args, ArgumentError, Context, FunctionError, Invocation};
use parking_lot::Mutex;
use saltern_collectors::{CollectorConfig, Collectors};
use saltern_wire::job::Outcome;
use saltern_wire::statistics::{CollectorProblem, Row, Selector, Series};
use saltern_wire::{LogicalTime, Map, Value, cast, catalog};
use serde_json::json;
use std::sync::Arc;
use std::time::Duration;

/// The name of the execution function that shows a sample.
pub(crate) const SAMPLE_FUNCTION: &str = "statistics.sample";

/// The error of a minion that takes no samples.
const SWITCHED_OFF: &str = "this minion samples no statistics; set `statistics: true` in its \
                            configuration, and restart it";

/// A row with everything that is needed to read it.
pub(crate) struct SampledRow {
    /// The monotonic time of the sample.
    pub(crate) taken_at: Duration,
    pub(crate) schema: PackedSchema,
    pub(crate) row: Row,
    /// The sources that failed, with secrets masked.
    pub(crate) problems: Vec<CollectorProblem>,
}

/// A handle to the newest row. The default value belongs to a minion that takes no samples.
#[derive(Clone, Default)]
pub(crate) struct NewestRow(Option<Arc<Mutex<Option<Arc<SampledRow>>>>>);

impl SampledRow {
    /// Returns each series of the row with its value.
    fn values(&self) -> Vec<(Series, f64)> {
        self.schema.unpack().series.into_iter().zip(self.row.values.iter().copied()).collect()
    }
}

impl NewestRow {
    /// Creates the handle of a minion that is about to take its first sample.
    pub(crate) fn awaiting_first() -> Self {
        Self(Some(Arc::default()))
    }

    /// Replaces the row.
    pub(crate) fn set(&self, row: SampledRow) {
        if let Some(newest) = &self.0 {
            *newest.lock() = Some(Arc::new(row));
        }
    }

    /// Returns the row, or `None` before the first sample.
    ///
    /// Fails if the minion takes no samples.
    pub(crate) fn get(&self) -> Result<Option<Arc<SampledRow>>, String> {
        Ok(self.0.as_ref().ok_or(SWITCHED_OFF)?.lock().clone())
    }

    /// Returns the value of `statistics.sample` with the arguments `args`.
    ///
    /// Fails if the selector is invalid or matches nothing, or if there is no sample.
    pub(crate) fn show(&self, args: &Args) -> Result<Value, FunctionError> {
        let selector = selector_of(args)?;
        let newest = self.get().map_err(FunctionError::Failed)?.ok_or_else(|| {
            FunctionError::Failed(
                "the minion has not finished its first sample; try again in a few seconds".into(),
            )
        })?;
        describe(newest.row.sampled_ms, &newest.values(), &newest.problems, selector.as_ref())
    }
}

impl StatisticsSource for NewestRow {
    fn reading_after(
        &self,
        time: Option<Duration>,
    ) -> Result<Option<StatisticsReading>, NoSamples> {
        let newer = self.get().map_err(NoSamples)?.filter(|newest| Some(newest.taken_at) > time);
        Ok(newer.map(|row| StatisticsReading { taken_at: row.taken_at, values: row.values() }))
    }
}

/// Runs `call`, a call of `statistics.sample`, without an agent. Takes a new sample from the
/// sources in `config`, and waits for all plugins. Secrets are not masked yet.
pub(crate) async fn sample_locally(
    config: CollectorConfig,
    context: Context,
    call: Invocation,
) -> Outcome {
    let started_at = context.clock.monotonic();
    let result = take_and_describe(config, &context, &call).await;
    let elapsed = context.clock.monotonic().saturating_sub(started_at);
    crate::modules::outcome(SAMPLE_FUNCTION, result.map(Into::into), cast::millis(elapsed))
}

async fn take_and_describe(
    config: CollectorConfig,
    context: &Context,
    call: &Invocation,
) -> Result<Value, FunctionError> {
    let parameters = catalog::parameters_of(SAMPLE_FUNCTION).unwrap_or_default();
    let selector = selector_of(&Args::bind(parameters, &call.arguments, &call.keywords)?)?;

    let sampled_ms = context.clock.wall_unix_micros() / 1000;
    let sample = Collectors::new(config, context.clock.clone()).sample_completely().await;
    describe(sampled_ms, &sample.values, &sample.problems, selector.as_ref())
}

/// Parses the argument `series`. Returns `None` if it is absent.
fn selector_of(args: &Args) -> Result<Option<Selector>, FunctionError> {
    let Some(text) = args.text("series")? else { return Ok(None) };
    let selector = Selector::parse(&text).map_err(|error| ArgumentError(error.to_string()))?;
    Ok(Some(selector))
}

/// Builds the value of `statistics.sample` from the `values` that `selector` chooses.
///
/// Fails if the selector chooses no series.
fn describe(
    sampled_ms: u64,
    values: &[(Series, f64)],
    problems: &[CollectorProblem],
    selector: Option<&Selector>,
) -> Result<Value, FunctionError> {
    let series: Map = values
        .iter()
        .filter(|(series, _)| selector.is_none_or(|selector| selector.matches(series)))
        .map(|(series, value)| (series.to_string(), json!(value)))
        .collect();
    if let Some(selector) = selector.filter(|_| series.is_empty()) {
        return Err(FunctionError::Failed(format!(
            "no series matches {selector}; run {SAMPLE_FUNCTION} without arguments to list all \
             series and the sources that fail"
        )));
    }

    let time = LogicalTime::from_unix_micros(sampled_ms.saturating_mul(1000)).salt_stamp();
    let problems: Vec<String> =
        problems.iter().map(|problem| format!("{}: {}", problem.source, problem.message)).collect();
    Ok(json!({"time": time, "series": series, "problems": problems}))
}
