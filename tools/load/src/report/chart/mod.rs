//! Charts for reports, drawn by plotters as SVG.
//!
//! Owns the kinds of charts, their titles and their legends. Any number is accepted: a value that its axis cannot show
//! leaves a gap, and an empty chart says that it is empty. The page's style sheet sets the colours for light and dark.

mod axis;
mod bars;
mod canvas;
mod density;
mod heat;
mod line;
mod ratio;
mod strip;

pub use axis::{Axis, Scale};
pub use bars::{Bar, BarChart};
pub use density::{DensityCell, DensityMap};
pub use heat::{HeatCell, HeatMap};
pub use line::{LINES_MAX, Line, LineChart, Stroke};
pub use ratio::{RatioChart, RatioRow};
pub use strip::{Strip, StripChart};

use maud::{Html, html};

use super::MARK_NOTE;
use super::number::lacks_samples;

/// Colours of series before they repeat.
pub const SERIES_COLOURS: usize = 16;
/// The colour that stands for no series of its own.
pub const GREY: usize = 7;

#[derive(Clone, Debug, PartialEq)]
pub enum Chart {
    /// Lines over an axis: percentile curves, time series.
    Line(LineChart),
    /// Horizontal bars of parts: what something costs.
    Bars(BarChart),
    /// Ratios with their spread, around one.
    Ratios(RatioChart),
    /// All values of a few groups: failover times.
    Strips(StripChart),
    /// A grid of values: a sweep over two settings.
    Heat(HeatMap),
    /// Numbers of operations by time and latency.
    Density(DensityMap),
}

impl Chart {
    pub fn title(&self) -> &str {
        match self {
            Chart::Line(chart) => &chart.title,
            Chart::Bars(chart) => &chart.title,
            Chart::Ratios(chart) => &chart.title,
            Chart::Strips(chart) => &chart.title,
            Chart::Heat(chart) => &chart.title,
            Chart::Density(chart) => &chart.title,
        }
    }

    /// Draws the chart with its title and legend. A chart of lines takes half of the page if it `has_neighbour`.
    pub(super) fn to_html(&self, has_neighbour: bool) -> Html {
        if let Chart::Line(chart) = self
            && let Some(chart) = chart.limited()
        {
            return Chart::Line(chart).to_html(has_neighbour);
        }
        let (drawing, names) = match self {
            Chart::Line(chart) if has_neighbour => (chart.draw(canvas::NARROW), chart.legend()),
            Chart::Line(chart) => (chart.draw(canvas::WIDE), chart.legend()),
            Chart::Bars(chart) => {
                let parts = chart.parts.iter().zip(0..);
                let names = parts.map(|(name, colour)| (name, colour, Stroke::Solid));
                (chart.draw(), names.collect())
            }
            Chart::Ratios(chart) => (chart.draw(), Vec::new()),
            Chart::Strips(chart) => (chart.draw(), Vec::new()),
            Chart::Heat(chart) => (chart.draw(), Vec::new()),
            Chart::Density(chart) => (chart.draw(), Vec::new()),
        };
        let width = match self {
            Chart::Line(_) if has_neighbour => "half",
            Chart::Bars(_) => "bars",
            _ => "whole",
        };
        let for_phone = match self {
            Chart::Line(chart) if !has_neighbour => chart.draw(canvas::NARROW),
            _ => None,
        };
        let note = match self {
            Chart::Line(chart) => chart.note.clone(),
            Chart::Strips(chart) => chart.has_marks().then(|| MARK_NOTE.to_owned()),
            Chart::Heat(chart) => chart.has_marks().then(|| MARK_NOTE.to_owned()),
            Chart::Ratios(_) => Some(ratio::COLOURS_NOTE.to_owned()),
            Chart::Density(_) => Some(density::SHADES_NOTE.to_owned()),
            Chart::Bars(_) => None,
        };
        html! {
            figure.(width) {
                figcaption { (self.title()) }
                @if let Some(text) = note { div.legend { (text) } }
                @if let Some(svg) = drawing {
                    // The title already gives a single name.
                    @if names.len() > 1 { div.legend { @for entry in names { (legend_entry(entry)) } } }
                    // Plotters has escaped its texts.
                    div role="img" aria-label=(self.title()) tabindex=[(width == "whole").then_some(0)] { (Html::from_already_escaped(svg)) }
                    @if let Some(svg) = for_phone { div.phone role="img" aria-label=(self.title()) { (Html::from_already_escaped(svg)) } }
                } @else {
                    p.note { "No data to draw." }
                }
            }
        }
    }
}

/// Returns the note for a chart of percentiles with these numbers of samples; `None` if all have enough.
pub(crate) fn samples_note(percent: f64, samples: impl IntoIterator<Item = u64>) -> Option<String> {
    let samples = Vec::from_iter(samples.into_iter().filter(|count| *count > 0));
    let few = samples
        .iter()
        .filter(|count| lacks_samples(**count, percent / 100.0))
        .count();
    (few > 0).then(|| {
        format!(
            "Too few samples for {few} of {} p{percent} values.",
            samples.len()
        )
    })
}

/// Draws a name beside its colour.
fn legend_entry((name, colour, stroke): (&String, usize, Stroke)) -> Html {
    let is_dashed = matches!(stroke, Stroke::Dashed | Stroke::Mark);
    html! {
        span.key {
            span.swatch.{ "b" (colour % SERIES_COLOURS) }.dot[stroke == Stroke::Dots].dashed[is_dashed] {}
            (name)
        }
    }
}

#[cfg(test)]
mod tests;
