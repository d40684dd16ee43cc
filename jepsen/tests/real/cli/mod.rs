//! The operators' interfaces: the command line, the HTTP API and the web UI.

pub mod api;
mod automations;
mod demo;
mod events;
mod everyday;
mod imported;
mod orchestration_states;
mod orchestrations;
mod packages;
mod python_runners;
mod reactor;
mod recorded;
mod rules;
mod runners;
mod salt_differences;
mod salt_workflows;
mod stalls;
mod targets;
mod undo;
mod unix_socket;
mod web_actions;
mod web_ui;
mod web_ui_hosts;
