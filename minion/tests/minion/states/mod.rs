//! Tests of state runs, both against recorded results of stock Salt and through the command line.

mod cases;
mod command;
mod grains;
mod limits;
mod masking;
mod options;
mod parallel;
mod settings;
mod shared_functions;
pub mod side;
