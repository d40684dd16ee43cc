//! Authorization: roles, the grants that limit them, and API tokens.
//!
//! An API token has the form `slt_<id: 16 digits>_<secret: 64 digits>`. The replicated state stores
//! only the id and a public key derived from the whole token. Each token has a [`Grant`], which
//! consists of a role and patterns:
//!
//! - A viewer may read everything except data that gives access to the cluster (backups and join
//!   tokens). If the grant has target patterns, the viewer may read only the matching minions.
//! - An operator may read the minions that match its target patterns. It may start, pause and kill
//!   jobs whose function *and* minions match its patterns, and push where its push patterns allow.
//! - An admin may do everything.
//!
//! An empty list never gives an operator permission. An operator without function patterns or
//! without target patterns can run nothing, and no operator may submit a job that targets no
//! minion. A job is authorized by checking each minion that it targets, never by comparing its
//! target expression with a pattern. The [authoriser](saltern_wire::authoriser) decides which
//! arguments a permission for a function covers.
//!
//! A user who signs in has an [`Identity`], to which the [`AccessRules`] give a grant. The user is
//! then stored as a token without a key, so that all checks treat users and tokens alike.

mod answers;
mod call;
mod codes;
mod identity;
mod masters;
pub mod proof;
mod push;
mod rules;
mod union;

pub(crate) use call::match_sealed;
pub use call::spells_out;
pub use call::{CallPattern, CallPatternError};
pub use codes::{MasterAction, NameKind, PatternList};
pub use identity::{Identity, Provider, user_token_id};
pub(crate) use masters::masked_url;
pub use masters::{is_privileged_runner, site_of};
pub use rules::{AccessRule, AccessRules, RulesError};
pub use union::JobPermissions;

use crate::access::proof::public_key_of;
use saltern_wire::authoriser::{Excess, Verdict};
use saltern_wire::crypto::PublicKey;
use saltern_wire::excerpt::DescribedCall;
use saltern_wire::function::Invocation;
use saltern_wire::id::{MASTER_ID, TokenId};
use saltern_wire::limits::{FUNCTION_NAME_BYTES_MAX, MINION_ID_BYTES_MAX, NAME_BYTES_MAX};
use saltern_wire::runner::catalog::SALT_CMD;
use saltern_wire::target::{Budget, Glob, OverBudget};
use saltern_wire::{LogicalTime, MinionId};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

/// The maximum number of patterns of one kind (functions, targets and so on) in an API caller's
/// permissions. It is limited because the state machine matches every minion of a job against each
/// pattern.
pub const PATTERNS_MAX: usize = 64;

/// The maximum worst-case number of steps for matching one name against all function globs, or all
/// target globs, in an API caller's permissions. It is needed because read requests match the
/// target globs against every minion without a work limit of their own.
const GLOB_STEPS_MAX: u64 = 32_000;

/// The prefix of every API token, which lets secret scanners recognize leaked tokens.
pub const TOKEN_PREFIX: &str = "slt_";

/// The length of an API token: the prefix, 16 digits, an underscore and 64 digits.
pub const TOKEN_CHARS: usize = TOKEN_PREFIX.len() + 16 + 1 + 64;

/// The general level of access of an API caller. Roles are ordered from least to most privileged.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, JsonSchema,
)]
#[serde(rename_all = "snake_case")]
pub enum Role {
    /// May only read.
    Viewer,
    /// May also run the functions listed in its grant.
    Operator,
    /// May do everything.
    Admin,
}

impl Role {
    /// Returns the lower-case name of the role.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Viewer => "viewer",
            Self::Operator => "operator",
            Self::Admin => "admin",
        }
    }
}

impl fmt::Display for Role {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.pad(self.as_str())
    }
}

impl FromStr for Role {
    type Err = AccessError;

    fn from_str(text: &str) -> Result<Self, AccessError> {
        let known = [Self::Viewer, Self::Operator, Self::Admin]
            .into_iter()
            .find(|role| role.as_str() == text);
        known.ok_or_else(|| AccessError::Role(excerpt(text)))
    }
}

