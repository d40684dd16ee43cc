//! Draws the graphs of host statistics.
//!
//! A [`Plot`] is a graph that has been laid out on a grid of points. The crate `plotters` chooses
//! the ticks of both axes and maps times and values to points. The web UI turns a plot into SVG,
//! which its style sheet colours, and [`terminal`] turns one into text.
//!
//! Graphs contain values and labels from minions. No value can make this crate panic, and no label
//! can send a control character to a terminal. All times are in UTC.

mod axis;
mod plot;
pub mod terminal;
mod units;

pub use axis::{Tick, format_time};
pub use plot::{Grid, Plot, PlottedMark, Point, Segment, time_of};
pub use units::format_value;
