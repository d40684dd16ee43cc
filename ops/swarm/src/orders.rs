//! The orders that control a running swarm, one per line.
//!
//! ```text
//!   stop [HOW-MANY]      stops minions, which stay offline
//!   start                starts all stopped minions at once
//!   restart [HOW-MANY]   restarts minions: new sessions, the same keys and journals
//!   cut [HOW-MANY]       cuts the connections of minions, which reconnect by themselves
//!   freeze [HOW-MANY]    freezes minions: connections stay open, but nothing is read or sent
//!   thaw                 resumes all frozen minions
//!   mark NAME            reports how many minions ran `test.echo mark:NAME`, and when the first
//!                        and the last did
//!   job JID              reports how many minions started the job, when the first and the last
//!                        did, and the most that ran it at the same time
//!   figures              reports the current statistics
//!   quit                 stops the swarm
//! ```
//!
//! HOW-MANY is a number, a percentage such as `30%`, or `all` (the default).

use saltern_wire::JobId;
use std::fmt;

/// The maximum length, in bytes, of the name in the command `mark NAME`, which reports how many
/// minions ran `test.echo mark:NAME`.
pub const MARK_LEN_MAX: usize = 64;

/// The number of simulated minions to which a command such as `stop` or `freeze` applies.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum HowMany {
    /// All minions.
    All,
    /// An absolute number of minions.
    Count(usize),
    /// A percentage of the minions.
    Percent(usize),
}

impl HowMany {
    /// Returns the number of minions that this selects out of `count`, rounded down.
    pub fn of(self, count: usize) -> usize {
        match self {
            Self::All => count,
            Self::Count(requested) => requested.min(count),
            Self::Percent(percent) => count * percent.min(100) / 100,
        }
    }
}

impl fmt::Display for HowMany {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::All => f.write_str("all"),
            Self::Count(count) => write!(f, "{count}"),
            Self::Percent(percent) => write!(f, "{percent}%"),
        }
    }
}

/// A command to a running swarm of simulated minions.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Order {
    /// Stops minions, which stay offline.
    Stop(HowMany),
    /// Starts all stopped minions.
    Start,
    /// Stops minions and starts them again.
    Restart(HowMany),
    /// Closes the connections of minions, like a network fault.
    Cut(HowMany),
    /// Freezes minions, like a stopped process.
    Freeze(HowMany),
    /// Resumes all frozen minions.
    Thaw,
    /// Reports how many minions ran `test.echo mark:NAME` with this name, and when.
    Mark(String),
    /// Reports how many minions started this job, and when. Only jobs that minions record in their
    /// journals are counted.
    Job(JobId),
    /// Reports the current statistics.
    Figures,
    /// Stops the swarm.
    Quit,
}

/// The reason why a line is not a valid command to a swarm of simulated minions.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum OrderError {
    /// There is no such order.
    #[error(
        "unknown command {0:?}; use stop, start, restart, cut, freeze, thaw, mark, job, figures \
         or quit"
    )]
    Unknown(String),
    /// The argument is not a number, a percentage or `all`.
    #[error("invalid number of minions {0:?}; use a number, a percentage such as 30%, or all")]
    HowMany(String),
    /// The name of a mark is missing or too long.
    #[error("the command `mark` needs a name of 1 to {MARK_LEN_MAX} bytes")]
    Mark,
    /// The argument is not a job id.
    #[error("invalid job id {0:?}: expected 20 digits")]
    Job(String),
    /// The line has more arguments than the order takes.
    #[error(
        "unexpected argument {0:?}; see `saltern-swarm --help` for the commands and their arguments"
    )]
    ExtraArgument(String),
}

impl Order {
    /// Parses one line, such as `freeze 30%`, as a command to the swarm.
    ///
    /// Fails if the command is unknown, or if an argument is missing, invalid or superfluous.
    pub fn parse(line: &str) -> Result<Self, OrderError> {
        let mut words = line.split_whitespace();
        let name = words.next().unwrap_or_default();
        let argument = words.next();
        if let Some(extra) = words.next() {
            return Err(OrderError::ExtraArgument(extra.into()));
        }

        let without_argument = |order| {
            argument.map_or(Ok(order), |extra| Err(OrderError::ExtraArgument(extra.into())))
        };
        match name {
            "stop" => parse_how_many(argument).map(Self::Stop),
            "start" => without_argument(Self::Start),
            "restart" => parse_how_many(argument).map(Self::Restart),
            "cut" => parse_how_many(argument).map(Self::Cut),
            "freeze" => parse_how_many(argument).map(Self::Freeze),
            "thaw" => without_argument(Self::Thaw),
            "figures" => without_argument(Self::Figures),
            "quit" => without_argument(Self::Quit),
            // `mark` and `job` ask how often the minions have echoed a marker or started a job.
            "mark" => {
                let name = argument.filter(|name| name.len() <= MARK_LEN_MAX);
                name.map(|name| Self::Mark(name.into())).ok_or(OrderError::Mark)
            }
            "job" => {
                let jid = argument.unwrap_or_default();
                jid.parse().map(Self::Job).map_err(|_| OrderError::Job(jid.into()))
            }
            other => Err(OrderError::Unknown(other.into())),
        }
    }

