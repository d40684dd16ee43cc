//! The tests that are too slow for every commit.

mod pam;
mod recording;
