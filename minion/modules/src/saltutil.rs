//! The functions of `saltutil` that have nothing to do on this minion, and always return `true`.
//!
//! Each call loads its modules again, and a minion keeps no cache of finished jobs. The agent and
//! the state engine implement the rest of the module.

use super::Function;
use saltern_wire::Value;

pub(super) const FUNCTIONS: &[Function] = &[
    Function::immediate("saltutil.clear_job_cache", |_, _| Ok(Value::from(true).into())),
    Function::immediate("saltutil.refresh_matchers", |_, _| Ok(Value::from(true).into())),
    Function::immediate("saltutil.refresh_modules", |_, _| Ok(Value::from(true).into())),
];
