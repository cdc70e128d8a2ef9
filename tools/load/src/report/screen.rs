//! Summary of a report that fits one screen of a terminal.
//!
//! Shows the leading sections. Paragraphs are wrapped, and long tables and lists of warnings are cut. Must never cut
//! anything without saying so, and never cut the headline.

use super::{Block, Report, Section, block_text, line};

/// Size of the screen. Three of its 30 lines are left for the caller's hint and the prompt.
pub(super) const LINES_MAX: usize = 27;
const COLUMNS_MAX: usize = 120;
/// Limit of warnings. The first ones tell the cause, and must leave room for the figures.
const WARNINGS_MAX: usize = 4;
/// Units, which stay on the line of their number.
const UNITS: [&str; 5] = ["ns", "us", "ms", "s", "%"];

pub(super) fn summary(report: &Report) -> String {
    let rows_max = (1..=LINES_MAX).rfind(|rows_max| fits(report, *rows_max));
    with_rows(report, rows_max.unwrap_or(1))
}

pub(super) fn fits(report: &Report, rows_max: usize) -> bool {
    with_rows(report, rows_max).lines().count() <= LINES_MAX
}

/// Renders the leading sections with at most `rows_max` rows in each table.
fn with_rows(report: &Report, rows_max: usize) -> String {
    let mut text = wrapped(&report.title, "");
    for section in report.sections.iter().filter(|section| section.leads) {
        text.push('\n');
        if !section.heading.is_empty() {
            text.push_str(&line(&section.heading));
        }
        text.push_str(&blocks(section, rows_max).join("\n"));
    }
    text
}

fn blocks(section: &Section, rows_max: usize) -> Vec<String> {
    let is_warning = |block: &Block| matches!(block, Block::Warning(_) | Block::Partial(_));
    let groups = section
        .blocks
        .chunk_by(|a, b| is_warning(a) && is_warning(b));
    let group = |blocks: &[Block]| {
        let (shown, rest) = blocks.split_at(blocks.len().min(rows_max).min(WARNINGS_MAX));
        let texts = shown.iter().filter_map(|block| match block {
            Block::Headline(text) | Block::Text(text) => Some(wrapped(text, "")),
            Block::Warning(text) | Block::Partial(text) => Some(wrapped(text, "!! ")),
            Block::Table(table) => Some(table.cut(rows_max, COLUMNS_MAX)),
            Block::Verbatim(_) | Block::Facts(_) | Block::Chart(_) => block_text(block),
        });
        let more = (!rest.is_empty()).then(|| format!("!! and {} more\n", rest.len()));
        texts.chain(more).collect::<String>()
    };
    groups.map(group).filter(|text| !text.is_empty()).collect()
}

/// Breaks a paragraph between words. Further lines are indented by the length of `mark`.
fn wrapped(paragraph: &str, mark: &str) -> String {
    let mut lines: Vec<String> = Vec::new();
    let words: Vec<&str> = paragraph.split(' ').collect();
    let is_unit = |word: &str| UNITS.contains(&word.trim_end_matches([',', ';', '.']));
    for word in words.chunk_by(|_, next| is_unit(next)) {
        let word = &word.join(" ");
        match lines.last_mut() {
            Some(last) if last.chars().count() + word.chars().count() < COLUMNS_MAX => {
                last.push(' ');
                last.push_str(word);
            }
            Some(_) => lines.push(" ".repeat(mark.len()) + word),
            None => lines.push(format!("{mark}{word}")),
        }
    }
    lines.iter().map(|text| line(text)).collect()
}
