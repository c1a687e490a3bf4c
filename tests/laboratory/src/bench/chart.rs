//! Draws the rates in the JSON reports of benchmarks as a bar chart in SVG, for `laboratory chart` and `compare --chart`.
//!
//! Each load is a group with a bar for each system. A group has its own scale, because the rates of two loads can
//! differ a hundredfold, and only the systems are to be compared:
//!
//! ```text
//! writes, 64 clients, stream   replicator  ████████████████ 33,211
//!                                    etcd  ████ 7,868
//! ```
//!
//! The methodology is printed below the bars, so that the chart is self-contained.

use std::{fs, path::PathBuf};

use anyhow::{Context as _, ensure};
use clap::Args;
use replicator_cli::{Failure, new_file::NewFile};
use serde_json::Value;

use super::comparison::{RATE, median};

#[derive(Debug, Args)]
#[command(after_help = "  laboratory chat --against valkey -o json >chat.json
  laboratory chart chat.json bank.json --only 64 --out speed.svg")]
pub(crate) struct ChartArgs {
    /// Files with the output of benchmarks that ran with `-o json`, in the order of the chart
    #[arg(value_name = "REPORT.json", required = true)]
    reports: Vec<PathBuf>,
    /// Draw only the loads whose names contain this text. May be repeated
    #[arg(long, value_name = "TEXT")]
    only: Vec<String>,
    /// The chart's file, which is replaced
    #[arg(long, value_name = "FILE.svg")]
    out: PathBuf,
}

/// The throughput of all systems under one load, drawn as a group of bars.
struct Group<'a> {
    /// The load's name.
    load: &'a str,
    /// Each system's name and requests per second. The first system is replicator.
    rates: Vec<(&'a str, f64)>,
}

// The layout, in pixels.
const WIDTH: usize = 820;
const MARGIN: usize = 16;
const ROW_HEIGHT: usize = 18;
const GROUP_GAP: usize = 10;
const BARS_LEFT: usize = 460;
const BAR_WIDTH_MAX: f64 = 280.0;

/// Maximum line length of the methodology text below the bars.
const LINE_CHARS_MAX: usize = 115;

const OUR_COLOUR: &str = "#0b62c4";
const OTHER_COLOUR: &str = "#9aa4b0";

pub(super) fn run(args: &ChartArgs) -> Result<(), Failure> {
    let read = |path: &PathBuf| {
        let report = fs::read(path).with_context(|| format!("can't read {}", path.display()))?;
        let report = serde_json::from_slice(&report).ok().filter(|report: &Value| report["figures"].is_array());
        report.with_context(|| format!("{} is no report; run the benchmark with `-o json`", path.display()))
    };
    let chart = draw(&args.reports.iter().map(read).collect::<anyhow::Result<Vec<_>>>()?, &args.only)?;
    let file = NewFile::begin(&args.out, Some(true))?;
    fs::write(&file.scratch, chart).context("can't write the chart")?;
    file.finish().map(drop)
}

/// Returns the chart of the rates in `reports`. A non-empty `only` keeps just the loads whose names contain one of its
/// strings.
pub(super) fn draw(reports: &[Value], only: &[String]) -> anyhow::Result<String> {
    let (mut groups, mut method) = (Vec::new(), Vec::new());
    for report in reports {
        groups.extend(groups_of(report));
        let sentences = [&report["machine_text"], &report["about"]].into_iter().chain(items(&report["notes"]));
        for sentence in sentences.filter_map(Value::as_str) {
            if !method.contains(&sentence) {
                method.push(sentence);
            }
        }
    }
    groups.retain(|group| only.is_empty() || only.iter().any(|text| group.load.contains(text)));
    ensure!(!groups.is_empty(), "no selected load has a rate to draw");
    Ok(svg(&groups, &method))
}

/// Returns a group for each rate in `report`, whose figures have consecutive rows for the systems of a load.
fn groups_of(report: &Value) -> impl Iterator<Item = Group<'_>> {
    let loads = items(&report["figures"]).chunk_by(|row, next| row["what"] == next["what"]);
    loads.filter(|rows| rows[0]["unit"] == RATE).filter_map(|rows| {
        let others = rows.iter().filter_map(|row| {
            let values = Vec::from_iter(items(&row["compared_values"]).iter().filter_map(Value::as_f64));
            Some((row["compared_with"].as_str()?, median(&values)))
        });
        let rates = [("replicator", rows[0]["median"].as_f64()?)].into_iter().chain(others).collect();
        Some(Group { load: rows[0]["what"].as_str()?, rates })
    })
}

/// Returns the items of an array, and none for any other value.
fn items(array: &Value) -> &[Value] {
    array.as_array().map_or(&[], Vec::as_slice)
}

