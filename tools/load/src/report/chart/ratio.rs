//! Ratios of one side to the other, each with its median and spread, on a logarithmic axis around one.

use super::axis::{Ruler, bounds};
use super::canvas::{BAD, Canvas, GOOD, INK, SOFT, WIDE, plot};
use super::{Axis, Scale};
use crate::report::Unit;
use crate::result::Better;

pub(super) const COLOURS_NOTE: &str =
    "Green: the first side is better. Red: it is worse. Grey: within the noise.";

#[derive(Clone, Debug, PartialEq)]
pub struct RatioChart {
    pub title: String,
    pub rows: Vec<RatioRow>,
}

/// Ratios of one figure, one for each pair of runs.
#[derive(Clone, Debug, PartialEq)]
pub struct RatioRow {
    pub name: String,
    /// In the order of the pairs.
    pub ratios: Vec<f64>,
    pub median: f64,
    /// Whether a ratio below or above one is better.
    pub better: Better,
}

impl RatioChart {
    pub(super) fn draw(&self) -> Option<String> {
        let (low, high) = bounds(self.rows.iter().flat_map(RatioRow::drawable))?;
        // The axis always contains one.
        let axis = Axis::new("", Unit::Ratio, Scale::Log);
        let x = Ruler::fit(&axis, [low, high, 1.0].into_iter())?;
        let y = Ruler::rows("", self.rows.iter().map(|row| &row.name));
        Some(plot(x, y, (WIDE, 52 * self.rows.len()), 200, |canvas| {
            canvas.line(&[(1.0, f64::MIN), (1.0, f64::MAX)], SOFT, 2);
            for (index, row) in self.rows.iter().enumerate() {
                row.draw(canvas, index as f64);
            }
        }))
    }
}

impl RatioRow {
    fn drawable(&self) -> impl Iterator<Item = f64> {
        let ratios = self.ratios.iter().copied();
        ratios.filter(|ratio| Scale::Log.accepts(*ratio))
    }

    fn draw(&self, canvas: &Canvas<'_>, y: f64) {
        let write = |text: &str| canvas.text(text, (f64::MAX, y), (18, 0), INK);
        let spread = bounds(self.drawable()).filter(|_| Scale::Log.accepts(self.median));
        let Some((low, high)) = spread else {
            return write("not measured");
        };
        let colour = match self.better.verdict(&self.ratios) {
            Some(true) => GOOD,
            Some(false) => BAD,
            None => SOFT,
        };
        canvas.line(&[(low, y), (high, y)], SOFT, 2);
        for ratio in self.drawable() {
            canvas.dot((ratio, y), colour);
            canvas.value((ratio, y), &Unit::Ratio.format(ratio));
        }
        canvas.line(&[(self.median, y - 0.3), (self.median, y + 0.3)], colour, 8);
        write(&Unit::Ratio.format(self.median));
    }
}
