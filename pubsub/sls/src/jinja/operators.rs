//! The operators whose rules differ between Python and minijinja: `+`, `%` and the comparisons.

use super::{formatting, require_defined, rewrite, secrets, tracking};
use crate::data::values::{as_float, as_integer, compare, integer, is_list};
use crate::data::{
    Generator, List, Range, Value, ValueKind, items, iterate, template_error, tuple,
};
use crate::guard::Guard;
use minijinja::value::Rest;
use minijinja::{Environment, Error, State};

/// Registers the helpers that stand for the operators.
pub(super) fn register(jinja: &mut Environment<'_>) {
    jinja.add_filter(rewrite::ADD, add);
    jinja.add_filter(rewrite::COMPARE, compare_chain);
    jinja.add_filter(rewrite::PERCENT, |state: &mut State<'_, '_>, left: Value, right: Value| {
        require_defined(state, &left)?;
        require_defined(state, &right)?;
        match left.as_str() {
            Some(_) => formatting::percent(state, &left, &right)
                .inspect(|text| secrets::track_derived(Some(&left), &[right], text)),
            None => remainder(&left, &right),
        }
    });
}

/// Returns `left + right`. Fails unless both are numbers, or sequences of one type.
pub(super) fn add(state: &mut State<'_, '_>, left: Value, right: Value) -> Result<Value, Error> {
    require_defined(state, &left)?;
    require_defined(state, &right)?;
    let mismatch = || unsupported("+", &left, &right);

    match (left.kind(), right.kind()) {
        (ValueKind::String, ValueKind::String) => {
            // As in Jinja2, if one string is marked as safe for HTML, the other is escaped. The
            // filters `json` and `yaml` return such strings.
            let is_safe = left.is_safe() || right.is_safe();
            let mut text = String::new();
            for part in [left, right] {
                let part = if is_safe { tracking::escape(state, part)? } else { part };
                text.extend(tracking::with_guard(part, Guard::conceal_string).as_str());
            }
            Ok(tracking::restore(formatting::string(text, is_safe)))
        }
        (ValueKind::Bytes, ValueKind::Bytes) => tracking::derive("+", vec![left, right], |parts| {
            let bytes = parts.iter().filter_map(Value::as_bytes).flatten();
            Ok(Value::from_bytes(bytes.copied().collect()))
        }),
        (ValueKind::Seq | ValueKind::Iterable, ValueKind::Seq | ValueKind::Iterable)
            if left.is_tuple() == right.is_tuple() =>
        {
            let all = [items(&left), items(&right)].concat();
            state.consume_fuel(all.len() as u64 / 2)?;
            Ok(if left.is_tuple() { tuple(all) } else { List::value(all) })
        }
        _ if is_integral(&left) && is_integral(&right) => {
            let signed = || as_integer(&left)?.checked_add(as_integer(&right)?).map(integer);
            let unsigned = |large: &Value, small: &Value| {
                let sum =
                    u128::try_from(large.clone()).ok()?.checked_add_signed(as_integer(small)?);
                sum.map(Value::from)
            };
            signed()
                .or_else(|| unsigned(&left, &right))
                .or_else(|| unsigned(&right, &left))
                .ok_or_else(|| template_error("integers of more than 128 bits are not supported"))
        }
        _ => {
            as_float(&left).zip(as_float(&right)).map(|(a, b)| (a + b).into()).ok_or_else(mismatch)
        }
    }
}

/// Returns `left % right` for two numbers. As in Python, it has the sign of the divisor.
pub(super) fn remainder(left: &Value, right: &Value) -> Result<Value, Error> {
    let (dividend, divisor) =
        as_float(left).zip(as_float(right)).ok_or_else(|| unsupported("%", left, right))?;
    if divisor == 0.0 {
        return Err(template_error("modulo by zero"));
    }

    if is_integral(left) && is_integral(right) {
        let divisor = i128::try_from(right.clone())?;
        let rest = match as_integer(left) {
            Some(dividend) => dividend.wrapping_rem_euclid(divisor),
            None => (u128::try_from(left.clone())? % divisor.unsigned_abs()) as i128,
        };
        return Ok(integer(if rest == 0 { 0 } else { rest + divisor.min(0) }));
    }

    let rest = dividend % divisor;
    Ok(Value::from(if rest * divisor < 0.0 { rest + divisor } else { rest.copysign(divisor) }))
}

