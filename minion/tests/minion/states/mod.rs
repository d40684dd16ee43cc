//! State runs: against the recorded answers of stock Salt, and as an operator meets them.

mod cases;
mod command;
mod masking;
pub mod side;
