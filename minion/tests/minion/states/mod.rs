//! Tests of state runs, both against recorded results of stock Salt and through the command line.

mod cases;
mod command;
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
