//! Drives the cluster's automations, and runs runner and wheel functions.
