//! Tables for a terminal and for a page.
//!
//! Owns the alignment: names to the left, numbers to the right, columns as wide as their widest cell. A table is built
//! column by column, so that each heading stands beside its value.

use maud::{Html, html};

use super::{Block, Unit, line, number};
use crate::result::Summary;

/// Length up to which a cell of a page is never broken into lines.
const CELL_CHARACTERS_IN_ONE_LINE: usize = 56;
/// Length below which a name is not shortened to fit a screen.
const NAME_CHARACTERS_MIN: usize = 24;

#[derive(Clone, Debug, Default, PartialEq)]
pub struct Table {
    headings: Vec<Heading>,
    /// One cell for each heading.
    rows: Vec<Vec<Cell>>,
    /// Set if a summary must show all rows.
    stays_whole: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct Heading {
    name: String,
    /// Whether the column is aligned to the right.
    number: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Cell {
    pub text: String,
    /// Whether the figure is better than the compared one, if that is known. Colours the cell on a page.
    pub better: Option<bool>,
    /// Whether the text ends with the mark of a percentile that has too few samples.
    is_marked: bool,
}

impl Cell {
    pub fn compared(text: String, better: Option<bool>) -> Cell {
        Cell {
            better,
            ..text.into()
        }
    }

    /// Adds the mark of a percentile with too few samples, if it `lacks_samples`.
    pub fn marked(mut text: String, lacks_samples: bool) -> Cell {
        if lacks_samples {
            text.push('*');
        }
        Cell {
            text,
            better: None,
            is_marked: lacks_samples,
        }
    }
}

impl From<String> for Cell {
    fn from(text: String) -> Cell {
        Cell::marked(text, false)
    }
}

impl From<&str> for Cell {
    fn from(text: &str) -> Cell {
        text.to_owned().into()
    }
}

/// Table under construction, with one row for each item.
pub struct Columns<'a, T> {
    items: &'a [T],
    table: Table,
}

impl<'a, T> Columns<'a, T> {
    /// Adds a column that is aligned to the left.
    pub fn name<C: Into<Cell>>(self, name: &str, of: impl Fn(&'a T) -> C) -> Self {
        self.column(name, false, of)
    }

    /// Adds a column that is aligned to the right.
    pub fn number<C: Into<Cell>>(self, name: &str, of: impl Fn(&'a T) -> C) -> Self {
        self.column(name, true, of)
    }

    /// Adds a column of whole numbers; `None` is shown as `-`.
    pub fn count<N: Into<Option<u64>>>(self, name: &str, of: impl Fn(&'a T) -> N) -> Self {
        self.number(name, |item| {
            of(item).into().map_or("-".into(), number::whole)
        })
    }

    /// Adds a column of nanoseconds; `None` is shown as `-`.
    pub fn time<N: Into<Option<u64>>>(self, name: &str, of: impl Fn(&'a T) -> N) -> Self {
        self.number(name, |item| {
            of(item).into().map_or("-".into(), number::time)
        })
    }

    /// Adds the column of a percentile. `of` returns its nanoseconds and the number of samples.
    pub fn percentile(self, percent: f64, of: impl Fn(&'a T) -> (u64, u64)) -> Self {
        self.number(&format!("p{percent}"), |item| match of(item) {
            (_, 0) => "-".into(),
            (ns, count) => Cell::marked(
                number::time(ns),
                number::lacks_samples(count, percent / 100.0),
            ),
        })
    }

    /// Adds the columns of those percentiles of a summary that are in `percents`, and that of its maximum.
    pub fn latencies(mut self, percents: &[f64], of: impl Fn(&'a T) -> Summary) -> Self {
        for (at, percent) in [50.0, 90.0, 99.0, 99.9].into_iter().enumerate() {
            let pick = |it: Summary| ([it.p50_ns, it.p90_ns, it.p99_ns, it.p999_ns][at], it.count);
            if percents.contains(&percent) {
                self = self.percentile(percent, |item| pick(of(item)));
            }
        }
        // Without a success or a timeout there is no latency; zero would be wrong.
        self.time("max", |item| {
            Some(of(item)).filter(|it| it.count > 0).map(|it| it.max_ns)
        })
    }

    /// Adds a column of figures with a unit; NaN is shown as `-`.
    pub fn figure(self, name: &str, unit: Unit, of: impl Fn(&'a T) -> f64) -> Self {
        self.number(name, |item| unit.format(of(item)))
    }

    /// Marks rows that make sense only together.
    pub(crate) fn whole(mut self) -> Self {
        self.table.stays_whole = true;
        self
    }

    pub fn block(self) -> Block {
        Block::Table(self.table)
    }

    fn column<C: Into<Cell>>(mut self, name: &str, number: bool, of: impl Fn(&'a T) -> C) -> Self {
        let name = name.to_owned();
        self.table.headings.push(Heading { name, number });
        for (row, item) in self.table.rows.iter_mut().zip(self.items) {
            row.push(of(item).into());
        }
        self
    }
}

impl Table {
    /// Begins a table with one row for each item.
    pub fn of<T>(items: &[T]) -> Columns<'_, T> {
        let table = Table {
            rows: vec![Vec::new(); items.len()],
            ..Table::default()
        };
        Columns { items, table }
    }

    pub(super) fn has_marks(&self) -> bool {
        self.rows.iter().flatten().any(|cell| cell.is_marked)
    }

    /// Returns aligned lines, each with a line end.
    pub(super) fn to_text(&self) -> String {
        let mut lines = vec![String::new(); self.rows.len() + 1];
        for (at, heading) in self.headings.iter().enumerate() {
            let cells = self.rows.iter().map(|row| &row[at].text);
            let texts = [&heading.name].into_iter().chain(cells);
            let width = texts.clone().map(|text| text.chars().count()).max();
            let width = width.unwrap_or(0);
            for (line, text) in lines.iter_mut().zip(texts) {
                line.push_str(&match heading.number {
                    true => format!("{text:>width$}  "),
                    false => format!("{text:width$}  "),
                });
            }
        }
        lines.iter().map(|text| line(text.trim_end())).collect()
    }

    /// Returns the text of the first rows. If it exceeds `columns_max`, the widest column of names is shortened.
    pub(super) fn cut(&self, rows_max: usize, columns_max: usize) -> String {
        let mut table = self.clone();
        // The line about missing rows takes the room of one.
        if self.rows.len() > rows_max + 1 && !self.stays_whole {
            table.rows.truncate(rows_max);
        }
        let width = table
            .to_text()
            .lines()
            .map(|line| line.chars().count())
            .max();
        let excess = width.unwrap_or(0).saturating_sub(columns_max);
        let names = (0..table.headings.len()).filter(|at| !table.headings[*at].number);
        let cells = names.flat_map(|at| table.rows.iter().map(move |row| (&row[at].text, at)));
        if let Some((widest, at)) = cells.map(|(text, at)| (text.chars().count(), at)).max() {
            let room = widest.saturating_sub(excess).max(NAME_CHARACTERS_MIN);
            for text in table.rows.iter_mut().map(|row| &mut row[at].text) {
                if text.chars().count() > room {
                    // Prefixes differ at their ends.
                    let tail = text
                        .split_inclusive('/')
                        .next_back()
                        .filter(|_| text.ends_with('/'))
                        .unwrap_or("");
                    let tail = String::from_iter(tail.chars().take(room / 2));
                    *text = String::from_iter(text.chars().take(room - 3 - tail.chars().count()))
                        + "..."
                        + &tail;
                }
            }
        }
        match self.rows.len() - table.rows.len() {
            0 => table.to_text(),
            more => format!("{}and {more} more rows\n", table.to_text()),
        }
    }

    pub(super) fn to_html(&self) -> Html {
        let align = |heading: &Heading| if heading.number { "number" } else { "name" };
        let data = |cell: &Cell, heading: &Heading| {
            let is_long = cell.text.chars().count() > CELL_CHARACTERS_IN_ONE_LINE;
            let [good, bad] = [true, false].map(|better| cell.better == Some(better));
            html! { td.(align(heading)).good[good].bad[bad].long[is_long] data-name=(heading.name) { (cell.text) } }
        };
        html! {
            // A wide table scrolls inside the page, also by keyboard. On a phone, its cells wrap, each with its heading.
            div.wide.many[self.headings.len() > 3] tabindex="0" { table {
                thead { tr { @for it in &self.headings { th.(align(it)) scope="col" { (it.name) } } } }
                tbody { @for row in &self.rows {
                    tr { @for (cell, heading) in row.iter().zip(&self.headings) { (data(cell, heading)) } } "\n"
                } }
            } }
        }
    }
}
