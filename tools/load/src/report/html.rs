//! Report as one HTML page without network or script, light or dark as the reader's system.

use super::markup::Element;
use super::{Block, Chart, Report, Section};

const STYLE: &str = include_str!("style.css");

pub(super) fn page(report: &Report) -> String {
    let head = Element::new("head")
        .child(Element::new("meta").attribute("charset", "utf-8"))
        .child(
            Element::new("meta")
                .attribute("name", "viewport")
                .attribute("content", "width=device-width, initial-scale=1"),
        )
        .child(
            // With this policy the page can load nothing, whatever it contains.
            Element::new("meta")
                .attribute("http-equiv", "Content-Security-Policy")
                .attribute("content", "default-src 'none'; style-src 'unsafe-inline'"),
        )
        .child(Element::new("title").text(&report.title))
        .child(Element::new("style").markup(STYLE));
    let main = Element::new("main")
        .child(Element::new("h1").text(&report.title))
        .children(report.sections.iter().map(section));
    let html = Element::new("html")
        .attribute("lang", "en")
        .child(head)
        .child(Element::new("body").child(main));
    let mut text = "<!DOCTYPE html>\n".to_owned();
    html.write(&mut text);
    text.push('\n');
    text
}

fn section(section: &Section) -> Element {
    let mut element = Element::new("section");
    if !section.heading.is_empty() {
        element = element.child(Element::new("h2").text(&section.heading));
    }
    let has_lines = |block: &Block| matches!(block, Block::Chart(Chart::Line(_)));
    let groups = section.blocks.chunk_by(|a, b| has_lines(a) && has_lines(b));
    element.children(groups.flat_map(|group| group.iter().map(|each| block(each, group.len() > 1))))
}

fn block(block: &Block, has_neighbour: bool) -> Element {
    match block {
        Block::Headline(text) => paragraph(text).attribute("class", "headline"),
        Block::Text(text) => paragraph(text),
        Block::Warning(text) | Block::Partial(text) => Element::new("p")
            .attribute("class", "warning")
            .attribute("role", "alert")
            .text(text),
        Block::Verbatim(text) => Element::new("pre").text(text),
        Block::Facts(facts) => {
            Element::new("dl").children(facts.shown().flat_map(|(name, value)| {
                [
                    Element::new("dt").text(name),
                    Element::new("dd").text(value),
                ]
            }))
        }
        Block::Table(table) => table.to_element(),
        Block::Chart(chart) => chart.to_element(has_neighbour),
    }
}

/// Sets each command between backticks apart, so that one click selects it.
fn paragraph(mut text: &str) -> Element {
    let mut paragraph = Element::new("p");
    while let Some((before, rest)) = text.split_once('`')
        && let Some((command, after)) = rest.split_once('`')
    {
        paragraph = paragraph
            .text(before)
            .child(Element::new("code").text(command));
        text = after;
    }
    paragraph.text(text)
}
