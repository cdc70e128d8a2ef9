//! Horizontal bars, each made of parts: what an operation costs, and where.

use super::axis::Ruler;
use super::canvas::{INK, WIDE, plot, series};
use super::{Axis, Scale};
use crate::report::Unit;

#[derive(Clone, Debug, PartialEq)]
pub struct BarChart {
    pub title: String,
    pub unit: Unit,
    /// Names of the parts, one colour each.
    pub parts: Vec<String>,
    pub bars: Vec<Bar>,
}

#[derive(Clone, Debug, PartialEq)]
pub struct Bar {
    pub name: String,
    /// Size of each part, not negative.
    pub values: Vec<f64>,
}

impl BarChart {
    pub(super) fn draw(&self) -> Option<String> {
        let drawable = |value: &f64| value.is_finite() && *value > 0.0;
        let total = |bar: &Bar| bar.values.iter().copied().filter(drawable).sum();
        let axis = Axis::new("", self.unit, Scale::Linear);
        let x = Ruler::fit(&axis, self.bars.iter().map(total).filter(drawable))?;
        let y = Ruler::rows("", self.bars.iter().map(|bar| &bar.name));
        Some(plot(x, y, (WIDE, 52 * self.bars.len()), 140, |canvas| {
            for (bar, y) in self.bars.iter().zip((0..).map(f64::from)) {
                let mut end = 0.0;
                for (part, value) in bar.values.iter().enumerate() {
                    if drawable(value) {
                        canvas.rectangle([(end, y - 0.3), (end + value, y + 0.3)], series(part));
                        let name = self.parts.get(part).unwrap_or(&bar.name);
                        canvas.value(
                            (end + value / 2.0, y),
                            &format!("{name}: {}", self.unit.format(*value)),
                        );
                        end += value;
                    }
                }
                canvas.text(&self.unit.format(end), (end, y), (12, 0), INK);
            }
        }))
    }
}
