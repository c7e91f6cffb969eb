//! Plots as SVG, inside a page or as an image file.

use super::{Axis, Plot, Scale, show};
use std::fmt::Write;

const WIDTH: f64 = 560.0;
const HEIGHT: f64 = 320.0;
const LEFT: f64 = 64.0;
const RIGHT: f64 = 14.0;
const TOP: f64 = 14.0;
const BOTTOM: f64 = 44.0;
/// Height of an image's title, and of each row of its legend.
const LINE: f64 = 18.0;
/// Larger values do not extend an axis, and neither do smaller ones than its inverse. So no computation overflows.
const LARGEST: f64 = 1e30;
/// An image gets no style from the page that shows it.
const IMAGE_STYLE: &str = "text{font-family:sans-serif;font-size:12px;fill:#5c6775}.label{fill:#1c2430}.grid{stroke:#dfe4ea}.axis{fill:none;stroke:#5c6775}";
/// Colours that people with colour blindness can distinguish, too (Okabe and Ito).
const COLOURS: [&str; 8] = ["#0072b2", "#d55e00", "#009e73", "#cc79a7", "#e69f00", "#56b4e9", "#555555", "#a8890b"];

/// One axis of a plot. Converts values to pixels.
struct Range {
    scale: Scale,
    low: f64,
    high: f64,
    from: f64,
    to: f64,
}

impl Range {
    /// `None` if no value can be shown.
    fn of(axis: &Axis, values: impl Iterator<Item = f64>, from: f64, to: f64) -> Option<Range> {
        let shown = values.filter(|value| value.abs() < LARGEST && (axis.scale == Scale::Linear || *value > 1.0 / LARGEST));
        let (low, high) = shown.fold((f64::INFINITY, f64::NEG_INFINITY), |(low, high), value| (low.min(value), high.max(value)));
        if low > high {
            return None;
        }
        let (low, high) = match axis.scale {
            Scale::Linear => (low.min(0.0), if high > 0.0 { high * 1.05 } else { 1.0 }),
            Scale::Log | Scale::Doubling if low == high => (low / 2.0, high * 2.0),
            Scale::Log | Scale::Doubling => (low, high),
            // From the smallest fraction to all samples.
            Scale::Percentile => (low.min(0.01), 1.0),
        };
        Some(Range { scale: axis.scale, low, high, from, to })
    }

    fn place(&self, value: f64) -> f64 {
        let part = match self.scale {
            Scale::Linear => (value - self.low) / (self.high - self.low),
            Scale::Log | Scale::Doubling => (value.max(self.low) / self.low).ln() / (self.high / self.low).ln(),
            Scale::Percentile => (self.high / value.max(self.low)).ln() / (self.high / self.low).ln(),
        };
        self.from + part.clamp(0.0, 1.0) * (self.to - self.from)
    }

    /// The values to mark, with their labels.
    fn ticks(&self) -> Vec<(f64, String)> {
        match self.scale {
            Scale::Linear => {
                let step = round_step((self.high - self.low) / 5.0);
                let first = (self.low / step).ceil();
                (0..8).map(|n| (first + f64::from(n)) * step).filter(|v| *v <= self.high).map(|v| (v, short(v))).collect()
            }
            Scale::Log => {
                let decades = (self.high / self.low).log10();
                let within: &[f64] = match decades {
                    d if d < 1.3 => &[1.0, 2.0, 3.0, 5.0, 7.0],
                    d if d < 2.6 => &[1.0, 2.0, 5.0],
                    d if d < 4.5 => &[1.0, 3.0],
                    _ => &[1.0],
                };
                let exponents = self.low.log10().floor() as i32..=self.high.log10().ceil() as i32;
                let values = exponents.flat_map(|exponent| within.iter().map(move |digit| digit * 10f64.powi(exponent)));
                values.filter(|v| *v >= self.low * 0.999 && *v <= self.high * 1.001).map(|v| (v, short(v))).collect()
            }
            Scale::Doubling => {
                let exponents = self.low.log2().floor() as i32..=self.high.log2().ceil() as i32;
                let values = exponents.map(|exponent| 2f64.powi(exponent));
                values
                    .filter(|v| *v >= self.low * 0.999 && *v <= self.high * 1.001)
                    .map(|v| (v, if v >= 1.0 { format!("{v:.0}") } else { show(v) }))
                    .collect()
            }
            Scale::Percentile => {
                let names = [
                    (1.0, "0"),
                    (0.5, "p50"),
                    (0.1, "p90"),
                    (0.01, "p99"),
                    (0.001, "p99.9"),
                    (1e-4, "p99.99"),
                    (1e-5, "p99.999"),
                ];
                names.into_iter().filter(|(v, _)| *v >= self.low * 0.999).map(|(v, name)| (v, name.to_string())).collect()
            }
        }
    }
}

