//! HTML elements that are always closed and escaped.
//!
//! Names of elements and attributes are literals of this crate. Texts and values may come from outside, and are escaped
//! here, or by plotters within charts. The output is both HTML and well-formed XML.

#[derive(Clone, Debug)]
pub(crate) struct Element {
    name: &'static str,
    /// Markup of the attributes.
    attributes: String,
    /// Markup between the tags.
    content: String,
}

impl Element {
    pub(crate) fn new(name: &'static str) -> Element {
        Element {
            name,
            attributes: String::new(),
            content: String::new(),
        }
    }

    pub(crate) fn attribute(mut self, name: &'static str, value: impl AsRef<str>) -> Element {
        self.attributes += &format!(" {name}=\"{}\"", escaped(value.as_ref()));
        self
    }

    pub(crate) fn child(mut self, child: Element) -> Element {
        child.write(&mut self.content);
        self
    }

    pub(crate) fn children(self, children: impl IntoIterator<Item = Element>) -> Element {
        children.into_iter().fold(self, Element::child)
    }

    pub(crate) fn text(self, text: &str) -> Element {
        self.markup(&escaped(text))
    }

    /// Adds the style sheet or a drawing without escaping. Plotters escapes its texts, but lets control characters pass.
    pub(crate) fn markup(mut self, markup: &str) -> Element {
        self.content.extend(markup.chars().map(permitted));
        self
    }

    /// Appends the element to a document.
    pub(crate) fn write(&self, to: &mut String) {
        let (name, attributes, content) = (self.name, &self.attributes, &self.content);
        to.push_str(&match name {
            "meta" => format!("<{name}{attributes}/>"),
            _ => format!("<{name}{attributes}>{content}</{name}>"),
        });
        if matches!(name, "p" | "tr" | "table" | "section" | "div") {
            to.push('\n');
        }
    }
}

fn escaped(text: &str) -> String {
    let text: String = text.chars().map(permitted).collect();
    text.replace('&', "&amp;")
        .replace('<', "&lt;")
        .replace('>', "&gt;")
        .replace('"', "&quot;")
        .replace('\'', "&#39;")
}

/// Replaces control characters, which HTML and XML forbid even when escaped.
fn permitted(c: char) -> char {
    match c {
        '\t' | '\n' => c,
        c if c.is_control() || matches!(c, '\u{fffe}' | '\u{ffff}') => '\u{fffd}',
        c => c,
    }
}
