//! All values of a few groups, with median and 99th percentile, for samples too small for a curve.

use super::Axis;
use super::axis::Ruler;
use super::canvas::{Canvas, INK, SOFT, WIDE, plot, series};
use crate::report::Cell;
use crate::report::number::{counted, lacks_samples};

#[derive(Clone, Debug, PartialEq)]
pub struct StripChart {
    pub title: String,
    pub axis: Axis,
    pub strips: Vec<Strip>,
}

#[derive(Clone, Debug, PartialEq)]
pub struct Strip {
    pub name: String,
    pub values: Vec<f64>,
}

impl StripChart {
    pub(super) fn has_marks(&self) -> bool {
        self.strips
            .iter()
            .any(|strip| lacks_samples(strip.values.len() as u64, 0.99))
    }

    pub(super) fn draw(&self) -> Option<String> {
        let values = self.strips.iter().flat_map(|strip| &strip.values);
        let x = Ruler::fit(&self.axis, values.copied())?;
        let y = Ruler::rows("", self.strips.iter().map(|strip| &strip.name));
        Some(plot(x, y, (WIDE, 124 * self.strips.len()), 172, |canvas| {
            (0..self.strips.len()).for_each(|row| self.draw_strip(canvas, row));
        }))
    }

    fn draw_strip(&self, canvas: &Canvas<'_>, row: usize) {
        let (values, y) = (&self.strips[row].values, row as f64);
        let drawable = |value: &f64| self.axis.scale.accepts(*value);
        let count = values.len() as u64;
        canvas.text(&counted(count, "value"), (f64::MIN, y), (-16, 30), SOFT);
        // Dots take turns in five lanes, so that equal values do not hide each other.
        let lanes = [-0.16, -0.08, 0.0, 0.08, 0.16].into_iter().cycle();
        for (value, lane) in values.iter().copied().filter(drawable).zip(lanes) {
            canvas.dot((value, y + lane), series(row));
            canvas.value((value, y + lane), &self.axis.format(value));
        }
        // The texts stand on the outer sides, because both marks may be close together.
        for (name, share, aside) in [("p50", 0.5, -8), ("p99", 0.99, 8)] {
            if let Some(value) = quantile(values, share).filter(drawable) {
                canvas.line(&[(value, y - 0.45), (value, y + 0.23)], INK, 4);
                let text = format!("{name} {}", self.axis.unit.format(value));
                let shown = Cell::marked(text, lacks_samples(count, share));
                canvas.text(&shown.text, (value, y), (aside, -42), INK);
            }
        }
    }
}

/// Returns the smallest value that at least `share` of all values do not exceed; `None` without values.
pub(crate) fn quantile(values: &[f64], share: f64) -> Option<f64> {
    let mut sorted: Vec<f64> = values.iter().copied().filter(|v| v.is_finite()).collect();
    sorted.sort_by(f64::total_cmp);
    let rank = (share * sorted.len() as f64).ceil() as usize;
    sorted.get(rank.saturating_sub(1)).copied()
}