/// The smallest number of the form 1, 2 or 5 times a power of ten that is at least `least`.
fn round_step(least: f64) -> f64 {
    let power = 10f64.powf(least.log10().floor());
    let step = [1.0, 2.0, 5.0, 10.0].into_iter().find(|digit| digit * power >= least * 0.999).unwrap_or(10.0) * power;
    if step.is_finite() && step > 0.0 { step } else { 1.0 }
}

fn short(value: f64) -> String {
    let (scaled, unit) = match value.abs() {
        v if v >= 1e6 => (value / 1e6, "M"),
        v if v >= 1e4 => (value / 1e3, "k"),
        _ => (value, ""),
    };
    let text = if scaled.fract() == 0.0 { format!("{scaled:.0}") } else { show(scaled) };
    let text = if text.contains('.') { text.trim_end_matches('0').trim_end_matches('.').to_string() } else { text };
    text + unit
}

pub fn escape(text: &str) -> String {
    // XML 1.0 (section 2.2) allows none of these, not even as a reference.
    let is_forbidden = |it: char| matches!(it, '\0'..='\x08' | '\x0b' | '\x0c' | '\x0e'..='\x1f' | '\u{fffe}' | '\u{ffff}');
    let text = text.replace(is_forbidden, "\u{fffd}");
    text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;").replace('"', "&quot;")
}

/// The plot with its legend, as a `figure` element. Empty if there is nothing to show.
pub fn figure(plot: &Plot) -> String {
    let Some(drawing) = drawing(plot) else { return String::new() };
    let title = escape(&plot.title);
    let mut out = format!(
        "<figure><figcaption>{title}</figcaption><svg viewBox=\"0 0 {WIDTH} {HEIGHT}\" role=\"img\" aria-label=\"{title}\">{drawing}</svg>"
    );
    if plot.lines.len() > 1 || plot.lines.iter().any(|line| !line.name.is_empty()) {
        out.push_str("<ul class=\"legend\">");
        for (line, colour) in plot.lines.iter().zip(COLOURS.iter().cycle()) {
            let _ = write!(out, "<li><i style=\"background:{colour}\"></i>{}</li>", escape(&line.name));
        }
        out.push_str("</ul>");
    }
    out.push_str("</figure>\n");
    out
}

/// The plot with its title and legend, as an image file. `None` if there is nothing to show.
pub fn image(plot: &Plot) -> Option<String> {
    let (drawing, title) = (drawing(plot)?, escape(&plot.title));
    let height = HEIGHT + LINE * (plot.lines.len() + 2) as f64;
    let mut out = format!(
        "<svg xmlns=\"http://www.w3.org/2000/svg\" width=\"{WIDTH}\" viewBox=\"0 0 {WIDTH} {height}\" role=\"img\" aria-label=\"{title}\">\n\
         <style>{IMAGE_STYLE}</style>\n<rect width=\"100%\" height=\"100%\" fill=\"#fff\"/>\n\
         <text class=\"label\" x=\"{LEFT}\" y=\"{LINE}\" font-weight=\"bold\">{title}</text>\n\
         <g transform=\"translate(0 {LINE})\">{drawing}</g>\n"
    );
    for ((line, colour), row) in plot.lines.iter().zip(COLOURS.iter().cycle()).zip(2..) {
        let y = HEIGHT + LINE * f64::from(row);
        let _ = write!(out, "<path d=\"M{LEFT},{}h14\" stroke=\"{colour}\" stroke-width=\"3\"/>", y - 4.0);
        let _ = writeln!(out, "<text class=\"label\" x=\"{}\" y=\"{y}\">{}</text>", LEFT + 20.0, escape(&line.name));
    }
    Some(out + "</svg>\n")
}

