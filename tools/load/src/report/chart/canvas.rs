//! Frame, texts and colours that all charts share.
//!
//! Plotters writes only fixed colours. The colours here are therefore keys, which `style.css` replaces by the colours
//! of the light or dark page. Sizes are in half pixels, because plotters rounds coordinates to whole numbers.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::ops::Range;

use maud::{Html, html};
use plotters::prelude::*;
use plotters::style::text_anchor::{HPos, Pos, VPos};

use super::SERIES_COLOURS;
use super::axis::Ruler;

pub(super) const INK: RGBColor = RGBColor(0, 0, 0);
pub(super) const SOFT: RGBColor = RGBColor(0, 0, 1);
pub(super) const GOOD: RGBColor = RGBColor(0, 0, 2);
pub(super) const BAD: RGBColor = RGBColor(0, 0, 3);
/// Text on the strongest shades of a heat map.
pub(super) const INVERSE: RGBColor = RGBColor(0, 0, 4);
const GRID: RGBColor = RGBColor(0, 0, 5);

pub(super) fn series(index: usize) -> RGBColor {
    RGBColor(0, 1, (index % SERIES_COLOURS) as u8)
}

pub(super) fn heat(shade: u8) -> RGBColor {
    RGBColor(0, 2, shade)
}

/// Width of a chart across the page, which scales it.
pub(super) const WIDE: u32 = 1520;
/// Width of a chart that takes half of the page, or the whole screen of a phone.
pub(super) const NARROW: u32 = 800;

/// Estimated width of a character: the reader's browser chooses the font.
pub(super) const CHARACTER_WIDTH: u32 = 15;

/// Side of the squares that each show one value under the pointer. Limits the size of a page with dense lines.
const VALUE_SPACING: i32 = 16;

/// Height of a line of text.
const LINE_HEIGHT: i32 = 30;

const INFALLIBLE: &str = "drawing into a string does not fail";

/// Draws axes around an area of `height` in a chart of `width`, then `marks`, and returns the SVG.
/// `right` is the room beside the area.
pub(super) fn plot(
    mut x: Ruler,
    y: Ruler,
    (width, height): (u32, usize),
    right: u32,
    marks: impl FnOnce(&Canvas<'_>),
) -> String {
    let room = |ruler: &Ruler| if ruler.name.is_empty() { 0 } else { 40 };
    let characters = y.ticks.iter().map(|tick| tick.1.chars().count() as u32);
    let left = characters.fold(4, u32::max) * CHARACTER_WIDTH + 20 + room(&y);
    // A label is centred on its tick, which may be at the end of the axis.
    let labels = x.ticks.iter().map(|tick| tick.1.chars().count() as u32 + 1);
    let right = right.max((labels.max().unwrap_or(0) * CHARACTER_WIDTH / 2).min(width / 8));
    x.thin(width.saturating_sub(left + right + 16));
    let bottom = 44 + room(&x);
    let mut svg = String::new();
    let size = (width, height as u32 + bottom + 32);
    let root = SVGBackend::with_string(&mut svg, size).into_drawing_area();
    let mut chart = ChartBuilder::on(&root)
        .margin(16)
        .margin_right(right)
        .x_label_area_size(bottom)
        .y_label_area_size(left)
        .build_cartesian_2d(x.clone(), y.clone())
        .expect(INFALLIBLE);
    let mut mesh = chart.configure_mesh();
    if !x.grid {
        mesh.disable_x_mesh();
    }
    if !y.grid {
        mesh.disable_y_mesh();
    }
    mesh.x_desc(x.name)
        .y_desc(y.name)
        .x_labels(x.ticks.len())
        .y_labels(y.ticks.len())
        .max_light_lines(0)
        .set_all_tick_mark_size(8)
        .bold_line_style(GRID.stroke_width(2))
        .axis_style(GRID.stroke_width(2))
        .label_style(font(INK))
        .axis_desc_style(font(SOFT))
        .draw()
        .expect(INFALLIBLE);
    let canvas = Canvas {
        area: chart.plotting_area().clone(),
        width,
        values: RefCell::default(),
        labels: RefCell::default(),
    };
    marks(&canvas);
    let values = html! { g.values { @for value in canvas.values.take().values() { (value) } } };
    // The backend closes the SVG when its last user is dropped.
    drop((canvas, chart, root));
    let end = svg.split_off(svg.rfind("</svg>").expect("the SVG is closed"));
    svg + &values.into_string() + &end
}

/// Area within the axes, in the coordinates of the values. A point beyond an axis is drawn at its end.
pub(super) struct Canvas<'a> {
    area: DrawingArea<SVGBackend<'a>, Cartesian2d<Ruler, Ruler>>,
    width: u32,
    /// Values under the pointer, by the row and column of their square.
    values: RefCell<BTreeMap<(i32, i32), Html>>,
    /// Columns and row of each label.
    labels: RefCell<Vec<(Range<i32>, i32)>>,
}

