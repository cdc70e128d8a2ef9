//! Lines over two axes.
//!
//! Lines with the same colour and name, such as the five runs of one side, share an entry in the legend. A NaN
//! interrupts its line.

use super::axis::Ruler;
use super::canvas::{plot, series};
use super::{Axis, GREY, SERIES_COLOURS, Scale};
use crate::report::Unit;
use crate::report::pairs::distinct;

/// Entries of a legend.
pub const LINES_MAX: usize = 8;
/// Points of a line up to which each one is marked.
const MARKED_POINTS_MAX: usize = 8;
/// Series of dots that get their name in the chart.
const LABELS_MAX: usize = 4;

#[derive(Clone, Debug, PartialEq)]
pub struct LineChart {
    pub title: String,
    /// Says which percentiles have too few samples.
    pub note: Option<String>,
    /// Horizontal axis.
    pub x: Axis,
    /// Vertical axis.
    pub y: Axis,
    pub lines: Vec<Line>,
}

#[derive(Clone, Debug, PartialEq)]
pub struct Line {
    pub name: String,
    /// Index of the page's colour; repeats after [`SERIES_COLOURS`].
    pub colour: usize,
    pub stroke: Stroke,
    /// Points in the order in which they are joined.
    pub points: Vec<(f64, f64)>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stroke {
    Solid,
    /// Marks a series at another percentile.
    Dashed,
    /// Marks a value that was not measured, such as a bound. It has no dots.
    Mark,
    /// Marks single events, without a line. The name stands at the first one, if there is room.
    Dots,
}

impl Line {
    pub fn solid(name: String, colour: usize, points: Vec<(f64, f64)>) -> Line {
        Line {
            name,
            colour,
            stroke: Stroke::Solid,
            points,
        }
    }

    /// Creates a grey, straight line.
    pub fn mark(name: String, ends: [(f64, f64); 2]) -> Line {
        Line {
            stroke: Stroke::Mark,
            ..Line::solid(name, GREY, ends.to_vec())
        }
    }
}

impl LineChart {
    /// Creates a chart over the seconds of a run.
    pub fn over_time(title: String, y: Axis, lines: Vec<Line>) -> LineChart {
        LineChart {
            title,
            note: None,
            x: Axis::new("time", Unit::Seconds, Scale::Linear),
            y,
            lines,
        }
    }

    /// Returns the chart with only its marks and its highest lines; `None` if it has room for all.
    pub(super) fn limited(&self) -> Option<LineChart> {
        let mut lines = Vec::from_iter(&self.lines);
        let height = |line: &Line| match line.stroke {
            Stroke::Mark => f64::INFINITY,
            _ => line
                .points
                .iter()
                .fold(0.0, |highest, it| it.1.max(highest)),
        };
        lines.sort_by(|a, b| height(b).total_cmp(&height(a)));
        let names = distinct(lines.iter().map(|line| &line.name));
        let hidden = names.get(LINES_MAX..).filter(|it| !it.is_empty())?;
        let mut chart = self.clone();
        chart.lines.retain(|line| !hidden.contains(&&line.name));
        chart.title += &format!(" (the highest {LINES_MAX} of {} lines)", names.len());
        Some(chart)
    }

    pub(super) fn draw(&self, width: u32) -> Option<String> {
        let drawable =
            |point: &(f64, f64)| self.x.scale.accepts(point.0) && self.y.scale.accepts(point.1);
        let points = self
            .lines
            .iter()
            .flat_map(|line| &line.points)
            .copied()
            .filter(drawable);
        let x = Ruler::fit(&self.x, points.clone().map(|point| point.0))?;
        let y = Ruler::fit(&self.y, points.map(|point| point.1))?;
        Some(plot(x, y, (width, 420), 56, |canvas| {
            for (number, line) in self.lines.iter().enumerate() {
                let colour = series(line.colour);
                // The style sheet dashes lines of width 3. Plotters would write an element for each dash.
                let width = match line.stroke {
                    Stroke::Solid | Stroke::Dots => 4,
                    Stroke::Dashed | Stroke::Mark => 3,
                };
                for piece in line.points.split(|point| !drawable(point)) {
                    if line.stroke == Stroke::Dots {
                        piece
                            .iter()
                            .take(1)
                            .filter(|_| number < LABELS_MAX)
                            .for_each(|point| canvas.label(*point, &line.name, colour));
                    } else if piece.len() > 1 {
                        canvas.line(piece, colour, width);
                    }
                    for &(x, y) in piece.iter().filter(|_| line.stroke != Stroke::Mark) {
                        let text = format!(
                            "{}: {} at {}",
                            line.name,
                            self.y.format(y),
                            self.x.format(x)
                        );
                        canvas.value((x, y), &text);
                    }
                    let has_dots =
                        line.stroke != Stroke::Mark && line.points.len() <= MARKED_POINTS_MAX;
                    if piece.len() == 1 || has_dots || line.stroke == Stroke::Dots {
                        piece.iter().for_each(|point| canvas.dot(*point, colour));
                    }
                }
            }
        }))
    }

    pub(super) fn legend(&self) -> Vec<(&String, usize, Stroke)> {
        distinct(
            self.lines
                .iter()
                .map(|it| (&it.name, it.colour % SERIES_COLOURS, it.stroke)),
        )
    }
}
