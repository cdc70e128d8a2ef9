//! Rows of text: with commas, in a frame, or in bare columns.

use crate::ctl::quoting::visible;

pub(crate) struct Table {
    titles: Vec<String>,
    /// Cells of each row, as many as there are titles.
    rows: Vec<Vec<String>>,
    has_names_first: bool,
}

impl Table {
    /// Creates a table. `titles` are separated by commas. Escapes control characters in the cells.
    pub(crate) fn new(titles: &str, rows: impl IntoIterator<Item = Vec<String>>) -> Table {
        let escape = |row: Vec<String>| row.iter().map(|cell| visible(cell)).collect();
        Table {
            titles: titles.split(", ").map(str::to_uppercase).collect(),
            rows: rows.into_iter().map(escape).collect(),
            has_names_first: false,
        }
    }

    /// Aligns the first column to the left.
    pub(crate) fn with_names_first(self) -> Table {
        Table {
            has_names_first: true,
            ..self
        }
    }

    pub(crate) fn with_commas(&self) -> String {
        self.rows.iter().map(|row| row.join(", ") + "\n").collect()
    }

    pub(crate) fn with_frame(&self) -> String {
        let widths = self.widths();
        let bars: Vec<_> = widths.iter().map(|width| "─".repeat(width + 2)).collect();
        let titles: Vec<_> = self
            .titles
            .iter()
            .zip(&widths)
            .map(|(title, width)| format!("{title:^width$}"))
            .collect();
        let mut text = format!("┌{}┐\n│ {} │\n", bars.join("┬"), titles.join(" │ "));
        if !self.rows.is_empty() {
            text += &format!("├{}┤\n", bars.join("┼"));
        }
        for row in &self.rows {
            text += &format!("│ {} │\n", self.aligned(row, &widths).join(" │ "));
        }
        text + &format!("└{}┘\n", bars.join("┴"))
    }

    pub(crate) fn bare(&self) -> String {
        let widths = self.widths();
        [&self.titles]
            .into_iter()
            .chain(&self.rows)
            .map(|row| self.aligned(row, &widths).join("  ") + "\n")
            .collect()
    }

    fn widths(&self) -> Vec<usize> {
        let width = |(column, title): (usize, &String)| {
            self.rows
                .iter()
                .map(|row| row[column].chars().count())
                .fold(title.len(), usize::max)
        };
        self.titles.iter().enumerate().map(width).collect()
    }

    fn aligned(&self, row: &[String], widths: &[usize]) -> Vec<String> {
        let cells = row.iter().map(|cell| cell.trim()).zip(widths).enumerate();
        cells
            .map(|(column, (cell, width))| match column {
                0 if self.has_names_first => format!("{cell:<width$}"),
                _ => format!("{cell:>width$}"),
            })
            .collect()
    }
}