/// The reason why a role, token, token name, identity or grant is invalid.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum AccessError {
    /// The string is not the name of a role.
    #[error("invalid role {0:?}; use viewer, operator or admin")]
    Role(String),
    /// The string is not a token id. Only stored refusals can have this variant, because parsing
    /// an id fails with an `IdError`.
    #[error(
        "invalid token id {0:?}; use the 16 hexadecimal digits that `saltern token list` shows"
    )]
    Id(String),
    /// The string is not an API token. The error omits the string, because it may be a real token
    /// with a typo.
    #[error(
        "invalid API token: expected slt_, 16 hexadecimal digits, _ and 64 more digits; check \
         that it was copied completely"
    )]
    Token,
    /// The string is not a valid token name.
    #[error(
        "invalid token name {0:?}; use 1 to {NAME_BYTES_MAX} characters from a-z, A-Z, 0-9, '.', \
         '_', '@' and '-'"
    )]
    Name(String),
    /// An operator's grant has no pattern of the named kind, so it would allow nothing.
    #[error(
        "an operator token needs at least one pattern for {0}, or it could not run anything; use \
         '*' to allow all"
    )]
    MissingPatterns(PatternList),
    /// The grant has patterns of the named kind, but its role does not use them.
    #[error(
        "a token with the role {0} cannot have patterns for {1}; remove them, or use the role \
         operator"
    )]
    PatternsNotAllowed(Role, PatternList),
    /// The grant has more than [`PATTERNS_MAX`] patterns of the named kind.
    #[error("{0} patterns for {1} exceed the limit of {PATTERNS_MAX}; use fewer, broader patterns")]
    TooManyPatterns(usize, PatternList),
    /// A pattern is empty, too long, or contains whitespace or control characters. The fields are
    /// the pattern, its kind and the maximum length in bytes.
    #[error("invalid pattern {0:?} for {1}; use 1 to {2} bytes without spaces")]
    Pattern(String, PatternList, usize),
    /// An argument pattern is not a valid regular expression, or is too large to compile.
    #[error(
        "the regular expression {0:?} is invalid or too large; check its brackets, and do not use \
         look-ahead or look-behind"
    )]
    Regex(String),
    /// The patterns of the named kind are together too expensive to compile or match.
    #[error("the patterns for {0} are too complex: they need {1}; use fewer or simpler patterns")]
    Cost(PatternList, OverBudget),
    /// A push pattern is malformed.
    #[error(
        "invalid push permission {0:?}; use files/GLOB or pillar/GLOB, where GLOB matches \
         environments, with a leading + to allow forced pushes"
    )]
    Push(String),
    /// A URL prefix is malformed.
    #[error(
        "invalid URL prefix {0:?}; write it up to at least the slash after the host, as in \
         https://example.com/, or use '*' to allow all"
    )]
    UrlPrefix(String),
    /// The string is not the name of a provider.
    #[error("invalid provider {0:?}; use ldap, pam, oidc or local")]
    Provider(String),
    /// The name of a user or a group is invalid. The fields are its kind, the name and the maximum
    /// length in bytes.
    #[error(
        "invalid {0} name {1:?}; use 1 to {2} bytes without control characters, and without \
         spaces at either end"
    )]
    IdentityName(NameKind, String, usize),
    /// An access rule has a glob in place of the name of a group.
    #[error("the group {0:?} is a glob; list each group by its name, or use a glob in `users`")]
    GroupGlob(String),
    /// A submitted grant has `sets`.
    #[error("`sets` can only result from access rules; use `functions`, `calls` and `targets`")]
    Sets,
}

/// Returns the first 80 characters of a client's input, for use in an error message.
fn excerpt(text: &str) -> String {
    text.chars().take(80).collect()
}

