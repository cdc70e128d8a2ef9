//! Axes: the range that plotters gets for some values, and the texts of its ticks.
//!
//! Plotters loops or panics on infinite ranges, and on logarithmic ranges that reach zero. All ranges are therefore
//! made here, from values that [`Scale::accepts`].

use std::ops::Range;

use plotters::coord::ranged1d::{KeyPointHint, NoDefaultFormatting, ValueFormatter};
use plotters::coord::types::RangedCoordf64;
use plotters::prelude::{IntoLogRange, LogCoord, Ranged};

use super::canvas::CHARACTER_WIDTH;
use crate::report::Unit;

/// Spacing of values on an axis.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scale {
    /// Linear, from zero.
    Linear,
    /// Logarithmic; values of zero and less are not drawn.
    Log,
    /// Shares from 0 to below 1, by their number of nines.
    Nines,
}

impl Scale {
    /// Returns whether a value can be drawn. The limits are far beyond any measurement.
    pub(super) fn accepts(self, value: f64) -> bool {
        match self {
            Scale::Linear => value.abs() <= 1e18,
            Scale::Log => (1e-12..=1e18).contains(&value),
            Scale::Nines => (0.0..=1.0 - 1e-12).contains(&value),
        }
    }
}

#[derive(Clone, Debug, PartialEq)]
pub struct Axis {
    pub name: String,
    /// Unit of the tick values; [`Scale::Nines`] writes percent.
    pub unit: Unit,
    pub scale: Scale,
}

impl Axis {
    /// Formats any value of the axis, more exactly than a tick.
    pub(in crate::report) fn format(&self, value: f64) -> String {
        match self.scale {
            Scale::Nines => {
                let decimals = -(1.0 - value).log10() as usize;
                format!("{:.decimals$}%", value * 100.0)
            }
            Scale::Linear | Scale::Log => self.unit.format(value),
        }
    }

    pub fn new(name: impl Into<String>, unit: Unit, scale: Scale) -> Axis {
        Axis {
            name: name.into(),
            unit,
            scale,
        }
    }
}

/// Axis with its range and ticks: a single coordinate type for plotters, whatever the scale.
#[derive(Clone)]
pub(super) struct Ruler {
    pub(super) name: String,
    pub(super) ticks: Vec<(f64, String)>,
    /// Whether the ticks have grid lines.
    pub(super) grid: bool,
    range: Range<f64>,
    scale: Scale,
}

const TICKS_MAX: usize = 8;

/// Limit for names of rows, which take their room from the drawing.
const NAME_CHARACTERS_MAX: usize = 44;

impl Ruler {
    /// Fits an axis around values; `None` if no value can be drawn.
    pub(super) fn fit(axis: &Axis, values: impl Iterator<Item = f64>) -> Option<Ruler> {
        let (low, high) = bounds(values.filter(|value| axis.scale.accepts(*value)))?;
        let range = match axis.scale {
            Scale::Linear => low.min(0.0)..if high > 1e-12 { high * 1.04 } else { 1.0 },
            Scale::Log => low / 1.1..high * 1.1,
            Scale::Nines => 0.0..high.max(0.991),
        };
        let ticks = match axis.scale {
            Scale::Linear => RangedCoordf64::from(range.clone()).key_points(TICKS_MAX),
            Scale::Log => log_ticks(range.clone()),
            Scale::Nines => [nines(range.clone()).key_points(TICKS_MAX), vec![0.5]].concat(),
        };
        let tick = |value: f64| match axis.scale {
            Scale::Nines => (value, percent(value)),
            _ => (value, axis.unit.format_round(value)),
        };
        let is_possible = |value: &f64| axis.unit != Unit::Count || value.fract() == 0.0;
        let ticks = ticks.into_iter().filter(is_possible).map(tick).collect();
        Some(Ruler {
            name: axis.name.clone(),
            ticks,
            grid: true,
            range,
            scale: axis.scale,
        })
    }

