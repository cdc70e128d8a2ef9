//! Tests of what a reader sees in a chart: ticks, gaps, names and colours, also for odd numbers.

use super::axis::Ruler;
use super::strip::quantile;
use super::*;
use crate::report::Unit;
use crate::result::Better;

const SCALES: [Scale; 3] = [Scale::Linear, Scale::Log, Scale::Nines];

// Goal: ticks are round and carry the unit, on short and on long axes.
#[test]
fn ticks() {
    let check = |scale: Scale, values: &[f64], expected: &str| {
        let axis = Axis::new("", Unit::Nanoseconds, scale);
        let mut ticks = Ruler::fit(&axis, values.iter().copied())
            .expect("drawable")
            .ticks;
        ticks.sort_by(|a, b| a.0.total_cmp(&b.0));
        let texts: Vec<String> = ticks.into_iter().map(|tick| tick.1).collect();
        assert_eq!(texts.join(", "), expected, "{scale:?} {values:?}");
    };
    check(Scale::Linear, &[3e6, 9.5e6], "0, 2 ms, 4 ms, 6 ms, 8 ms");
    check(Scale::Log, &[2e6, 6e6], "2 ms, 3 ms, 4 ms, 5 ms, 6 ms");
    check(
        Scale::Log,
        &[15e3, 6e5],
        "20 us, 50 us, 100 us, 200 us, 500 us",
    );
    check(Scale::Log, &[1e3, 1e7], "1 us, 10 us, 100 us, 1 ms, 10 ms");
    check(Scale::Nines, &[0.0, 0.5], "0%, 50%, 90%, 99%");
    check(
        Scale::Nines,
        &[0.999995],
        "0%, 50%, 90%, 99%, 99.9%, 99.99%, 99.999%",
    );
}

// Goal: on a short axis no two texts overlap, and a count has no fractions.
#[test]
fn ticks_with_little_room() {
    let check = |unit: Unit, scale: Scale, high: f64, expected: &str| {
        let axis = Axis::new("", unit, scale);
        let mut ruler = Ruler::fit(&axis, [high].into_iter()).expect("drawable");
        ruler.thin(500);
        let texts: Vec<String> = ruler.ticks.into_iter().map(|tick| tick.1).collect();
        assert_eq!(texts.join(" "), expected);
    };
    let rates = "0/s 20,000/s 40,000/s 60,000/s";
    check(Unit::PerSecond, Scale::Linear, 65e3, rates);
    check(
        Unit::Share,
        Scale::Nines,
        0.999995,
        "99.999% 99.9% 99% 90% 50%",
    );
    check(Unit::Count, Scale::Linear, 1.0, "0 1");
}

// Goal: a value that the axis cannot show interrupts its line, and a point between two gaps is a dot.
#[test]
fn gaps() {
    for gap in [f64::NAN, f64::INFINITY, 0.0, -1.0] {
        let values = [1.0, 2.0, gap, 3.0, gap, 4.0, 5.0, 6.0, 7.0];
        let [line, ..] = charts("a", Scale::Log, &values);
        let page = page(&line);
        assert_eq!(page.matches("stroke=\"#000101\"").count(), 2, "{page}");
        let (drawing, _) = page.split_once("class=\"values\"").expect("values");
        assert_eq!(drawing.matches("<circle").count(), 1, "{page}");
    }
}

// Goal: every kind shows names as text, scales with the page, and has only colours that the style sheet replaces.
#[test]
fn names_sizes_and_colours() {
    let style = include_str!("../style.css");
    for chart in charts(
        "<b>&\u{1}",
        Scale::Log,
        &[2.0, 3.0, 4.0, 5.0, 6.0, 7.0, 8.0, 9.0],
    ) {
        let page = page(&chart);
        let document = roxmltree::Document::parse(&page).expect("well-formed");
        let nodes = || document.descendants();
        let scaling = match chart {
            Chart::Bars(_) => "width: 4.55%",
            _ => "viewBox",
        };
        assert!(page.contains(scaling), "{page}");
        assert!(
            nodes().any(
                |node| node.text().map(|it| it.trim_matches([' ', '\n', ':']))
                    == Some("<b>&\u{fffd}")
            ),
            "{page}"
        );
        for attribute in nodes().flat_map(|node| node.attributes()) {
            let selector = format!("[{}=\"{}\"]", attribute.name(), attribute.value());
            assert!(
                !attribute.value().starts_with('#') || style.contains(&selector),
                "{selector}"
            );
        }
    }
}