type Point = (f64, f64);

impl Canvas<'_> {
    /// Adds a text that the style sheet shows while the pointer is near `point`.
    pub(super) fn value(&self, point: Point, text: &str) {
        let (x, y) = self.area.map_coordinate(&point);
        let half = (text.chars().count() as u32 * CHARACTER_WIDTH).min(self.width) / 2;
        let middle = x.clamp(half as i32, (self.width - half) as i32);
        self.values.borrow_mut().insert(
            (y / VALUE_SPACING, x / VALUE_SPACING),
            html! { g { circle cx=(x) cy=(y) r="7" {} text x=(middle) y=(y - 20) { (text) } } },
        );
    }

    /// Writes beside a point, unless the text would cover another label or leave the chart.
    pub(super) fn label(&self, point: Point, text: &str, colour: RGBColor) {
        let ((x, y), (room, _)) = (
            self.area.map_coordinate(&point),
            self.area.get_pixel_range(),
        );
        let gap = CHARACTER_WIDTH as i32;
        let length = (text.chars().count() as i32)
            .saturating_mul(gap)
            .min(self.width as i32);
        let mut labels = self.labels.borrow_mut();
        let is_free = |own: &Range<i32>| {
            let covers = |(other, row): &(Range<i32>, i32)| {
                (row - y).abs() < LINE_HEIGHT && other.start < own.end && own.start < other.end
            };
            room.start <= own.start && own.end <= room.end && !labels.iter().any(covers)
        };
        if let Some((columns, offset)) = [(x..x + length, gap), (x - length..x, -gap)]
            .into_iter()
            .find(|side| is_free(&side.0))
        {
            self.text(text, point, (offset, 0), colour);
            labels.push((columns, y));
        }
    }

    pub(super) fn line(&self, points: &[Point], colour: RGBColor, width: u32) {
        let line = PathElement::new(points, colour.stroke_width(width));
        self.area.draw(&line).expect(INFALLIBLE);
    }

    pub(super) fn dot(&self, point: Point, colour: RGBColor) {
        let dot = Circle::new(point, 6, colour.mix(0.6).filled());
        self.area.draw(&dot).expect(INFALLIBLE);
    }

    pub(super) fn rectangle(&self, corners: [Point; 2], colour: RGBColor) {
        let rectangle = Rectangle::new(corners, colour.filled());
        self.area.draw(&rectangle).expect(INFALLIBLE);
    }

    /// Writes right of the point if `offset.0` is positive, left of it if negative, else centred.
    pub(super) fn text(&self, text: &str, point: Point, offset: (i32, i32), colour: RGBColor) {
        let anchor = match offset.0 {
            ..0 => HPos::Right,
            0 => HPos::Center,
            1.. => HPos::Left,
        };
        let style = font(colour).pos(Pos::new(anchor, VPos::Center));
        let text = EmptyElement::at(point) + Text::new(text.to_owned(), offset, style);
        self.area.draw(&text).expect(INFALLIBLE);
    }
}

fn font(colour: RGBColor) -> TextStyle<'static> {
    ("sans-serif", 30).into_font().color(&colour)
}
