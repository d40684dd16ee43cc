//! Tests of the beacon runtime.
