//! Presentation of results: text, HTML with charts, CSV, and HdrHistogram's interval log.
//!
//! A [`Report`] is a list of sections with text, tables and charts. Runs become a report in [`runs`] and [`pairs`];
//! other results use the same parts. Summary, text and HTML are renderings of one report, so they cannot disagree. Must
//! never measure, and never put a text from outside into HTML unescaped: maud escapes it, or plotters in charts.

pub mod chart;
pub mod csv;
pub mod hlog;
mod html;
pub mod number;
pub mod pairs;
pub mod runs;
mod screen;
pub mod table;

use std::fmt::Display;

pub use chart::Chart;
pub use number::Unit;
pub use table::{Cell, Columns, Table};

const MARK_NOTE: &str = "* Too few samples: p50 needs 6 operations or trials in a run, p90 needs 30, and p99 and p99.9 need 5,000.";

/// Result for people, rendered as text or as a page.
#[derive(Clone, Debug, PartialEq)]
pub struct Report {
    pub title: String,
    pub sections: Vec<Section>,
}

/// Part of a report under one heading.
#[derive(Clone, Debug, PartialEq)]
pub struct Section {
    /// Heading; empty for the first section.
    pub heading: String,
    pub blocks: Vec<Block>,
    /// Whether the section is part of the summary.
    pub leads: bool,
}

#[derive(Clone, Debug, PartialEq)]
pub enum Block {
    /// Result in one sentence.
    Headline(String),
    Text(String),
    /// Reason for doubt about the figures, such as a failed check.
    Warning(String),
    /// Warning about a run that has ended early.
    Partial(String),
    /// Output of another program, line by line.
    Verbatim(String),
    Facts(Facts),
    Table(Table),
    /// Chart; left out in text.
    Chart(Chart),
}

/// Names and values, in order. Empty values are not shown.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Facts(pub Vec<(String, String)>);

impl Facts {
    pub fn add(&mut self, name: &str, value: impl Display) {
        self.0.push((name.to_owned(), value.to_string()));
    }

    pub fn add_all<'a>(&mut self, facts: impl IntoIterator<Item = (&'a String, &'a String)>) {
        for (name, value) in facts {
            self.add(name, value);
        }
    }

    fn shown(&self) -> impl Iterator<Item = &(String, String)> {
        self.0.iter().filter(|(_, value)| !value.is_empty())
    }
}

impl Report {
    /// Creates a report without sections.
    pub fn new(title: impl Into<String>) -> Report {
        Report {
            title: title.into(),
            sections: Vec::new(),
        }
    }

    /// Adds a section of details, unless it is empty.
    pub fn push(&mut self, heading: impl Into<String>, blocks: Vec<Block>) {
        self.add(heading.into(), blocks, false);
    }

    /// Adds a section that is also part of the summary, unless it is empty.
    pub fn lead(&mut self, heading: impl Into<String>, blocks: Vec<Block>) {
        self.add(heading.into(), blocks, true);
    }

    pub(crate) fn add(&mut self, heading: String, mut blocks: Vec<Block>, leads: bool) {
        // Blocks that come from another report bring its note.
        blocks.retain(|block| !matches!(block, Block::Text(text) if text == MARK_NOTE));
        let has_marks = |block: &Block| matches!(block, Block::Table(table) if table.has_marks());
        let mut shown = self
            .sections
            .iter()
            .filter(|section| leads && section.leads);
        if !shown.any(|section| section.blocks.iter().any(has_marks))
            && let Some(at) = blocks.iter().position(has_marks)
        {
            blocks.insert(at + 1, Block::Text(MARK_NOTE.to_owned()));
        }
        if !blocks.is_empty() {
            self.sections.push(Section {
                heading,
                blocks,
                leads,
            });
        }
    }

    /// Takes these sections out of the summary in turn, until it fits the screen without cut tables.
    pub(crate) fn make_room(&mut self, headings: &[&str]) {
        for heading in headings {
            if !screen::fits(self, screen::LINES_MAX)
                && let Some(section) = self
                    .sections
                    .iter_mut()
                    .find(|section| section.heading == *heading)
            {
                section.leads = false;
            }
        }
    }

    /// Renders the leading sections for one screen of a terminal.
    pub fn to_summary(&self) -> String {
        screen::summary(self)
    }

    /// Renders all sections as text, without charts: their figures are in tables.
    pub fn to_text(&self) -> String {
        let mut text = line(&self.title);
        for section in &self.sections {
            let blocks: Vec<String> = section.blocks.iter().filter_map(block_text).collect();
            if blocks.is_empty() {
                continue;
            }
            text.push('\n');
            if !section.heading.is_empty() {
                text.push_str(&line(&section.heading));
            }
            text.push_str(&blocks.join("\n"));
        }
        text
    }

    /// Renders one self-contained HTML page.
    pub fn to_html(&self) -> String {
        html::page(self)
    }
}

/// Renders a block as text; `None` for a chart.
fn block_text(block: &Block) -> Option<String> {
    Some(match block {
        Block::Headline(paragraph) | Block::Text(paragraph) => line(paragraph),
        Block::Warning(warning) | Block::Partial(warning) => line(&format!("!! {warning}")),
        Block::Verbatim(text) => text.lines().map(line).collect(),
        Block::Facts(facts) => {
            let width = facts.shown().map(|(name, _)| name.chars().count()).max();
            let width = width.unwrap_or(0);
            let fact = |(name, value): &(String, String)| line(&format!("{name:width$}  {value}"));
            facts.shown().map(fact).collect()
        }
        Block::Table(table) => table.to_text(),
        Block::Chart(_) => return None,
    })
}

/// Returns `text` as one line. Control characters of a server's message must not reach the terminal.
fn line(text: &str) -> String {
    text.replace(char::is_control, "\u{fffd}") + "\n"
}

#[cfg(test)]
mod tests;
