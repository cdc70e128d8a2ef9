//! Numbers of values by two axes, darker where there are more: latency over time.

use std::ops::Range;

use super::Axis;
use super::axis::{Ruler, bounds};
use super::canvas::{WIDE, heat, plot};
use super::heat::shade;
use crate::report::number::counted;

#[derive(Clone, Debug, PartialEq)]
pub struct DensityMap {
    pub title: String,
    pub x: Axis,
    pub y: Axis,
    pub cells: Vec<DensityCell>,
}

#[derive(Clone, Debug, PartialEq)]
pub struct DensityCell {
    pub x: Range<f64>,
    pub y: Range<f64>,
    /// Above zero.
    pub count: u64,
}

pub(super) const SHADES_NOTE: &str =
    "A stronger colour stands for more operations, on a logarithmic scale.";

impl DensityMap {
    pub(super) fn draw(&self) -> Option<String> {
        let cells = || self.cells.iter();
        let (_, highest) = bounds(cells().map(|cell| cell.count as f64))?;
        let x = Ruler::fit(&self.x, cells().flat_map(|cell| [cell.x.start, cell.x.end]))?;
        let y = Ruler::fit(&self.y, cells().flat_map(|cell| [cell.y.start, cell.y.end]))?;
        Some(plot(x, y, (WIDE, 420), 56, |canvas| {
            for DensityCell { x, y, count } in cells() {
                // The weakest shade would hide a single slow operation.
                let shade = shade(*count as f64, 1.0, highest).max(1);
                canvas.rectangle([(x.start, y.start), (x.end, y.end)], heat(shade));
                let [low, high] = [y.start, y.end].map(|value| self.y.format(value));
                let text = format!("{} of {low} to {high}", counted(*count, "operation"));
                canvas.value((x.start.midpoint(x.end), y.start.midpoint(y.end)), &text);
            }
        }))
    }
}
