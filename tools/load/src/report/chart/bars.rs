//! Horizontal bars, each made of parts: what an operation costs, and where.

use maud::html;

use super::SERIES_COLOURS;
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
    /// Returns HTML, which fits any width, unlike a drawing.
    pub(super) fn draw(&self) -> Option<String> {
        let drawable = |value: &f64| value.is_finite() && *value > 0.0;
        let total = |bar: &Bar| bar.values.iter().copied().filter(drawable).sum();
        let longest = self
            .bars
            .iter()
            .map(total)
            .filter(drawable)
            .reduce(f64::max)?;
        let bars = html! { @for bar in &self.bars {
            div.legend { (bar.name) ": " b { (self.unit.format(total(bar))) } }
            div.bar { @for (at, (name, value)) in self.parts.iter().zip(&bar.values).enumerate() {
                @if drawable(value) {
                    span.{ "b" (at % SERIES_COLOURS) } style=(format!("width: {:.2}%", (value / longest).min(1.0) * 100.0))
                        title={ (name) ": " (self.unit.format(*value)) } {}
                }
            } }
        } };
        Some(bars.into_string())
    }
}
