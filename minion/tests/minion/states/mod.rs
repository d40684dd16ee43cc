//! Tests of state runs, both against recorded results of stock Salt and through the command line.

mod arguments;
mod cases;
mod command;
mod disabled_modules;
mod faults;
mod functions;
mod grains;
mod leftovers;
mod limits;
mod masking;
mod options;
mod owed;
mod parallel;
mod settings;
mod shared_functions;
pub mod side;
mod undo_cases;
