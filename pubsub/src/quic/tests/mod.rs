//! Tests of QUIC that need the library itself.

mod congestion;
mod hostile;
mod panics;
