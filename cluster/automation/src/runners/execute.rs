//! The runners whose work is one job: `salt.execute`, `salt.cmd`, `mine.update` and `survey.*`.
//!
//! This module reads their arguments, and gives the job's returns the shape of the runner's value.
//! An orchestration opens the job (`orchestration/questions.rs`).

use super::arguments::Arguments;
use super::invalid;
use saltern_api_types::ApiError;
use saltern_store::Tables;
use saltern_wire::args::Args;
use saltern_wire::function::{Invocation, check_name};
use saltern_wire::runner::catalog::{Callee, SALT_CMD, classify};
use saltern_wire::runner::{Client, RunnerCall};
use saltern_wire::target::{Target, TargetKind};
use saltern_wire::value::repr;
use saltern_wire::{Map, Value, returner};
use serde_json::json;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// A validated call of a runner whose work is one job.
#[derive(Debug)]
pub(crate) struct ExecuteCall {
    /// The job's target, or `None` for the orchestration minion.
    pub(crate) target: Option<Target>,
    /// The job's call. Its positional arguments may still include keywords, as `name=value`.
    pub(crate) call: Invocation,
    /// The time within which a minion must accept the job, or `None` for the cluster's default.
    /// Salt's default of 5 seconds could pass while the minions reconnect or a leader is elected.
    pub(crate) timeout: Option<Duration>,
    pub(crate) returners: Vec<String>,
    pub(crate) shape: Shape,
}

/// The shape of a runner's value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Shape {
    /// A map with the return of each minion.
    ByMinion,
    /// A map with the `ret`, `retcode` and `jid` of each minion, as for Salt's `full_return`.
    Full,
    /// The return of the only minion.
    Bare,
    /// A list of the distinct returns, each with its minions. Each such group is a pool, as in
    /// Salt's `survey.hash`. The pools are sorted by their size.
    Pools { is_ascending: bool },
}

/// The returns of a job, from which a runner's value is built.
pub(crate) struct Returns {
    shape: Shape,
    by_minion: BTreeMap<String, Value>,
    /// The minions that have returned each text.
    pools: BTreeMap<String, BTreeSet<String>>,
    /// The size of the ids and values that are kept, in bytes.
    bytes: usize,
}

impl ExecuteCall {
    /// Validates `call`.
    ///
    /// Fails with `Invalid` if it is a call of another function, or if an argument is wrong.
    pub(crate) fn parse(call: &RunnerCall) -> Result<Self, ApiError> {
        let parsed = match classify(call).map_err(invalid)? {
            Callee::Python => Self::of_cmd(call)?,
            Callee::Builtin(runner, bound) => {
                let arguments = Arguments::new(runner, bound);
                match runner.name {
                    "salt.execute" => Self::of_execute(&arguments)?,
                    "mine.update" => Self::of_mine_update(&arguments)?,
                    "survey.diff" | "survey.hash" => Self::of_survey(&arguments)?,
                    other => return Err(opens_no_job(other)),
                }
            }
        };
        check_name(&parsed.call.function).map_err(invalid)?;
        Ok(parsed)
    }

    fn new(target: Target, call: Invocation) -> Self {
        Self {
            target: Some(target),
            call,
            timeout: None,
            returners: Vec::new(),
            shape: Shape::ByMinion,
        }
    }

    fn of_execute(arguments: &Arguments) -> Result<Self, ApiError> {
        let items = match arguments.value("arg") {
            None => Vec::new(),
            Some(Value::Array(items)) => items.clone(),
            Some(_) => {
                return Err(invalid(
                    "salt.execute: invalid argument arg; specify a list, as in arg='[nginx]'",
                ));
            }
        };
        let call = Invocation {
            function: arguments.text_or("fun", "")?,
            arguments: items,
            keywords: arguments.map("kwarg")?,
        };

        // In Salt, a timeout of 0 selects the default.
        let timeout = arguments.value("timeout").cloned().unwrap_or(json!(0));
        let timeout = Args::default().with("timeout", timeout).seconds("timeout");
        let timeout = timeout.map_err(invalid)?.filter(|timeout| !timeout.is_zero());

        let returners = returner::parse_names(arguments.value("ret").unwrap_or(&Value::Null));
        let is_full = arguments.flag("full_return", false)?;
        Ok(Self {
            timeout,
            shape: if is_full { Shape::Full } else { Shape::ByMinion },
            returners: returners.map_err(invalid)?,
            ..Self::new(arguments.target()?, call)
        })
    }