// Goal: each kind without printed figures has its values for the pointer, and a dense line has a bounded number of them.
#[test]
fn values_under_the_pointer() {
    let values = |chart: &Chart| {
        let page = page(chart);
        let document = roxmltree::Document::parse(&page).expect("well-formed");
        if let Some(title) = document
            .descendants()
            .find_map(|node| node.attribute("title"))
        {
            return vec![title.to_owned()];
        }
        let group = document
            .descendants()
            .find(|node| node.attribute("class") == Some("values"));
        let texts = group
            .expect("values")
            .children()
            .filter_map(|value| value.last_child()?.text());
        Vec::from_iter(texts.map(str::to_owned))
    };
    let expected = [
        "<a>: 2.50 us at 2.50 us",
        "2.50 us",
        "<a>: 2.50 us",
        "2,500",
    ];
    for (chart, text) in charts("<a>", Scale::Log, &[2_500.0]).iter().zip(expected) {
        assert_eq!(values(chart), [text]);
    }
    let [dense, ..] = charts(
        "a",
        Scale::Linear,
        &Vec::from_iter((0..5_000).map(f64::from)),
    );
    assert!((30..100).contains(&values(&dense).len()));
    assert_eq!(
        Axis::new("", Unit::Share, Scale::Nines).format(0.9968),
        "99.68%"
    );
}

// Goal: a chart without a drawable value says so.
#[test]
fn empty_charts() {
    for values in [&[][..], &[f64::NAN, f64::INFINITY]] {
        for chart in charts("a", Scale::Log, values) {
            assert!(page(&chart).contains("No data to draw"), "{chart:?}");
        }
    }
}

// Goal: no single value and no pair of values, equal or extreme, makes plotters panic or hang.
#[test]
fn odd_numbers() {
    let sizes = [
        0.0,
        1e-300,
        1e-12,
        2e-12,
        0.5,
        1.0 - 1e-12,
        1.0,
        1.0 + f64::EPSILON,
        1e18,
        f64::MAX,
        f64::INFINITY,
    ];
    let odd = sizes.into_iter().chain([-1e-300, -1.0, -1e18, f64::NAN]);
    let pairs = odd
        .clone()
        .flat_map(|a| odd.clone().map(move |b| vec![a, b]));
    for values in pairs.chain(odd.clone().map(|a| vec![a])) {
        for chart in SCALES.iter().flat_map(|scale| charts("a", *scale, &values)) {
            let page = page(&chart);
            assert!(roxmltree::Document::parse(&page).is_ok(), "{chart:?}");
            assert!(!page.contains("NaN") && page.len() < 20_000, "{chart:?}");
        }
    }
}

// Goal: a quantile is a value that occurred.
#[test]
fn quantiles() {
    let check = |share: f64, expected: Option<f64>| {
        assert_eq!(quantile(&[3.0, 1.0, 2.0, f64::NAN, 4.0], share), expected);
    };
    check(0.5, Some(2.0));
    check(0.99, Some(4.0));
    check(0.0, Some(1.0));
    assert_eq!(quantile(&[], 0.5), None);
}

// Goal: a ratio is good or bad only if all pairs agree, and their spread is small against the difference.
#[test]
fn verdicts() {
    let check = |better: Better, ratios: &[f64], expected: Option<bool>| {
        assert_eq!(better.verdict(ratios), expected, "{better:?} {ratios:?}");
    };
    check(Better::Lower, &[0.2, 0.3, 0.25], Some(true));
    check(Better::Lower, &[0.2], None);
    check(Better::Lower, &[0.7, 0.99, 0.9], None);
    check(Better::Lower, &[0.2, 0.2, 0.2, 0.2, 0.2, 0.2, 1.01], None);
    check(Better::Lower, &[2.0, 3.0, 2.5], Some(false));
    check(Better::Lower, &[0.9, 1.1], None);
    check(Better::Higher, &[5.0, 4.0], Some(true));
    check(Better::Higher, &[1.0, 1.0], None);
    check(Better::Higher, &[], None);
}

fn page(chart: &Chart) -> String {
    crate::report::html::permitted(chart.to_html(true))
}

/// Makes a chart of each kind from the same values.
fn charts(name: &str, scale: Scale, values: &[f64]) -> [Chart; 5] {
    let (title, name, unit) = (String::new, || name.to_owned(), Unit::Nanoseconds);
    let axis = || Axis::new(name(), unit, scale);
    let points = values.iter().map(|value| (*value, *value)).collect();
    let median = values.first().copied().unwrap_or(f64::NAN);
    let cell = |value: &f64| {
        Some(HeatCell {
            value: *value,
            lacks_samples: false,
            note: name(),
        })
    };
    [
        Chart::Line(LineChart {
            note: None,
            title: title(),
            x: axis(),
            y: axis(),
            lines: vec![Line {
                name: name(),
                colour: SERIES_COLOURS + 1,
                stroke: Stroke::Solid,
                points,
            }],
        }),
        Chart::Strips(StripChart {
            title: title(),
            axis: axis(),
            strips: vec![Strip {
                name: name(),
                values: values.to_vec(),
            }],
        }),
        Chart::Bars(BarChart {
            title: title(),
            unit,
            parts: vec![name()],
            bars: vec![Bar {
                name: name(),
                values: values.to_vec(),
            }],
        }),
        Chart::Ratios(RatioChart {
            title: title(),
            rows: vec![RatioRow {
                name: name(),
                ratios: values.to_vec(),
                median,
                better: Better::Lower,
            }],
        }),
        Chart::Heat(HeatMap {
            title: title(),
            x: (name(), vec![name(); values.len()]),
            y: (name(), vec![name(); 2]),
            unit,
            cells: vec![values.iter().map(cell).collect()],
        }),
    ]
}