/// The permissions of an API caller: a role, and patterns that limit the role.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Grant {
    /// The caller's general level of access.
    pub role: Role,
    /// For an operator, globs of the functions that it may run.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub functions: Vec<String>,
    /// For an operator, the functions that it may run only with certain arguments.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub calls: Vec<CallPattern>,
    /// Globs of minion ids. An operator may run jobs on and read data of the matching minions only.
    /// A viewer may read data of the matching minions, or of all minions if the list is empty.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub targets: Vec<String>,
    /// For a user with several access rules, the functions and the targets of each rule. They take
    /// the place of `functions`, `calls` and `targets`. Only the cluster sets this field.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub sets: Vec<JobPermissions>,
    /// For an operator, the environments that it may push to, such as `files/base` or
    /// `pillar/dev-*`. A leading `+` also allows force pushes.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub push: Vec<String>,
    /// For an operator, globs of the tags of the events that it may send.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub events: Vec<String>,
    /// For an operator, globs of the minion ids whose keys it may change with wheel functions.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub keys: Vec<String>,
    /// For an operator, the prefixes of the URLs that it may request with the runner `http.query`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub urls: Vec<String>,
    /// For an operator, globs of the other runners that it may start. Reading runners need none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub runners: Vec<String>,
    /// For an operator, globs of the names of the machines that it may plan, create, record and
    /// start.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub create_machines: Vec<String>,
    /// For an operator, globs of the names of the machines that it may destroy, prune, forget and
    /// stop.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub destroy_machines: Vec<String>,
}

/// The reason why a caller's grant does not allow a request. Each message also suggests a fix,
/// which suits both an API token and a user whose grant comes from access rules.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum Denied {
    /// The caller's role is insufficient.
    #[error(
        "this request needs the role {needs}, but {who} has the role {has}; ask an admin for that \
         role"
    )]
    Role {
        /// The name of the caller.
        who: String,
        /// The caller's role.
        has: Role,
        /// The required role.
        needs: Role,
    },
    /// The function matches none of the caller's function patterns.
    #[error(
        "{who} is not allowed to run {function} (allowed functions: {}); ask an admin to allow \
         this function",
        or_none(allowed)
    )]
    Function {
        /// The name of the caller.
        who: String,
        /// The requested function.
        function: String,
        /// The functions that the caller may run.
        allowed: String,
    },
    /// The arguments match none of the caller's argument patterns for the function.
    #[error(
        "{who} is not allowed to run {function} with these arguments (allowed: {allowed}); ask an \
         admin to allow this call"
    )]
    Arguments {
        /// The name of the caller.
        who: String,
        /// The requested function.
        function: String,
        /// The caller's argument patterns for the function.
        allowed: String,
    },
    /// The caller may run the function, but the call goes beyond what the catalog declares.
    #[error("{who} is not allowed to {}", excess.explain(function))]
    Excess {
        /// The name of the caller.
        who: String,
        /// The requested function.
        function: String,
        /// The part of the call that is not declared.
        excess: Excess,
    },
    /// A targeted minion matches none of the caller's target patterns.
    #[error(
        "{who} is not allowed to access {} (allowed targets: {}); narrow the target, or ask an \
         admin for wider targets",
        minion.as_ref().map_or("a minion whose id is unknown", MinionId::as_str),
        or_none(allowed)
    )]
    Target {
        /// The name of the caller.
        who: String,
        /// The minion that the caller may not target, or `None` if its id is unknown.
        minion: Option<MinionId>,
        /// The caller's target patterns.
        allowed: String,
    },
    /// Matching the job against the caller's patterns exceeded the work budget.
    #[error(
        "cannot check this job against the permissions of {who}: the check needs {over}; pass \
         shorter arguments, target fewer minions, or ask an admin for simpler patterns"
    )]
    Cost {
        /// The name of the caller.
        who: String,
        /// The limit that was reached.
        over: OverBudget,
    },
    /// None of the caller's push patterns allows the push.
    #[error(
        "{who} is not allowed to {} to this environment (push permissions: {}); ask an admin for \
         the push permission {needs}",
        if *forced { "force-push" } else { "push" },
        or_none(has)
    )]
    Push {
        /// The name of the caller.
        who: String,
        /// Whether the push was forced.
        forced: bool,
        /// The push pattern that would allow the action.
        needs: String,
        /// The caller's push patterns.
        has: String,
    },
    /// None of the caller's patterns allows an action on the masters.
    #[error(
        "{who} is not allowed to {action} {object} (allowed {}: {}); ask an admin to add it to \
         those permissions",
        action.patterns(),
        action.describe_allowed(allowed)
    )]
    Unlisted {
        /// The name of the caller.
        who: String,
        /// The attempted action.
        action: MasterAction,
        /// The object of the action, such as the tag of the event.
        object: String,
        /// The caller's patterns for that action. For URLs, these are only their sites.
        allowed: String,
    },
    /// An operator submitted a job that targets no minion.
    #[error(
        "{who} is not allowed to submit a job that matches no minions; target at least one \
         accepted minion"
    )]
    NoTargets {
        /// The name of the caller.
        who: String,
    },
    /// A pattern matches the runner, but the runner would give the caller access to a master.
    #[error(
        "{who} is not allowed to start the runner {function}, which can use the files and \
         programs of a master; ask an admin {}, or for the target saltern_master",
        if function.as_str() == SALT_CMD {
            "to set orchestration_minion"
        } else {
            "to allow this runner by its full name"
        }
    )]
    PrivilegedRunner {
        /// The name of the caller.
        who: String,
        /// The requested runner.
        function: String,
    },
}

