//! Schedules: what masters and minions share about running a function at set times.
//!
//! A [`Timing`] holds the keys that say when a schedule runs. Its [`Calendar`] computes the due
//! time of each occurrence. Both are pure: the caller passes the current time.

mod calendar;
mod moment;
mod timing;

pub use calendar::{Calendar, Due, TimingError};
pub use jiff::tz::TimeZone;
pub use timing::{Missed, Splay, TimeRange, Timing};