/// The grid and the lines. `None` if there is nothing to show.
fn drawing(plot: &Plot) -> Option<String> {
    let points = || plot.lines.iter().flat_map(|line| line.points.iter());
    let x = Range::of(&plot.x, points().map(|point| point.0), LEFT, WIDTH - RIGHT)?;
    let y = Range::of(&plot.y, points().map(|point| point.1), HEIGHT - BOTTOM, TOP)?;
    let mut out = String::new();
    grid(&mut out, plot, &x, &y);
    // Writing to a string cannot fail.
    for (line, colour) in plot.lines.iter().zip(COLOURS.iter().cycle()) {
        let shown: Vec<(f64, f64)> = line.points.iter().map(|point| (x.place(point.0), y.place(point.1))).collect();
        let path: Vec<String> = shown.iter().map(|(x, y)| format!("{x:.1},{y:.1}")).collect();
        let _ = write!(out, "<polyline fill=\"none\" stroke=\"{colour}\" stroke-width=\"1.8\" points=\"{}\"/>", path.join(" "));
        if shown.len() <= 16 {
            for ((x, y), point) in shown.iter().zip(&line.points) {
                let _ = write!(
                    out,
                    "<circle cx=\"{x:.1}\" cy=\"{y:.1}\" r=\"3\" fill=\"{colour}\"><title>{}: {}, {}</title></circle>",
                    escape(&line.name),
                    show(point.0),
                    show(point.1)
                );
            }
        }
    }
    Some(out)
}