/// Returns the chart of `groups`, with the sentences of `method` below it.
fn svg(groups: &[Group<'_>], method: &[&str]) -> String {
    let mut y = MARGIN + ROW_HEIGHT;
    let mut shapes = text(MARGIN, y, r#"font-size="15" font-weight="bold""#, "Answers a second (longer is better)");
    for Group { load, rates } in groups {
        y += GROUP_GAP;
        shapes += &text(MARGIN, y + ROW_HEIGHT, "", load);
        let highest = rates.iter().map(|(_, rate)| *rate).fold(f64::MIN_POSITIVE, f64::max);
        for (index, (system, rate)) in rates.iter().enumerate() {
            y += ROW_HEIGHT;
            let width = (rate / highest * BAR_WIDTH_MAX).round() as usize;
            let (top, colour) = (y - 12, if index == 0 { OUR_COLOUR } else { OTHER_COLOUR });
            shapes += &text(BARS_LEFT - 8, y, r#"text-anchor="end""#, system);
            shapes +=
                &format!("<rect x=\"{BARS_LEFT}\" y=\"{top}\" width=\"{width}\" height=\"15\" fill=\"{colour}\"/>\n");
            shapes += &text(BARS_LEFT + width + 6, y, "", &with_commas(*rate));
        }
    }
    y += GROUP_GAP;
    for line in method.iter().flat_map(|sentence| wrap(sentence)) {
        y += ROW_HEIGHT;
        shapes += &text(MARGIN, y, r##"font-size="11" fill="#57606a""##, &line);
    }
    let height = y + MARGIN;
    // The white background keeps the text readable on a dark page.
    format!(
        "<svg xmlns=\"http://www.w3.org/2000/svg\" width=\"{WIDTH}\" height=\"{height}\" viewBox=\"0 0 {WIDTH} {height}\" \
         font-family=\"sans-serif\" font-size=\"13\">\n<rect width=\"100%\" height=\"100%\" fill=\"white\"/>\n{shapes}</svg>\n"
    )
}

fn text(x: usize, y: usize, attributes: &str, content: &str) -> String {
    let content = content.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;");
    format!("<text x=\"{x}\" y=\"{y}\" {attributes}>{content}</text>\n")
}

/// Rounds `rate`, and formats it with thousands separators, e.g. `76,348`.
fn with_commas(rate: f64) -> String {
    let mut digits = format!("{rate:.0}");
    for at in (1..digits.len().saturating_sub(2)).rev().step_by(3) {
        digits.insert(at, ',');
    }
    digits
}

/// Breaks a sentence into lines, which SVG doesn't do by itself.
fn wrap(sentence: &str) -> Vec<String> {
    let mut lines: Vec<String> = Vec::new();
    for word in sentence.split_whitespace() {
        match lines.last_mut() {
            Some(line) if line.len() + word.len() < LINE_CHARS_MAX => *line += &format!(" {word}"),
            _ => lines.push(word.to_owned()),
        }
    }
    lines
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn bar_widths(svg: &str) -> Vec<&str> {
        let bars = svg.lines().filter(|line| line.starts_with("<rect x="));
        bars.map(|bar| bar.split('"').nth(5).unwrap()).collect()
    }

    #[test]
    fn each_load_is_scaled_to_its_fastest_system() {
        let group = |ours, theirs| Group { load: "writes", rates: vec![("replicator", ours), ("etcd", theirs)] };
        let svg = svg(&[group(40_000.0, 10_000.0), group(500.0, 1_000.0), group(0.0, 0.0)], &[]);
        assert_eq!(bar_widths(&svg), ["280", "70", "140", "280", "0", "0"]);
        assert!(svg.contains(">40,000<") && svg.contains(">500<"), "{svg}");
    }

    #[test]
    fn reports_are_drawn_in_their_order_and_share_equal_notes() {
        let row = |what: &str, unit: &str, other: &str, rate: f64| json!({ "what": what, "unit": unit, "median": 100.0, "compared_with": other, "compared_values": [rate] });
        let chat = [row("chat", RATE, "valkey", 200.0), row("chat", RATE, "nats", 50.0), row("p50", "us", "nats", 1.0)];
        let report = |figures: &[Value]| json!({ "figures": figures, "notes": ["three nodes"] });
        let reports = [report(&chat), report(&[row("bank", RATE, "postgres", 25.0)])];
        let svg = draw(&reports, &[]).unwrap();
        assert_eq!((bar_widths(&svg), svg.matches("three nodes").count()), (vec!["140", "280", "70", "280", "70"], 1));
        assert_eq!(bar_widths(&draw(&reports, &["bank".to_owned()]).unwrap()), ["280", "70"]);
        draw(&reports, &["p50".to_owned()]).unwrap_err();
    }

    #[test]
    fn method_is_wrapped_and_stays_text() {
        let svg = svg(&[], &["the baseline is /opt/<old> & new", &"word ".repeat(50)]);
        assert!(svg.contains("/opt/&lt;old&gt; &amp; new"), "{svg}");
        assert_eq!((svg.matches("word").count(), svg.matches(">word").count()), (50, 3));
    }

    #[test]
    fn thousands_are_separated() {
        let rates = [7.4, 999.6, 76_348.0, 115_584.0, 1_234_567.0];
        assert_eq!(rates.map(with_commas), ["7", "1,000", "76,348", "115,584", "1,234,567"]);
    }
}
