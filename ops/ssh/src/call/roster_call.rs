//! `mine.get`, `publish.publish` and `publish.full_data` when the operator calls them directly.
//!
//! As in Salt, `salt-ssh` performs these calls itself, with the operator's permissions. The
//! command's own target only supplies the ids under which the result is shown, and causes no login.

use super::neighbours::Neighbours;
use saltern_sls::SALT_WORDS;
use saltern_system::stdio::print_warning;
use saltern_wire::args::{Args, ArgumentError};
use saltern_wire::catalog::Parameter;
use saltern_wire::function::Invocation;
use saltern_wire::job::{Outcome, OutcomeKind};
use saltern_wire::peer::{self, PeerReturn, SshKeywords};
use saltern_wire::target::Target;
use saltern_wire::{Map, Value, parameters};
use std::time::Duration;

/// The parameters of `mine.get` in Salt's `salt-ssh`, which differ from those on a minion.
const MINE_PARAMETERS: &[Parameter] = parameters!(
    "tgt: any, fun, tgt_type='glob', roster='flat', ssh_minions=True, regular_minions=False"
);

/// The parameters of `publish.publish` and `publish.full_data` in Salt's `salt-ssh`.
const PUBLISH_PARAMETERS: &[Parameter] = parameters!(
    "tgt: any, fun, arg: any=None, tgt_type='glob', returner='', timeout=5, roster=None, \
     ssh_minions=True, regular_minions=False"
);

/// Salt's default for the argument `timeout`.
const TIMEOUT_DEFAULT: Duration = Duration::from_secs(5);

/// A call of `mine.get` or `publish.*` from the command line. It has a target of its own.
pub struct RosterCall {
    /// The function that the operator has typed.
    pub function: String,
    /// The hosts and minions to ask.
    pub target: Target,
    /// The request for each of them.
    pub request: RosterRequest,
    /// The kinds of minions that are asked.
    pub audience: SshKeywords,
    /// The returns of the minions of a cluster. Those of the hosts replace them.
    pub cluster_returns: Vec<PeerReturn>,
}

/// The request of a [`RosterCall`] for each host.
pub enum RosterRequest {
    /// The value of the mine function with this name.
    Mine(String),
    /// A call, and the time that minions of a cluster have for it.
    Publish(Invocation, Duration),
    /// A request to publish a `publish.*` function. As in Salt, nothing is published.
    Forbidden,
}

impl RosterCall {
    /// Reads the arguments of `call`. Returns `None` if its function runs on the named hosts.
    ///
    /// Fails if an argument is invalid.
    pub fn parse(call: &Invocation) -> Result<Option<Self>, ArgumentError> {
        let is_mine = call.function == "mine.get";
        if !is_mine && !["publish.publish", "publish.full_data"].contains(&call.function.as_str()) {
            return Ok(None);
        }

        let parameters = if is_mine { MINE_PARAMETERS } else { PUBLISH_PARAMETERS };
        let args = Args::bind(parameters, &call.arguments, &call.keywords)?;
        if args.non_empty("returner").is_some() {
            print_warning("`returner` is ignored over SSH, as in Salt");
        }

        let name = args.required_text("fun")?;
        let request = if is_mine {
            RosterRequest::Mine(name)
        } else if name.starts_with("publish.") {
            RosterRequest::Forbidden
        } else {
            let is_runner = false;
            let remote = peer::remote_call(SALT_WORDS, &args, is_runner)?;
            RosterRequest::Publish(remote, args.seconds("timeout")?.unwrap_or(TIMEOUT_DEFAULT))
        };
        Ok(Some(Self {
            function: call.function.clone(),
            target: peer::target_of(&args)?,
            request,
            audience: SshKeywords::from_args(&args)?,
            cluster_returns: Vec::new(),
        }))
    }

    /// Asks the hosts, and returns the function's result. It is a failure if a published call has
    /// failed anywhere.
    pub async fn run(&self, neighbours: &Neighbours) -> Outcome {
        let returns = match &self.request {
            RosterRequest::Forbidden => {
                print_warning("a call of publish.* cannot be published; call it directly");
                return outcome(Map::new().into(), false);
            }
            RosterRequest::Mine(_) | RosterRequest::Publish(..) if !self.audience.ssh_minions => {
                Ok(Vec::new())
            }
            RosterRequest::Mine(name) => neighbours.mine(None, &self.target, name).await,
            RosterRequest::Publish(call, _) => {
                neighbours.publish(None, &self.target, call.clone()).await
            }
        };
        let returns = match returns {
            Ok(returns) => returns,
            Err(reason) => return outcome(reason.into(), false),
        };

        let mut values = Map::new();
        let mut success = true;
        for returned in self.cluster_returns.iter().cloned().chain(returns) {
            success &= returned.success;
            let is_over_ssh = true;
            let id = returned.minion.to_string();
            values.insert(id, returned.into_value(&self.function, is_over_ssh));
        }
        values.sort_keys();
        outcome(values.into(), success)
    }
}

fn outcome(value: Value, success: bool) -> Outcome {
    let retcode = i32::from(!success);
    Outcome { kind: OutcomeKind::Finished, success, retcode, value, duration_ms: 0 }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(line: &str) -> Result<Option<RosterCall>, ArgumentError> {
        let words: Vec<String> = line.split(' ').map(str::to_owned).collect();
        RosterCall::parse(&Invocation::read_words(SALT_WORDS, &words[0], &words[1..]).unwrap())
    }

    #[test]
    fn a_typed_call_has_the_parameters_of_salt_ssh() {
        let mine = parse("mine.get web* test.ping glob flat False True").unwrap().unwrap();
        assert!(!mine.audience.ssh_minions && mine.audience.regular_minions);

        let publish = parse(r#"publish.publish web* test.arg arg=["a=b"] ssh_minions=True"#);
        let RosterRequest::Publish(call, _) = publish.unwrap().unwrap().request else {
            panic!("the request is no call");
        };
        assert_eq!(call.keywords["a"], "b");

        assert!(parse("test.ping").unwrap().is_none());
        assert!(parse("mine.get web* test.ping roster=scan").is_err());
    }
}