/// Returns whether `left` and `right` are in the relation `operator`, such as `<=` or `not in`.
/// Fails if Python cannot compare their types in this way.
pub(super) fn holds(
    state: &State<'_, '_>,
    left: &Value,
    operator: &str,
    right: &Value,
) -> Result<bool, Error> {
    // Charge fuel by size, so that the limit on steps also bounds searches in large values.
    let size = match right.kind() {
        ValueKind::Seq => right.len().unwrap_or(0) / 4,
        _ => right.as_str().map_or(0, |text| text.len() / 64),
    };
    state.consume_fuel(size as u64)?;

    // Let lists and tuples be ordered against each other, although Python refuses that. A value
    // that is a tuple in Salt, such as a grain or a function's result, may be a list here.
    let order = || match (left.kind(), right.kind()) {
        (ValueKind::Seq, ValueKind::Seq) => compare(&tuple(items(left)), &tuple(items(right))),
        _ => compare(left, right),
    };
    Ok(match operator {
        "==" => equals(left, right),
        "!=" => !equals(left, right),
        "in" => contains(right, left)?,
        "not in" => !contains(right, left)?,
        "<" => order()?.is_lt(),
        "<=" => order()?.is_le(),
        ">" => order()?.is_gt(),
        _ => order()?.is_ge(),
    })
}

/// Implements Python's `item in container`, which searches a string for a substring. Fails if the
/// container is not iterable, or if it is a string and the item is not.
pub(super) fn contains(container: &Value, item: &Value) -> Result<bool, Error> {
    if let Some(generator) = container.downcast_object::<Generator>() {
        return Ok(generator.read().any(|other| other == *item));
    }
    if let Some(map) = container.as_object().filter(|_| container.kind() == ValueKind::Map) {
        return Ok(map.get_value(item).is_some());
    }

    match (container.as_str(), item.as_str()) {
        (Some(text), Some(part)) => Ok(text.contains(part)),
        (Some(_), None) => Err(template_error(format!(
            "cannot search a string for a value of type {}",
            item.kind()
        ))),
        (None, _) => Ok(!container.is_undefined() && iterate(container)?.contains(item)),
    }
}

/// Evaluates `a < b <= c` and the like. `chain` has each operator followed by its right operand.
fn compare_chain(
    state: &mut State<'_, '_>,
    first: Value,
    chain: Rest<Value>,
) -> Result<bool, Error> {
    let mut left = &first;
    for [operator, right] in chain.as_chunks::<2>().0 {
        let operator = operator.as_str().unwrap_or_default();

        // `x in []` is no error for an undefined `x`, because Python never looks at `x`.
        if !(operator.ends_with("in") && is_list(right) && !right.is_true()) {
            require_defined(state, left)?;
        }
        require_defined(state, right)?;

        if !holds(state, left, operator, right)? {
            return Ok(false);
        }
        left = right;
    }
    Ok(true)
}

/// Returns `left == right`. Unlike in minijinja, sequences of different types are never equal.
fn equals(left: &Value, right: &Value) -> bool {
    let is_view = |value: &Value| value.downcast_object_ref::<List>().is_some_and(List::is_view);
    if is_view(left) && is_view(right) {
        let others = items(right);
        return left.len() == right.len() && items(left).iter().all(|item| others.contains(item));
    }

    let class = |value: &Value| {
        let is_range = value.downcast_object_ref::<Range>().is_some();
        [is_list(value), is_range, value.kind() == ValueKind::Bytes]
    };
    left == right && class(left) == class(right)
}

fn is_integral(value: &Value) -> bool {
    value.is_integer() || value.kind() == ValueKind::Bool
}

fn unsupported(operator: &str, left: &Value, right: &Value) -> Error {
    template_error(format!(
        "the operator {operator} does not work on values of the types {} and {}",
        left.kind(),
        right.kind()
    ))
}
