//! Draws time series, as SVG for the web UI and as text for the terminal.