    fn of_mine_update(arguments: &Arguments) -> Result<Self, ApiError> {
        let mut keywords = Map::new();
        if arguments.flag("clear", false)? {
            keywords.insert("clear".into(), true.into());
        }
        if let Some(functions) = arguments.value("mine_functions").filter(|value| !value.is_null())
        {
            keywords.insert("mine_functions".into(), functions.clone());
        }

        let call = Invocation { function: "mine.update".into(), arguments: Vec::new(), keywords };
        Ok(Self::new(arguments.target()?, call))
    }

    fn of_survey(arguments: &Arguments) -> Result<Self, ApiError> {
        let items = arguments.value("args").and_then(Value::as_array).cloned().unwrap_or_default();
        let [Value::String(target), Value::String(function), rest @ ..] = items.as_slice() else {
            return Err(invalid(format!(
                "{0} needs a target and a function; call it as in `salt-run {0} '*' test.version`",
                arguments.function()
            )));
        };

        // As in Salt, every other type of target is read as a compound target.
        let options = arguments.nested("kwargs")?;
        let is_regex = options.text_or("tgt_type", "")? == "pcre";
        let kind = if is_regex { TargetKind::Regex } else { TargetKind::Compound };
        let is_ascending = options.text_or("survey_sort", "")? == "up";

        let mut keywords = options.others(&["survey_sort", "tgt_type"]);
        keywords.retain(|name, _| !name.starts_with('_'));
        let call = Invocation { function: function.clone(), arguments: rest.to_vec(), keywords };
        let target = Target::new(kind, target.as_str());
        Ok(Self { shape: Shape::Pools { is_ascending }, ..Self::new(target, call) })
    }

    fn of_cmd(call: &RunnerCall) -> Result<Self, ApiError> {
        if call.function != SALT_CMD {
            return Err(opens_no_job(&call.function));
        }

        // A minion always has its pillar, so `with_pillar` changes nothing.
        let mut keywords = call.keywords.clone();
        keywords.retain(|name, _| !name.starts_with("__") && name != "with_pillar");

        let mut items = call.arguments.iter().cloned();
        let Some(Value::String(function)) = items.next().or_else(|| keywords.shift_remove("fun"))
        else {
            return Err(invalid(
                "Passed invalid arguments: salt.cmd needs a function; call it as in `salt-run \
                 salt.cmd test.ping`",
            ));
        };
        Ok(Self {
            target: None,
            call: Invocation { function, arguments: items.collect(), keywords },
            timeout: None,
            returners: Vec::new(),
            shape: Shape::Bare,
        })
    }
}

impl Returns {
    pub(crate) fn new(shape: Shape) -> Self {
        Self { shape, by_minion: BTreeMap::new(), pools: BTreeMap::new(), bytes: 0 }
    }

    /// Adds the `value` that `minion` has returned.
    pub(crate) fn add(&mut self, minion: &str, value: Value) {
        self.bytes += minion.len();
        match self.shape {
            Shape::ByMinion | Shape::Full | Shape::Bare => {
                self.bytes += value.to_string().len();
                self.by_minion.insert(minion.to_owned(), value);
            }
            Shape::Pools { .. } => {
                // Salt compares the results of Python's `str`.
                let text = value.as_str().map_or_else(|| repr(&value), str::to_owned);
                if !self.pools.contains_key(&text) {
                    self.bytes += text.len();
                }
                self.pools.entry(text).or_default().insert(minion.to_owned());
            }
        }
    }