    /// Returns the part of this command that worker process `number` (counted from 0) carries out.
    /// There are `minions` minions, spread evenly over `workers` workers. Commands without a count
    /// of minions are unchanged.
    pub fn for_worker(&self, number: usize, workers: usize, minions: usize) -> Self {
        let part = |how_many: &HowMany| {
            let count = how_many.of(minions);
            let count_before = |worker: usize| count * worker / workers.max(1);
            HowMany::Count(count_before(number + 1) - count_before(number))
        };

        match self {
            Self::Stop(count) => Self::Stop(part(count)),
            Self::Restart(count) => Self::Restart(part(count)),
            Self::Cut(count) => Self::Cut(part(count)),
            Self::Freeze(count) => Self::Freeze(part(count)),
            Self::Start
            | Self::Thaw
            | Self::Mark(_)
            | Self::Job(_)
            | Self::Figures
            | Self::Quit => self.clone(),
        }
    }
}

impl fmt::Display for Order {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Stop(count) => write!(f, "stop {count}"),
            Self::Start => f.write_str("start"),
            Self::Restart(count) => write!(f, "restart {count}"),
            Self::Cut(count) => write!(f, "cut {count}"),
            Self::Freeze(count) => write!(f, "freeze {count}"),
            Self::Thaw => f.write_str("thaw"),
            Self::Mark(name) => write!(f, "mark {name}"),
            Self::Job(jid) => write!(f, "job {jid}"),
            Self::Figures => f.write_str("figures"),
            Self::Quit => f.write_str("quit"),
        }
    }
}

/// Parses the argument that says how many minions a command affects: a number, a percentage or
/// `all`. A missing argument means `all`.
fn parse_how_many(text: Option<&str>) -> Result<HowMany, OrderError> {
    let Some(text) = text.filter(|text| *text != "all") else { return Ok(HowMany::All) };
    let invalid = || OrderError::HowMany(text.into());
    match text.strip_suffix('%') {
        Some(percent) => percent
            .parse()
            .ok()
            .filter(|percent| *percent <= 100)
            .map(HowMany::Percent)
            .ok_or_else(invalid),
        None => text.parse().map(HowMany::Count).map_err(|_| invalid()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn valid_orders_round_trip_and_invalid_ones_are_rejected() {
        for (line, expect) in [
            ("stop", Order::Stop(HowMany::All)),
            (" freeze 20 ", Order::Freeze(HowMany::Count(20))),
            ("cut 30%", Order::Cut(HowMany::Percent(30))),
            ("restart all", Order::Restart(HowMany::All)),
            ("mark a1", Order::Mark("a1".into())),
        ] {
            let order = Order::parse(line).expect(line);
            assert_eq!(order, expect);
            assert_eq!(Order::parse(&order.to_string()), Ok(order), "written and read again");
        }

        for (line, expect) in [
            ("", "unknown command \"\""),
            ("melt", "unknown command \"melt\""),
            ("stop many", "invalid number of minions \"many\""),
            ("stop 101%", "invalid number of minions \"101%\""),
            ("thaw 3", "unexpected argument \"3\""),
            ("mark", "the command `mark` needs a name"),
            ("job 7", "invalid job id \"7\""),
        ] {
            let error = Order::parse(line).expect_err(line).to_string();
            assert!(error.starts_with(expect), "{error}");
        }
    }

    #[test]
    #[expect(clippy::wildcard_enum_match_arm, reason = "any other order fails the test")]
    fn the_parts_of_an_order_add_up_over_all_workers() {
        for (how_many, minions, expect) in [
            (HowMany::All, 10, 10),
            (HowMany::Count(7), 10, 7),
            (HowMany::Count(99), 10, 10),
            (HowMany::Percent(50), 9, 4),
        ] {
            let shares =
                (0..3).map(|number| match Order::Freeze(how_many).for_worker(number, 3, minions) {
                    Order::Freeze(HowMany::Count(count)) => count,
                    other => panic!("{other}"),
                });
            assert_eq!(shares.sum::<usize>(), expect, "{how_many} of {minions}");
        }
    }
}