    /// Removes the ticks whose texts would overlap on an axis of `length`. Named columns keep all of them.
    pub(super) fn thin(&mut self, length: u32) {
        if !self.grid {
            return;
        }
        let mut ticks = std::mem::take(&mut self.ticks);
        ticks.sort_by(|a, b| a.0.total_cmp(&b.0));
        // The median matters more than the zero beside it.
        if self.scale == Scale::Nines {
            ticks.reverse();
        }
        let place = |tick: &(f64, String)| self.map(&tick.0, (0, length as i32));
        let overlap = |a: &(f64, String), b: &(f64, String)| {
            let characters = (a.1.chars().count() + b.1.chars().count()) as u32;
            place(a).abs_diff(place(b)) < (characters + 2) * CHARACTER_WIDTH / 2
        };
        // A linear axis keeps equal steps.
        while self.scale == Scale::Linear && ticks.windows(2).any(|two| overlap(&two[0], &two[1])) {
            ticks = ticks.into_iter().step_by(2).collect();
        }
        ticks.dedup_by(|next, kept| overlap(next, kept));
        self.ticks = ticks;
    }

    /// Makes named columns from the left. Column `n` has its middle at `n`.
    pub(super) fn columns<'a>(name: &str, names: impl Iterator<Item = &'a String>) -> Ruler {
        let ticks: Vec<_> = (0..)
            .map(f64::from)
            .zip(names.map(|name| shortened(name)))
            .collect();
        let range = -0.5..ticks.len().max(1) as f64 - 0.5;
        Ruler {
            name: name.to_owned(),
            ticks,
            grid: false,
            range,
            scale: Scale::Linear,
        }
    }

    /// Makes named rows from the top. Row `n` has its middle at `n`.
    pub(super) fn rows<'a>(name: &str, names: impl Iterator<Item = &'a String>) -> Ruler {
        let ruler = Ruler::columns(name, names);
        Ruler {
            range: ruler.range.end..ruler.range.start,
            ..ruler
        }
    }
}

impl Ranged for Ruler {
    type FormatOption = NoDefaultFormatting;
    type ValueType = f64;

    fn map(&self, value: &f64, pixels: (i32, i32)) -> i32 {
        // Plotters overflows on values far outside the range.
        let Range { start, end } = self.range;
        let value = value.clamp(start.min(end), start.max(end));
        match self.scale {
            Scale::Linear => RangedCoordf64::from(start..end).map(&value, pixels),
            Scale::Log => LogCoord::from((start..end).log_scale()).map(&value, pixels),
            Scale::Nines => nines(start..end).map(&value, pixels),
        }
    }

    fn key_points<Hint: KeyPointHint>(&self, hint: Hint) -> Vec<f64> {
        let ticks = self.ticks.iter().map(|tick| tick.0);
        ticks.take(hint.max_num_points()).collect()
    }

    fn range(&self) -> Range<f64> {
        self.range.clone()
    }
}

impl ValueFormatter<f64> for Ruler {
    fn format_ext(&self, value: &f64) -> String {
        let tick = self.ticks.iter().find(|tick| tick.0 == *value);
        tick.map(|tick| tick.1.clone()).unwrap_or_default()
    }
}

/// Returns the lowest and the highest value.
pub(super) fn bounds(values: impl Iterator<Item = f64>) -> Option<(f64, f64)> {
    values
        .map(|value| (value, value))
        .reduce(|a, b| (a.0.min(b.0), a.1.max(b.1)))
}

/// Makes a scale that is logarithmic in the distance from one.
fn nines(range: Range<f64>) -> LogCoord<f64> {
    range.log_scale().zero_point(1.0).into()
}

/// Plotters marks powers of ten, too few on a short axis. Such an axis gets linear ticks, or 2 and 5 as well.
fn log_ticks(range: Range<f64>) -> Vec<f64> {
    let multiples = |factor: f64| {
        let log = LogCoord::from((range.start / factor..range.end / factor).log_scale());
        log.key_points(TICKS_MAX)
            .into_iter()
            .map(move |power| power * factor)
    };
    match range.end / range.start {
        ..8.0 => RangedCoordf64::from(range).key_points(TICKS_MAX - 2),
        8.0..1e3 => [1.0, 2.0, 5.0].into_iter().flat_map(multiples).collect(),
        _ => multiples(1.0).collect(),
    }
}

fn shortened(name: &str) -> String {
    match name.char_indices().nth(NAME_CHARACTERS_MAX) {
        Some((end, _)) => format!("{}…", &name[..end]),
        None => name.to_owned(),
    }
}

/// Formats `99.9%`, with as many digits as the share has nines.
fn percent(share: f64) -> String {
    let nines = -(1.0 - share).log10();
    let decimals = (nines.round() as usize).saturating_sub(2);
    format!("{:.decimals$}%", share.abs() * 100.0)
}
