//! Keeps the statistics of all hosts on a master.