impl Denied {
    fn for_excess(caller: &str, described: &DescribedCall, excess: &Excess) -> Self {
        let function = excerpt(&described.call.function);
        Self::Excess { who: caller.into(), function, excess: excess.clone() }
    }

    /// Returns the message without its remedy, for a caller that has a better one.
    pub fn problem(&self) -> String {
        let message = self.to_string();
        message.rsplit_once("; ").map_or(message.as_str(), |(problem, _)| problem).to_owned()
    }
}

impl Grant {
    /// Creates a grant with the given role and no patterns.
    pub fn from_role(role: Role) -> Self {
        Self {
            role,
            functions: Vec::new(),
            calls: Vec::new(),
            targets: Vec::new(),
            sets: Vec::new(),
            push: Vec::new(),
            events: Vec::new(),
            keys: Vec::new(),
            urls: Vec::new(),
            runners: Vec::new(),
            create_machines: Vec::new(),
            destroy_machines: Vec::new(),
        }
    }

    /// Creates a grant that allows everything.
    pub fn admin() -> Self {
        Self::from_role(Role::Admin)
    }

    /// Creates a read-only grant for all minions.
    pub fn viewer() -> Self {
        Self::from_role(Role::Viewer)
    }

    /// Validates the grant, which is a role together with patterns for the functions, arguments,
    /// target minions and pushes that it allows.
    ///
    /// Fails if a pattern is malformed, if the patterns are too many or too expensive to match, if
    /// the role does not use a kind of pattern that is given, or if an operator lacks function or
    /// target patterns. An operator that runs no jobs, but has other permissions, is valid.
    pub fn check(&self) -> Result<(), AccessError> {
        self.check_within(&mut Budget::full())
    }

