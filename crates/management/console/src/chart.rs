//! Line charts over time, as inline SVG.
//!
//! The colors have enough contrast on light and dark backgrounds. The SVG contains only text that this module formats;
//! the title and the legend are HTML.

use std::error::Error;

use jiff::tz::TimeZone;
use maud::{Markup, PreEscaped, html};
use plotters::prelude::{
    BindKeyPoints as _, ChartBuilder, Color as _, IntoDrawingArea as _, IntoFont as _, LineSeries, RGBColor, SVGBackend,
};
use policy::schedule;
use types::Timestamp;

use crate::ui::{self, Tone};

/// Width and height in pixels, before scaling.
const SIZE: (u32, u32) = (420, 220);
/// Half the width of the widest time label, which can be centered on the end of the axis.
const MARGIN_RIGHT: u32 = 46;
const COLORS: [RGBColor; 6] = [
    RGBColor(0x3b, 0x82, 0xf6),
    RGBColor(0xd9, 0x77, 0x06),
    RGBColor(0x10, 0xa3, 0x74),
    RGBColor(0xdb, 0x4f, 0x9b),
    RGBColor(0x94, 0x6b, 0xf0),
    RGBColor(0x78, 0x88, 0x96),
];
const GRAY: RGBColor = RGBColor(0x80, 0x88, 0x90);
/// Longer series are drawn without a marker at each point.
const MARKERS_MAX: usize = 60;
/// The most intervals between the ticks of each axis, so that their labels do not overlap.
const TIME_INTERVALS_MAX: i64 = 3;
const VALUE_INTERVALS_MAX: f64 = 4.0;
/// The value axis is measured in fractions of an interval, because only integer axes accept custom ticks.
const RESOLUTION: i64 = 1000;
const DAY: i64 = 86_400;
/// Round intervals of time, in seconds.
const TIME_STEPS: [i64; 20] =
    [1, 2, 5, 10, 15, 30, 60, 120, 300, 600, 900, 1800, 3600, 7200, 21_600, 43_200, DAY, 2 * DAY, 4 * DAY, 7 * DAY];

/// What the values of a chart measure.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unit {
    Bytes,
    BytesPerSecond,
    PerSecond,
    Seconds,
}

/// One line of a chart.
#[derive(Clone, Debug)]
pub struct Series {
    pub name: String,
    /// Unix seconds and a value that is not negative, in order of time.
    pub points: Vec<(i64, f64)>,
}

/// Returns a chart as a figure with a caption and a legend. Its time axis is in `zone`, and its value axis starts at zero.
/// Only as many series are drawn as there are colors.
pub fn render(title: &str, unit: Unit, series: &[Series], zone: &TimeZone) -> Markup {
    let omitted = series.len().saturating_sub(COLORS.len());
    html! {
        figure.chart.card {
            figcaption { (title) }
            @match draw(unit, series, zone) {
                Ok(Some(svg)) => {
                    div role="img" aria-label=(title) { (PreEscaped(svg)) }
                    ul.legend {
                        @for (series, color) in series.iter().zip(COLORS) {
                            li { (swatch(color)) (ui::name(series.name.as_bytes())) }
                        }
                        @if omitted > 0 { li.muted { (omitted) " more not shown" } }
                        li.muted.zone { (zone.iana_name().unwrap_or("UTC")) }
                    }
                },
                Ok(None) => { p.muted { "No data yet." } },
                Err(error) => { (ui::alert(Tone::Bad, format!("Cannot draw the chart: {error}"))) },
            }
        }
    }
}

/// Returns the SVG, or `None` if there are no points.
fn draw(unit: Unit, series: &[Series], zone: &TimeZone) -> Result<Option<String>, Box<dyn Error>> {
    let points = || series.iter().take(COLORS.len()).flat_map(|series| series.points.iter().copied());
    let times = || points().map(|(time, _)| time);
    let Some((first, last)) = times().min().zip(times().max()) else { return Ok(None) };
    let time = TimeAxis::covering(first, last, zone);
    let value = ValueAxis::covering(unit, points().map(|(_, value)| value).fold(0.0, f64::max));
    let time_label = |at: &i64| time.label(*at);
    let value_label = |at: &i64| value.label(*at);
    let mut svg = String::new();
    {
        let area = SVGBackend::with_string(&mut svg, SIZE).into_drawing_area();
        let x = (time.start..time.end).with_key_points(time.ticks());
        let y = (0..value.intervals * RESOLUTION).with_key_points(value.ticks());
        let mut builder = ChartBuilder::on(&area);
        builder.margin_top(12).margin_right(MARGIN_RIGHT).x_label_area_size(30).y_label_area_size(88);
        let mut chart = builder.build_cartesian_2d(x, y)?;
        chart
            .configure_mesh()
            .disable_x_mesh()
            .bold_line_style(GRAY.mix(0.25))
            .axis_style(GRAY.mix(0.6))
            .label_style(("sans-serif", 19).into_font().color(&GRAY))
            .x_label_formatter(&time_label)
            .y_label_formatter(&value_label)
            .draw()?;
        for (series, color) in series.iter().zip(COLORS) {
            let points = series.points.iter().map(|&(time, amount)| (time, value.position(amount)));
            let radius = if series.points.len() <= MARKERS_MAX { 3 } else { 0 };
            chart.draw_series(LineSeries::new(points, color.filled().stroke_width(2)).point_size(radius))?;
        }
        area.present()?;
    }
    Ok(Some(svg))
}

fn swatch(RGBColor(red, green, blue): RGBColor) -> Markup {
    let fill = format!("#{red:02x}{green:02x}{blue:02x}");
    html! { svg viewBox="0 0 2 2" aria-hidden="true" { circle cx="1" cy="1" r="1" fill=(fill) {} } }
}

