//! Generates the reference pages in `ops/docs/reference` from the definitions in the code, and
//! checks that everything on those pages has a description.
//!
//! Each module renders one page or one group of pages. Its test fails if the committed page differs
//! from the rendered text. To rewrite the pages, run these tests with `UPDATE_GOLDENFILES=1`.

mod alerts;
mod api;
mod commands;
mod configuration;
mod events;
mod exit_codes;
mod functions;
mod markdown;
mod metrics;
mod page;
mod runners;
mod salt_keys;
mod salt_suite;
mod settings;
mod site;