    /// Works like [`Self::check`], and charges `budget` for compiling the argument patterns.
    fn check_within(&self, budget: &mut Budget) -> Result<(), AccessError> {
        if !self.sets.is_empty() {
            return Err(AccessError::Sets);
        }
        self.check_push()?;
        self.check_master_patterns()?;

        // A grant that allows something other than jobs needs no function or target patterns.
        // The id of the masters is no target of jobs.
        let allows_other_work = !self.push.is_empty() || !self.master_permissions().is_empty();
        let has_minions = self.targets.iter().any(|target| target != MASTER_ID);
        if allows_other_work && self.allowed_functions().is_empty() && !has_minions {
            return check_globs(PatternList::Targets, &self.targets, MINION_ID_BYTES_MAX);
        }

        // Check the argument patterns.
        if !self.calls.is_empty() && self.role != Role::Operator {
            return Err(AccessError::PatternsNotAllowed(self.role, PatternList::Arguments));
        }
        if self.calls.len() > PATTERNS_MAX {
            return Err(AccessError::TooManyPatterns(self.calls.len(), PatternList::Calls));
        }

        self.calls.iter().try_for_each(|pattern| pattern.check(budget))?;

        // Check the globs of functions and of targets.
        let lists = [
            (PatternList::Functions, &self.functions, FUNCTION_NAME_BYTES_MAX),
            (PatternList::Targets, &self.targets, MINION_ID_BYTES_MAX),
        ];

        for (kind, patterns, bytes_max) in lists {
            // An operator needs both kinds of globs, although argument patterns can replace the
            // function globs. A viewer may only have target globs, and an admin may have none.
            match self.role {
                Role::Operator
                    if patterns.is_empty()
                        && (kind == PatternList::Targets || self.calls.is_empty()) =>
                {
                    return Err(AccessError::MissingPatterns(kind));
                }
                Role::Operator => {}
                Role::Viewer | Role::Admin if patterns.is_empty() => continue,
                Role::Viewer if kind == PatternList::Targets => {}
                Role::Viewer | Role::Admin => {
                    return Err(AccessError::PatternsNotAllowed(self.role, kind));
                }
            }

            check_globs(kind, patterns, bytes_max)?;
        }

        Ok(())
    }

    /// Returns the set of minions whose data the holder of this grant may read.
    pub fn read_scope(&self) -> ReadScope {
        let role_reads_all = match self.role {
            Role::Admin => true,
            Role::Viewer => self.targets.is_empty(),
            Role::Operator => false,
        };
        if role_reads_all { ReadScope(None) } else { ReadScope::of(&self.all_targets()) }
    }

    /// Returns the set of minions on which this grant allows `call`. `caller` is the name of the
    /// grant's holder, for the error message.
    ///
    /// Fails if the grant does not allow the function or its arguments anywhere.
    pub fn call_scope(&self, caller: &str, call: &DescribedCall) -> Result<ReadScope, Denied> {
        self.require(caller, Role::Operator)?;
        if self.role == Role::Admin {
            return Ok(ReadScope(None));
        }

        let Verdict { targets, despite } = self.verdict(caller, call, &mut Budget::full())?;
        let Some((excess, despite)) = despite else { return Ok(ReadScope::of(&join(&targets))) };

        // A scope is one list of globs, so it gets only those that are certain to meet both lists.
        let lists = [join(&targets), join(&despite)];
        let is_in_both = |glob: &&String| {
            lists.iter().all(|list| list.iter().any(|other| other == *glob || other == "*"))
        };
        let globs = union::distinct(lists.iter().flatten().filter(is_in_both));
        if globs.is_empty() {
            return Err(Denied::for_excess(caller, call, excess));
        }
        Ok(ReadScope::of(&globs))
    }

    /// Checks that this grant has at least the role `needs`. `caller` is the name of the grant's
    /// holder, for the error message.
    ///
    /// Fails with [`Denied::Role`] if the grant's role is lower.
    pub fn require(&self, caller: &str, needs: Role) -> Result<(), Denied> {
        if self.role >= needs {
            Ok(())
        } else {
            Err(Denied::Role { who: caller.into(), has: self.role, needs })
        }
    }