/// A range of Unix seconds, with a tick at each multiple of `step` in local time.
struct TimeAxis {
    start: i64,
    end: i64,
    step: i64,
    /// The seconds by which local time is ahead of UTC at the end of the range.
    offset: i64,
}

impl TimeAxis {
    fn covering(first: i64, last: i64, zone: &TimeZone) -> Self {
        let margin = ((last - first) / 40).max(1);
        let start = first - margin;
        let end = last + margin;
        let least = (end - start) / TIME_INTERVALS_MAX + 1;
        let step = TIME_STEPS.into_iter().find(|step| *step >= least).unwrap_or((least / DAY + 1) * DAY);
        let offset = zone.to_offset(schedule::utc(Timestamp { seconds: last, nanoseconds: 0 })).seconds().into();
        Self { start, end, step, offset }
    }

    fn ticks(&self) -> Vec<i64> {
        let index = |seconds: i64| (seconds + self.offset).div_euclid(self.step);
        (index(self.start) + 1..=index(self.end)).map(|index| index * self.step - self.offset).collect()
    }

    fn label(&self, seconds: i64) -> String {
        let seconds = seconds + self.offset;
        let format = match self.step {
            ..60 => "%T",
            60..DAY if seconds % DAY != 0 => "%R",
            _ if self.end - self.start < 300 * DAY => "%b %-d",
            _ => "%F",
        };
        schedule::utc(Timestamp { seconds, nanoseconds: 0 }).strftime(format).to_string()
    }
}

/// A range from zero, in equal intervals that are round in the unit of the labels.
struct ValueAxis {
    intervals: i64,
    /// The length of an interval, in units of `scale`.
    step: f64,
    scale: f64,
    symbol: String,
}

impl ValueAxis {
    fn covering(unit: Unit, largest: f64) -> Self {
        let binary = || (0..).map(|power| 1024_f64.powi(power)).zip(["B", "KiB", "MiB", "GiB", "TiB", "PiB", "EiB"]);
        let scales: Vec<(f64, String)> = match unit {
            Unit::Bytes => binary().map(|(scale, symbol)| (scale, symbol.to_owned())).collect(),
            Unit::BytesPerSecond => binary().map(|(scale, symbol)| (scale, format!("{symbol}/s"))).collect(),
            Unit::PerSecond => vec![(1.0, "/s".into()), (1000.0, "k/s".into())],
            Unit::Seconds => vec![(0.001, "ms".into()), (1.0, "s".into()), (60.0, "min".into()), (3600.0, "h".into())],
        };
        let largest = if largest.is_normal() { largest } else { 1.0 };
        let fitting = scales.iter().rev().find(|(scale, _)| *scale <= largest).or(scales.first());
        let (scale, symbol) = fitting.cloned().unwrap_or_default();
        let least = largest / scale / VALUE_INTERVALS_MAX;
        let power = 10_f64.powf(least.log10().floor());
        let step = power * [1.0_f64, 2.0, 5.0].into_iter().find(|factor| factor * power >= least).unwrap_or(10.0);
        Self { intervals: (largest / scale / step).ceil() as i64, step, scale, symbol }
    }

    fn position(&self, value: f64) -> i64 {
        (value / self.scale / self.step * RESOLUTION as f64) as i64
    }

    fn ticks(&self) -> Vec<i64> {
        (0..=self.intervals).map(|index| index * RESOLUTION).collect()
    }

    fn label(&self, position: i64) -> String {
        // The step is 1, 2 or 5 times a power of ten.
        let decimals = if position > 0 { (0.9 - self.step.log10()).max(0.0) as usize } else { 0 };
        format!("{:.decimals$} {}", (position / RESOLUTION) as f64 * self.step, self.symbol)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn axes_have_round_labels() {
        let values = |unit, largest| {
            let axis = ValueAxis::covering(unit, largest);
            axis.ticks().into_iter().map(|tick| axis.label(tick)).collect::<Vec<_>>().join(", ")
        };
        assert_eq!(values(Unit::Bytes, 5.5 * 1024.0 * 1024.0), "0 MiB, 2 MiB, 4 MiB, 6 MiB");
        assert_eq!(values(Unit::Seconds, 80.0), "0 min, 0.5 min, 1.0 min, 1.5 min");
        assert_eq!(values(Unit::BytesPerSecond, 0.0), "0 B/s, 0.5 B/s, 1.0 B/s");
        assert_eq!(values(Unit::PerSecond, 0.14), "0 /s, 0.05 /s, 0.10 /s, 0.15 /s");
        let times = |first, last, zone| {
            let axis = TimeAxis::covering(first, last, &TimeZone::get(zone).unwrap());
            axis.ticks().into_iter().map(|tick| axis.label(tick)).collect::<Vec<_>>().join(", ")
        };
        assert_eq!(times(DAY - 3600, DAY + 3600, "UTC"), "23:00, Jan 2, 01:00");
        assert_eq!(times(DAY - 3600, DAY + 3600, "Asia/Kolkata"), "05:00, 06:00");
        assert_eq!(times(61, 61, "UTC"), "00:01:01, 00:01:02");
    }

    #[test]
    fn names_are_escaped() {
        let series = [Series { name: "<script>".to_owned(), points: vec![(5, 0.0)] }];
        let chart = render("<b>", Unit::Bytes, &series, &TimeZone::UTC).into_string();
        assert!(chart.contains("<circle") && chart.contains("&lt;script&gt;") && !chart.contains("<b>"), "{chart}");
    }
}
