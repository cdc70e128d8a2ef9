//! HTML as a tree of elements, so that everything is closed and escaped.
//!
//! Names of elements and attributes are literals of this crate. Texts and values may come from outside, and are escaped
//! here, or by plotters within charts. The output is both HTML and well-formed XML.

use std::fmt::Write as _;

#[derive(Clone, Debug)]
pub(crate) struct Element {
    name: &'static str,
    attributes: Vec<(&'static str, String)>,
    children: Vec<Node>,
}

#[derive(Clone, Debug)]
enum Node {
    Element(Element),
    Text(String),
    /// Text of this crate that needs no escaping: the style sheet.
    Literal(&'static str),
    /// Markup from plotters.
    Svg(String),
}

/// Elements without an end tag.
const VOID: [&str; 3] = ["meta", "br", "hr"];

impl Element {
    pub(crate) fn new(name: &'static str) -> Element {
        Element {
            name,
            attributes: Vec::new(),
            children: Vec::new(),
        }
    }

    pub(crate) fn attribute(mut self, name: &'static str, value: impl Into<String>) -> Element {
        self.attributes.push((name, value.into()));
        self
    }

    pub(crate) fn child(mut self, child: Element) -> Element {
        self.children.push(Node::Element(child));
        self
    }

    pub(crate) fn children(mut self, children: impl IntoIterator<Item = Element>) -> Element {
        self.children
            .extend(children.into_iter().map(Node::Element));
        self
    }

    pub(crate) fn text(mut self, text: impl Into<String>) -> Element {
        self.children.push(Node::Text(text.into()));
        self
    }

    pub(crate) fn literal(mut self, text: &'static str) -> Element {
        self.children.push(Node::Literal(text));
        self
    }

    /// Adds a drawing. Plotters has escaped its texts, but lets control characters pass.
    pub(crate) fn svg(mut self, svg: &str) -> Element {
        self.children
            .push(Node::Svg(svg.chars().map(permitted).collect()));
        self
    }

    /// Appends the element to a document.
    pub(crate) fn write(&self, to: &mut String) {
        to.push('<');
        to.push_str(self.name);
        for (name, value) in &self.attributes {
            to.push(' ');
            to.push_str(name);
            to.push_str("=\"");
            escape(value, to);
            to.push('"');
        }
        if VOID.contains(&self.name) {
            to.push_str("/>");
            return;
        }
        to.push('>');
        for child in &self.children {
            match child {
                Node::Element(element) => element.write(to),
                Node::Text(text) => escape(text, to),
                Node::Literal(text) => to.push_str(text),
                Node::Svg(svg) => to.push_str(svg),
            }
        }
        let written = write!(to, "</{}>", self.name);
        written.expect("a string takes everything");
        if matches!(self.name, "p" | "tr" | "table" | "section" | "div") {
            to.push('\n');
        }
    }
}

fn escape(text: &str, to: &mut String) {
    for c in text.chars() {
        match c {
            '&' => to.push_str("&amp;"),
            '<' => to.push_str("&lt;"),
            '>' => to.push_str("&gt;"),
            '"' => to.push_str("&quot;"),
            '\'' => to.push_str("&#39;"),
            c => to.push(permitted(c)),
        }
    }
}

/// Replaces control characters, which HTML and XML forbid even when escaped.
fn permitted(c: char) -> char {
    match c {
        '\t' | '\n' => c,
        c if c.is_control() || matches!(c, '\u{fffe}' | '\u{ffff}') => '\u{fffd}',
        c => c,
    }
}