    /// Checks that this grant allows running `call` on all of `minions`. `caller` is the name of
    /// the grant's holder, for the error message. A `None` in `minions` stands for a minion whose
    /// id is unknown, and matches no pattern.
    ///
    /// An admin is always allowed, and a viewer never. For an operator, this fails if the function,
    /// the arguments or any minion do not match the grant's patterns, or if matching is too
    /// expensive. It also fails if `minions` is empty, because the check of each minion would then
    /// pass vacuously.
    pub fn may_run<'a>(
        &self,
        caller: &str,
        call: &DescribedCall,
        minions: impl Iterator<Item = Option<&'a MinionId>>,
    ) -> Result<(), Denied> {
        self.require(caller, Role::Operator)?;
        if self.role == Role::Admin {
            return Ok(());
        }

        let mut budget = Budget::full();
        let Verdict { targets, despite } = self.verdict(caller, call, &mut budget)?;
        let targets = join(&targets);

        let compile = |globs: &[String]| -> Vec<Glob> {
            globs.iter().map(|pattern| Glob::new(pattern)).collect()
        };
        let globs = compile(&targets);
        let despite = despite.map(|(excess, targets)| (excess, compile(&join(&targets))));
        let mut is_among = |globs: &[Glob], minion: Option<&MinionId>| {
            let Some(minion) = minion else { return Ok(false) };
            let results =
                globs.iter().map(|glob| glob.matches_within(minion.as_str(), &mut budget));
            any_match_within_budget(caller, results)
        };

        // Every targeted minion must match at least one pattern of each list.
        let mut is_empty = true;
        for minion in minions {
            is_empty = false;
            if !is_among(&globs, minion)? {
                return Err(Denied::Target {
                    who: caller.into(),
                    minion: minion.cloned(),
                    allowed: format_patterns(&targets),
                });
            }
            if let Some((excess, globs)) = &despite
                && !is_among(globs, minion)?
            {
                return Err(Denied::for_excess(caller, call, excess));
            }
        }

        if is_empty {
            return Err(Denied::NoTargets { who: caller.into() });
        }

        Ok(())
    }

    /// Returns whether a preview for the holder of this grant may use the answer that `minion` has
    /// recorded for `call`.
    ///
    /// The answer was never in a job's return, so the permission to read returns is not enough. The
    /// holder must be allowed to get the same answer by running the call on that minion.
    pub fn may_read_answer(&self, minion: &MinionId, call: &Invocation) -> bool {
        let calls = DescribedCall::look_up_with_nested(call);
        calls.iter().all(|call| self.may_run("", call, std::iter::once(Some(minion))).is_ok())
    }

    /// Returns the functions that this grant allows on at least some minions, for display.
    pub fn allowed_functions(&self) -> Vec<String> {
        let sets = self.job_permissions();
        let all: Vec<String> = sets.iter().flat_map(JobPermissions::allowed_functions).collect();
        union::distinct(&all)
    }

    /// Lists the functions that this grant may run, the environments that it may push to and its
    /// permissions on the masters, for display. If functions differ in their targets, each set of
    /// them is one item, such as `(test.* on web-*)`.
    pub fn permissions(&self) -> Vec<String> {
        let jobs = if self.sets.is_empty() {
            self.allowed_functions()
        } else {
            self.sets.iter().map(JobPermissions::describe).collect()
        };
        let pushes = self.push.iter().map(|pattern| format!("push:{pattern}"));
        jobs.into_iter().chain(pushes).chain(self.master_permissions()).collect()
    }

    /// Returns whether this grant allows `cmd.run` with any arguments on all of `minions`. A `None`
    /// stands for a minion whose id is unknown.
    pub fn allows_any_command(&self, mut minions: impl Iterator<Item = Option<MinionId>>) -> bool {
        let Ok(scope) = self.call_scope("", &DescribedCall::any_command()) else { return false };
        scope.is_unrestricted() || minions.all(|id| id.is_some_and(|id| scope.contains(&id)))
    }

    /// Returns whether this grant is an admin's, or has the function `*` for the target `*`.
    pub fn allows_any_job(&self) -> bool {
        let is_wide = |patterns: &[String]| patterns.iter().any(|pattern| pattern == "*");
        let allows_all = |set: &JobPermissions| is_wide(&set.functions) && is_wide(&set.targets);
        self.role == Role::Admin || self.job_permissions().iter().any(allows_all)
    }
}