fn grid(out: &mut String, plot: &Plot, x: &Range, y: &Range) {
    let (bottom, right) = (HEIGHT - BOTTOM, WIDTH - RIGHT);
    let mut last = f64::NEG_INFINITY;
    for (value, name) in x.ticks() {
        let at = x.place(value);
        let _ = write!(out, "<line class=\"grid\" x1=\"{at:.1}\" x2=\"{at:.1}\" y1=\"{TOP}\" y2=\"{bottom}\"/>");
        // Skip labels that would overlap.
        if at - last >= 34.0 {
            let _ = write!(out, "<text x=\"{at:.1}\" y=\"{:.1}\" text-anchor=\"middle\">{name}</text>", bottom + 16.0);
            last = at;
        }
    }
    let mut last = f64::INFINITY;
    for (value, name) in y.ticks() {
        let at = y.place(value);
        let _ = write!(out, "<line class=\"grid\" x1=\"{LEFT}\" x2=\"{right}\" y1=\"{at:.1}\" y2=\"{at:.1}\"/>");
        if last - at >= 13.0 {
            let _ = write!(out, "<text x=\"{:.1}\" y=\"{:.1}\" text-anchor=\"end\">{name}</text>", LEFT - 6.0, at + 4.0);
            last = at;
        }
    }
    let _ = write!(out, "<path class=\"axis\" d=\"M{LEFT},{TOP}V{bottom}H{right}\"/>");
    let (middle, foot) = ((LEFT + right) / 2.0, HEIGHT - 8.0);
    let _ =
        write!(out, "<text class=\"label\" x=\"{middle}\" y=\"{foot}\" text-anchor=\"middle\">{}</text>", escape(&plot.x.label));
    let centre = (TOP + bottom) / 2.0;
    let _ = write!(
        out,
        "<text class=\"label\" transform=\"translate(13 {centre}) rotate(-90)\" text-anchor=\"middle\">{}</text>",
        escape(&plot.y.label)
    );
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::report::Line;

    fn plot(x: Scale, y: Scale, points: &[(f64, f64)]) -> Plot {
        let axis = |scale| Axis { label: "a<b".into(), scale };
        let line = Line { name: "x & y".into(), points: points.to_vec() };
        Plot { title: "t".into(), x: axis(x), y: axis(y), lines: vec![line] }
    }

    #[test]
    fn every_point_lies_within_the_frame() {
        let scales = [Scale::Linear, Scale::Log, Scale::Doubling, Scale::Percentile];
        for x in scales {
            for y in scales {
                for points in [
                    &[(1.0, 0.5)][..],
                    &[(0.001, 1.0), (5e6, 1e-6)],
                    &[(3.0, 0.0), (0.0, 3.0)],
                    &[(7.0, 1.0), (7.0, 1.0)],
                    &[(5e-324, 1.0), (1.0, 5e-324)],
                    &[(1e308, 1e308), (-1e308, -1e308), (1.0, 1.0)],
                ] {
                    let svg = figure(&plot(x, y, points));
                    assert!(!svg.contains("NaN") && !svg.contains("inf"), "{svg}");
                    let line = svg.split("points=\"").nth(1).and_then(|rest| rest.split('"').next()).unwrap();
                    for point in line.split(' ') {
                        let (x, y) = point.split_once(',').unwrap();
                        let (x, y): (f64, f64) = (x.parse().unwrap(), y.parse().unwrap());
                        assert!((LEFT..=WIDTH - RIGHT).contains(&x) && (TOP..=HEIGHT - BOTTOM).contains(&y), "{point}");
                    }
                }
            }
        }
    }

    #[test]
    fn names_are_escaped_and_nothing_is_drawn_of_nothing() {
        let svg = figure(&plot(Scale::Linear, Scale::Linear, &[(1.0, 1.0)]));
        assert!(svg.contains("x &amp; y") && svg.contains("a&lt;b") && !svg.contains("a<b"));
        assert_eq!(escape("a\x01b\n"), "a\u{fffd}b\n");
        assert_eq!(figure(&plot(Scale::Log, Scale::Log, &[(0.0, 0.0)])), "");
        assert_eq!(figure(&plot(Scale::Linear, Scale::Linear, &[])), "");
    }

    #[test]
    fn an_image_has_its_own_style_and_an_escaped_legend() {
        let svg = image(&plot(Scale::Linear, Scale::Linear, &[(1.0, 1.0), (2.0, 3.0)])).unwrap();
        assert!(svg.starts_with("<svg xmlns=") && svg.contains("<style>") && svg.contains("<polyline"), "{svg}");
        assert!(svg.ends_with(">x &amp; y</text>\n</svg>\n"), "{svg}");
        assert_eq!(image(&plot(Scale::Linear, Scale::Linear, &[])), None);
    }

    #[test]
    fn ticks_are_round_and_few() {
        let range = |scale, low, high| Range { scale, low, high, from: 0.0, to: 1.0 };
        let names = |range: Range| range.ticks().into_iter().map(|(_, name)| name).collect::<Vec<_>>();
        assert_eq!(names(range(Scale::Linear, 0.0, 89_000.0)), ["0", "20k", "40k", "60k", "80k"]);
        assert_eq!(names(range(Scale::Log, 1.0, 64.0)), ["1", "2", "5", "10", "20", "50"]);
        assert_eq!(names(range(Scale::Doubling, 1.0, 1024.0))[..6], ["1", "2", "4", "8", "16", "32"]);
        assert_eq!(names(range(Scale::Percentile, 0.001, 1.0)), ["0", "p50", "p90", "p99", "p99.9"]);
    }
}
