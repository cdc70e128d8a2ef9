//! A grid of values over two settings, darker where there is more.

use super::axis::{Ruler, bounds};
use super::canvas::{INK, INVERSE, WIDE, heat, plot};
use crate::report::{Cell, Unit};

#[derive(Clone, Debug, PartialEq)]
pub struct HeatMap {
    pub title: String,
    /// Name and values of the horizontal setting.
    pub x: (String, Vec<String>),
    /// Name and values of the vertical setting.
    pub y: (String, Vec<String>),
    pub unit: Unit,
    /// Cells by row; `None` if nothing was measured.
    pub cells: Vec<Vec<Option<HeatCell>>>,
}

#[derive(Clone, Debug, PartialEq)]
pub struct HeatCell {
    /// Determines the colour.
    pub value: f64,
    /// Whether the value is a percentile of too few samples.
    pub lacks_samples: bool,
    /// Second line of the cell, for example a number of elections; may be empty.
    pub note: String,
}

const SHADES: u8 = 7;

impl HeatMap {
    pub(super) fn has_marks(&self) -> bool {
        let mut cells = self.cells.iter().flatten().flatten();
        cells.any(|cell| cell.lacks_samples)
    }

    pub(super) fn draw(&self) -> Option<String> {
        let values = self.cells.iter().flatten().flatten().map(|cell| cell.value);
        let (low, high) = bounds(values.filter(|value| value.is_finite()))?;
        let x = Ruler::columns(&self.x.0, self.x.1.iter());
        let y = Ruler::rows(&self.y.0, self.y.1.iter());
        // Even a single row is as high as the name of its axis is long.
        Some(plot(
            x,
            y,
            (WIDE, (88 * self.y.1.len()).max(264)),
            20,
            |canvas| {
                for (cells, y) in self.cells.iter().zip((0..).map(f64::from)) {
                    for (cell, x) in cells.iter().zip((0..).map(f64::from)) {
                        let Some(cell) = cell else {
                            canvas.text("-", (x, y), (0, 0), INK);
                            continue;
                        };
                        let shade = shade(cell.value, low, high);
                        canvas
                            .rectangle([(x - 0.495, y - 0.48), (x + 0.495, y + 0.48)], heat(shade));
                        let ink = if shade > SHADES / 2 { INVERSE } else { INK };
                        let up = if cell.note.is_empty() { 0 } else { -15 };
                        let shown = Cell::marked(self.unit.format(cell.value), cell.lacks_samples);
                        canvas.text(&shown.text, (x, y), (0, up), ink);
                        canvas.text(&cell.note, (x, y), (0, 15), ink);
                    }
                }
            },
        ))
    }
}

/// Chooses a colour: logarithmic if the values span more than one decade, else linear.
pub(super) fn shade(value: f64, low: f64, high: f64) -> u8 {
    let share = if low > 0.0 && high / low > 10.0 {
        (value / low).log(high / low)
    } else {
        (value - low) / (high - low)
    };
    // With equal bounds the share is NaN, which becomes zero.
    ((share * f64::from(SHADES)) as u8).min(SHADES - 1)
}