/// Validates a grant's globs of the named `kind`, which match texts of up to `bytes_max` bytes.
///
/// Fails if the globs are too many, malformed or too expensive to match.
fn check_globs(
    kind: PatternList,
    patterns: &[String],
    bytes_max: usize,
) -> Result<(), AccessError> {
    if patterns.len() > PATTERNS_MAX {
        return Err(AccessError::TooManyPatterns(patterns.len(), kind));
    }

    let is_valid = |text: &&String| {
        (1..=bytes_max).contains(&text.len())
            && !text.chars().any(|character| character.is_whitespace() || character.is_control())
    };
    if let Some(invalid) = patterns.iter().find(|text| !is_valid(text)) {
        return Err(AccessError::Pattern(excerpt(invalid), kind, bytes_max));
    }

    check_glob_cost(kind, patterns.iter(), bytes_max)
}

/// Limits the worst-case cost of matching a text of `bytes_max` bytes against all of `patterns`,
/// which are globs of the named `kind`.
fn check_glob_cost<'a>(
    kind: PatternList,
    patterns: impl Iterator<Item = &'a String>,
    bytes_max: usize,
) -> Result<(), AccessError> {
    let steps: u64 = patterns.map(|pattern| Glob::new(pattern).steps_max(bytes_max)).sum();
    if steps > GLOB_STEPS_MAX {
        return Err(AccessError::Cost(kind, OverBudget::Steps(GLOB_STEPS_MAX)));
    }

    Ok(())
}

/// Returns whether any of the lazily evaluated pattern matches in `results` is true.
///
/// Fails with [`Denied::Cost`] for `caller` if the work budget runs out before a match is found.
fn any_match_within_budget(
    caller: &str,
    mut results: impl Iterator<Item = Result<bool, OverBudget>>,
) -> Result<bool, Denied> {
    let decisive = results.find(|result| *result != Ok(false));
    decisive.unwrap_or(Ok(false)).map_err(|over| Denied::Cost { who: caller.into(), over })
}

/// The set of minions whose data an API client may read. It holds globs with their source text, or
/// `None` (the default) for all minions.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ReadScope(Option<Arc<[(String, Glob)]>>);

impl ReadScope {
    /// Returns the set of the minions that match one of `globs`.
    fn of(globs: &[String]) -> Self {
        if globs.iter().any(|pattern| pattern == "*") {
            return Self(None);
        }

        let compile = |pattern: &String| (pattern.clone(), Glob::new(pattern));
        Self(Some(globs.iter().map(compile).collect()))
    }

    /// Returns whether the client may read the data of all minions.
    pub fn is_unrestricted(&self) -> bool {
        self.0.is_none()
    }

    /// Returns whether the client may read the data of `minion`.
    pub fn contains(&self, minion: &MinionId) -> bool {
        self.0
            .as_ref()
            .is_none_or(|patterns| patterns.iter().any(|(_, glob)| glob.matches(minion.as_str())))
    }
}

impl fmt::Display for ReadScope {
    /// Formats the scope as a comma-separated list of its globs, or as `all`.
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Some(patterns) = &self.0 else { return out.pad("all") };
        let texts: Vec<String> = patterns.iter().map(|(text, _)| text.clone()).collect();
        out.pad(or_none(&format_patterns(&texts)))
    }
}

/// Returns the globs of all `lists`, without repetitions.
fn join(lists: &[Vec<String>]) -> Vec<String> {
    union::distinct(lists.iter().flatten())
}

/// Joins patterns with commas, for a field of [`Denied`].
fn format_patterns(patterns: &[String]) -> String {
    patterns.join(", ")
}

/// Returns the joined `patterns` for a message, or `none` if there are none.
fn or_none(patterns: &str) -> &str {
    if patterns.is_empty() { "none" } else { patterns }
}

