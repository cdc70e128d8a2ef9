//! Report as one HTML page without network or script, light or dark as the reader's system. It is also well-formed XML.

use maud::{DOCTYPE, Html, html};

use super::{Block, Chart, Report, Section};

const STYLE: &str = include_str!("style.css");
/// Sections that follow the result openly. The others are folded.
const OPEN_SECTIONS_MAX: usize = 8;
/// With this policy the page can load nothing, whatever it contains. maud would not close these elements for XML.
const META: &str = r#"<meta charset="utf-8"/>
<meta name="viewport" content="width=device-width, initial-scale=1"/>
<meta http-equiv="Content-Security-Policy" content="default-src 'none'; style-src 'unsafe-inline'"/>"#;

pub(super) fn page(report: &Report) -> String {
    let page = html! {
        (DOCTYPE)
        html lang="en" {
            head { (Html::from_already_escaped_const(META)) title { (report.title) } style { (Html::from_already_escaped_const(STYLE)) } }
            body { main { h1 { (report.title) } @for (at, each) in report.sections.iter().enumerate() { (section(each, at)) } } }
        }
    };
    permitted(page) + "\n"
}

/// Replaces control characters, which HTML and XML forbid even when escaped.
pub(super) fn permitted(markup: Html) -> String {
    let is_forbidden = |c: char| {
        c.is_control() && !matches!(c, '\t' | '\n') || matches!(c, '\u{fffe}' | '\u{ffff}')
    };
    markup.into_string().replace(is_forbidden, "\u{fffd}")
}

fn section(section: &Section, number: usize) -> Html {
    let has_lines = |block: &Block| matches!(block, Block::Chart(Chart::Line(_)));
    let heading = html! { @if !section.heading.is_empty() { h2 { (section.heading) } } };
    let blocks = html! {
        @for group in section.blocks.chunk_by(|a, b| has_lines(a) && has_lines(b)) {
            @if let [only] = group { (block(only, false)) } @else { div.halves { @for each in group { (block(each, true)) } } }
            "\n"
        }
    };
    match number <= OPEN_SECTIONS_MAX {
        true => html! { section { (heading) (blocks) } },
        false => html! { details { summary { (heading) } (blocks) } },
    }
}

fn block(block: &Block, has_neighbour: bool) -> Html {
    match block {
        Block::Headline(text) => html! { p.headline { (with_commands(text)) } },
        Block::Text(text) => html! { p { (with_commands(text)) } },
        Block::Warning(text) | Block::Partial(text) => html! { p.warning role="alert" { (text) } },
        Block::Verbatim(text) => html! { pre { (text) } },
        Block::Facts(facts) => html! {
            dl { @for (name, value) in facts.shown() { dt { (name) } dd { (value) } } }
        },
        Block::Table(table) => table.to_html(),
        Block::Chart(chart) => chart.to_html(has_neighbour),
    }
}

/// Sets each command between backticks apart, so that one click selects it.
fn with_commands(mut text: &str) -> Html {
    let mut done = String::new();
    while let Some((before, rest)) = text.split_once('`')
        && let Some((command, after)) = rest.split_once('`')
    {
        done += &html! { (before) code { (command) } }.into_string();
        text = after;
    }
    html! { (Html::from_already_escaped(done)) (text) }
}