    /// Returns a lower bound of the size of the runner's value, in bytes.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Returns the runner's value.
    pub(crate) fn into_value(self) -> Value {
        match self.shape {
            Shape::ByMinion | Shape::Full => self.by_minion.into_iter().collect(),
            Shape::Bare => self.by_minion.into_values().next().unwrap_or_default(),
            Shape::Pools { is_ascending } => {
                // Pools of the same size are in the order of their first minions.
                let mut pools: Vec<_> = self.pools.into_iter().collect();
                pools.sort_by(|(_, one), (_, other)| {
                    let by_size = one.len().cmp(&other.len());
                    let by_size = if is_ascending { by_size } else { by_size.reverse() };
                    by_size.then_with(|| one.first().cmp(&other.first()))
                });
                pools.iter().map(|(text, pool)| json!({ "pool": pool, "result": text })).collect()
            }
        }
    }
}

/// Returns whether `call` calls `salt.cmd` and an orchestration minion is set to run it. Without
/// that minion, Salt's Python runner handles the call.
pub(super) fn is_for_orchestration_minion(tables: &Tables, call: &RunnerCall) -> bool {
    call.client == Client::Runner
        && call.function == SALT_CMD
        && tables.orchestration_minion().is_some()
}

fn opens_no_job(function: &str) -> ApiError {
    invalid(format!("{function:.128} opens no job; use salt.execute"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(line: &str) -> Result<ExecuteCall, ApiError> {
        let words: Vec<String> = line.split(' ').map(str::to_owned).collect();
        ExecuteCall::parse(&RunnerCall::from_words(&words[0], &words[1..]).unwrap())
    }

    #[test]
    fn each_runner_passes_its_arguments_on_to_the_job() {
        for (line, expected) in [
            ("salt.execute web-* a.b arg=[1] kwarg={\"c\":2}", json!(["a.b", [1], { "c": 2 }])),
            ("mine.update web-*", json!(["mine.update", [], {}])),
            ("mine.update web-* clear=True", json!(["mine.update", [], { "clear": true }])),
            (
                "mine.update web-* mine_functions=[a.b]",
                json!(["mine.update", [], { "mine_functions": ["a.b"] }]),
            ),
            ("survey.hash web-* a.b 1 c=2 survey_sort=up", json!(["a.b", [1], { "c": 2 }])),
            ("salt.cmd a.b 1 c=2 with_pillar=True", json!(["a.b", [1], { "c": 2 }])),
            ("salt.cmd fun=a.b", json!(["a.b", [], {}])),
        ] {
            let Invocation { function, arguments, keywords } = parse(line).unwrap().call;

            assert_eq!(json!([function, arguments, keywords]), expected, "{line}");
        }
    }

    #[test]
    fn a_call_that_describes_no_job_is_refused() {
        for (line, message) in [
            ("salt.execute * test.echo arg=word", "invalid argument arg; specify a list"),
            ("salt.execute * test.ping jid=1", "does not support the argument jid"),
            ("salt.execute * test.ping batch=1", "unexpected keyword argument 'batch'"),
            ("salt.execute * test.ping timeout=soon", "must be a number of seconds"),
            ("survey.diff *", "survey.diff needs a target and a function"),
            ("salt.cmd", "salt.cmd needs a function"),
        ] {
            let error = parse(line).expect_err(line);

            assert!(error.message.contains(message), "{line}: {error}");
        }
    }

    #[test]
    fn pools_are_sorted_by_size_and_then_by_their_first_minion() {
        let pools = |is_ascending| {
            let mut returns = Returns::new(Shape::Pools { is_ascending });
            returns.add("d", json!(true));
            returns.add("c", json!("True"));
            returns.add("b", json!(["x"]));
            returns.add("a", json!("z"));
            returns.into_value()
        };
        let first = json!({ "pool": ["a"], "result": "z" });
        let second = json!({ "pool": ["b"], "result": "['x']" });
        let largest = json!({ "pool": ["c", "d"], "result": "True" });

        assert_eq!(pools(false), json!([largest, first, second]));
        assert_eq!(pools(true), json!([first, second, largest]));
    }
}