/// Returns whether `text` has no upper-case letters. Requiring this gives each token exactly one
/// spelling.
fn is_lowercase(text: &str) -> bool {
    !text.bytes().any(|byte| byte.is_ascii_uppercase())
}

/// A complete API token, consisting of a public id and a secret. `Debug` does not print the secret.
#[derive(Clone, PartialEq, Eq)]
pub struct ApiToken {
    /// The public id of the token.
    pub id: TokenId,
    secret: [u8; 32],
}

impl ApiToken {
    /// Creates a token from 40 unpredictable bytes: 8 for the id and 32 for the secret.
    pub fn from_random(random: [u8; 40]) -> Self {
        let mut id = [0; 8];
        let mut secret = [0; 32];
        id.copy_from_slice(&random[..8]);
        secret.copy_from_slice(&random[8..]);
        Self { id: TokenId(id), secret }
    }

    /// Returns the public key derived from the token, which the cluster stores instead of the
    /// token.
    ///
    /// The key can verify the token and signatures made with it ([`crate::access::proof`]), but
    /// cannot be used to create either.
    pub fn public_key(&self) -> PublicKey {
        public_key_of(&self.text())
    }

    /// Returns the token as the string that its owner stores, including the secret.
    pub fn text(&self) -> String {
        format!("{TOKEN_PREFIX}{}_{}", self.id, hex::encode(self.secret))
    }
}

impl fmt::Debug for ApiToken {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "ApiToken({}, …)", self.id)
    }
}

impl FromStr for ApiToken {
    type Err = AccessError;

    fn from_str(text: &str) -> Result<Self, AccessError> {
        let halves = text.strip_prefix(TOKEN_PREFIX).and_then(|rest| rest.split_once('_'));
        let (id, secret) = halves.ok_or(AccessError::Token)?;
        let id = id.parse().map_err(|_| AccessError::Token)?;
        let mut bytes = [0; 32];
        match hex::decode_to_slice(secret, &mut bytes) {
            Ok(()) if is_lowercase(secret) => Ok(Self { id, secret: bytes }),
            Ok(()) | Err(_) => Err(AccessError::Token),
        }
    }
}

/// Validates the name of an API token.
///
/// Fails unless `name` has 1 to [`NAME_BYTES_MAX`] characters, all from `a-z A-Z 0-9 . _ @ -`.
pub fn check_name(name: &str) -> Result<(), AccessError> {
    let allowed =
        |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'.' | b'_' | b'@' | b'-');
    let has_valid_length = (1..=NAME_BYTES_MAX).contains(&name.len());
    if has_valid_length && name.bytes().all(allowed) {
        Ok(())
    } else {
        Err(AccessError::Name(excerpt(name)))
    }
}

/// The caller on whose behalf a Raft command is proposed. The actor is stored with the command, so
/// that every replica makes the same authorization decision.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Actor {
    /// The name of the API token, or of the local user on the master's machine.
    pub name: String,
    /// The caller's role at the master that received the request. If `token` is set, the token's
    /// record in the replicated state takes precedence.
    pub role: Role,
    /// The id of the token that the caller presented. `None` if the master itself vouches for the
    /// caller, who used the master's Unix socket or its bootstrap token.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub token: Option<TokenId>,
}

/// The stored metadata of an API token. It contains neither the secret nor the key derived from it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct TokenRecord {
    /// The public id of the token.
    pub id: TokenId,
    /// The unique name of the token.
    pub name: String,
    /// The permissions of the token.
    #[serde(flatten)]
    pub grant: Grant,
    /// The cluster time at which the token was created.
    pub created: LogicalTime,
    /// The name of the user who created the token.
    pub created_by: String,
    /// The cluster time at which the token expires.
    pub expires: LogicalTime,
    /// The user for whom the token stands, as of the last sign-in. Absent for an ordinary token.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub identity: Option<Identity>,
}

#[cfg(test)]
mod cost_tests;
#[cfg(test)]
mod excess_tests;
#[cfg(test)]
mod rules_tests;
#[cfg(test)]
mod tests;
