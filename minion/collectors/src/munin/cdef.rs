//! Evaluates the attribute `cdef` of a Munin field: a formula in RRDtool's reverse Polish notation,
//! such as `down,8,*`, which turns the field's value into the one that is drawn.

/// Returns the factor if `formula` only multiplies or divides `field` by a positive constant.
///
/// Such a formula can be applied to a counter before its rate is taken.
pub(super) fn constant_factor(formula: &str, field: &str) -> Option<f64> {
    let [name, constant, operator] = formula.split(',').map(str::trim).collect::<Vec<_>>()[..]
    else {
        return None;
    };
    let constant = constant.parse::<f64>().ok().filter(|constant| *constant > 0.0)?;
    match operator {
        "*" if name == field => Some(constant),
        "/" if name == field => Some(1.0 / constant),
        _ => None,
    }
}

/// Evaluates `formula`. `field` returns the value of a field, or `None` if there is no such field.
///
/// Returns `None` if the formula is malformed, or has an operator that is not supported. NaN is
/// RRDtool's unknown value.
pub(super) fn evaluate(formula: &str, field: impl Fn(&str) -> Option<f64>) -> Option<f64> {
    let mut stack: Vec<f64> = Vec::new();
    for token in formula.split(',').map(str::trim) {
        let value = match token {
            "UNKN" => f64::NAN,
            "INF" => f64::INFINITY,
            "NEGINF" => f64::NEG_INFINITY,
            "UN" => f64::from(stack.pop()?.is_nan()),
            "ABS" => stack.pop()?.abs(),
            "IF" => {
                let otherwise = stack.pop()?;
                let then = stack.pop()?;
                let condition = stack.pop()?;
                if condition == 0.0 || condition.is_nan() { otherwise } else { then }
            }
            _ => match binary_operator(token) {
                Some(operator) => {
                    let right = stack.pop()?;
                    let left = stack.pop()?;
                    if left.is_nan() || right.is_nan() { f64::NAN } else { operator(left, right) }
                }
                None => field(token).or_else(|| token.parse().ok())?,
            },
        };
        stack.push(value);
    }

    let result = stack.pop()?;
    stack.is_empty().then_some(result)
}

fn binary_operator(token: &str) -> Option<fn(f64, f64) -> f64> {
    let operator: fn(f64, f64) -> f64 = match token {
        "+" => |left, right| left + right,
        "-" => |left, right| left - right,
        "*" => |left, right| left * right,
        "/" => |left, right| left / right,
        "%" => |left, right| left % right,
        "MIN" => f64::min,
        "MAX" => f64::max,
        "LT" => |left, right| f64::from(left < right),
        "LE" => |left, right| f64::from(left <= right),
        "GT" => |left, right| f64::from(left > right),
        "GE" => |left, right| f64::from(left >= right),
        "EQ" => |left, right| f64::from(left == right),
        "NE" => |left, right| f64::from(left != right),
        _ => return None,
    };
    Some(operator)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn formulas_are_evaluated_like_rrdtool() {
        let field = |name: &str| match name {
            "hits" => Some(3.0),
            "lost" => Some(f64::NAN),
            _ => None,
        };

        for (formula, expected) in [
            ("10,hits,-,2,/", Some(3.5)),
            ("lost,UN,0,lost,IF", Some(0.0)),
            ("hits,5,LT,1,2,IF", Some(1.0)),
            ("lost,1,MAX,UN", Some(1.0)),
            ("hits,+", None),
            ("hits,1", None),
            ("hits,PREV,+", None),
        ] {
            assert_eq!(evaluate(formula, field), expected, "{formula}");
        }
    }

    #[test]
    fn only_a_positive_multiple_of_the_field_itself_is_a_constant_factor() {
        assert_eq!(constant_factor("up,8,*", "up"), Some(8.0));
        assert_eq!(constant_factor("up,4,/", "up"), Some(0.25));
        for formula in ["down,8,*", "up,-1,*", "up,8,+", "up,down,/"] {
            assert_eq!(constant_factor(formula, "up"), None, "{formula}");
        }
    }
}
