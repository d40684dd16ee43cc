//! The series of one host on a time grid, and arithmetic on them.
//!
//! A *column* has one value for each step of the grid: the average of a gauge, or the rate per
//! second of a counter. NaN is a gap, and arithmetic carries it along. The column of a series that
//! the host does not have is empty.

use saltern_wire::statistics::Series;
use std::collections::BTreeMap;

/// The columns of one host, by metric name and then in the order of their labels.
#[derive(Debug, Default)]
pub(super) struct Columns(BTreeMap<String, Vec<(Series, Vec<f64>)>>);

impl Columns {
    /// Adds the column of `series`.
    pub fn push(&mut self, series: Series, column: Vec<f64>) {
        self.0.entry(series.name.clone()).or_default().push((series, column));
    }

    /// Returns each metric name with its series.
    pub fn metrics(&self) -> impl Iterator<Item = (&str, &[(Series, Vec<f64>)])> {
        self.0.iter().map(|(name, series)| (name.as_str(), series.as_slice()))
    }

    /// Returns the series of the metric `name`.
    pub fn metric(&self, name: &str) -> &[(Series, Vec<f64>)] {
        self.0.get(name).map_or(&[], Vec::as_slice)
    }

    /// Returns the column of the metric `name`, which has no labels.
    pub fn plain(&self, name: &str) -> &[f64] {
        self.metric(name).first().map_or(&[], |(_, column)| column.as_slice())
    }

    /// Returns the column of the metric `name` that has the same labels as `other`.
    pub fn sibling(&self, name: &str, other: &Series) -> &[f64] {
        let found = self.metric(name).iter().find(|(series, _)| series.labels == other.labels);
        found.map_or(&[], |(_, column)| column.as_slice())
    }

    /// Returns the sum of the series of the metric `name` that pass `filter`.
    pub fn sum(&self, name: &str, filter: impl Fn(&Series) -> bool) -> Vec<f64> {
        let chosen = self.metric(name).iter().filter(|(series, _)| filter(series));
        merge(chosen.map(|(_, column)| column.as_slice()), |sum, value| sum + value)
    }
}

/// Applies `operation` to the values of two columns, step by step.
pub(super) fn combine(one: &[f64], other: &[f64], operation: impl Fn(f64, f64) -> f64) -> Vec<f64> {
    one.iter().zip(other).map(|(&one, &other)| operation(one, other)).collect()
}

/// Multiplies each value of `column` by `factor`.
pub(super) fn scale(column: &[f64], factor: f64) -> Vec<f64> {
    column.iter().map(|value| value * factor).collect()
}

/// Reduces `columns` to one with `operation`. The result has a gap only where all of them have.
pub(super) fn merge<'a>(
    columns: impl IntoIterator<Item = &'a [f64]>,
    operation: impl Fn(f64, f64) -> f64,
) -> Vec<f64> {
    let mut merged: Vec<f64> = Vec::new();
    for column in columns {
        merged.resize(merged.len().max(column.len()), f64::NAN);
        for (result, &value) in merged.iter_mut().zip(column) {
            if !value.is_nan() {
                *result = if result.is_nan() { value } else { operation(*result, value) };
            }
        }
    }
    merged
}
