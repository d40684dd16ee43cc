//! The life cycle of masters: start-up, settings, membership, backup, recovery, monitoring, drills.

mod backup;
mod check_config;
mod drill;
mod membership;
mod monitoring;
mod recovery;
mod replacement;
mod restored_rules;
mod restored_webhooks;
mod rolling_restart;
mod settings;
mod signals;
mod startup;
mod upgrade;
