//! Medians, and tables and bar charts in Markdown.

use core::time::Duration;

use quorlock_tests::stats::quantile;

/// The median of one figure of some rounds.
pub(crate) fn median<T>(rounds: &[T], figure: impl Fn(&T) -> f64) -> f64 {
    let mut figures: Vec<_> = rounds.iter().map(figure).collect();
    figures.sort_unstable_by(f64::total_cmp);
    figures[figures.len() / 2]
}

/// The median and the 99th percentile, in milliseconds.
pub(crate) fn p50_and_p99(samples: &[Duration]) -> [String; 2] {
    let millis = |share| quantile(samples, share).as_secs_f64() * 1e3;
    [0.5, 0.99].map(|share| {
        if samples.is_empty() {
            "-".to_owned()
        } else {
            format!("{:.3}", millis(share))
        }
    })
}

/// Columns are as wide as their longest word, so that the table can be read as text too.
pub(crate) fn table(heads: &[&str], rows: &[Vec<String>]) -> String {
    let heads: Vec<_> = heads.iter().map(ToString::to_string).collect();
    let all = || [&heads].into_iter().chain(rows);
    let widths =
        (0..heads.len()).map(|column| all().map(|row| row[column].len()).max().unwrap_or(0));
    let widths: Vec<_> = widths.collect();
    let line = |row: &Vec<String>| {
        let words = row
            .iter()
            .zip(&widths)
            .map(|(word, width)| format!(" {word:>width$} |"));
        format!("|{}\n", words.collect::<String>())
    };
    let rule = widths
        .iter()
        .map(|width| format!("{}:|", "-".repeat(width + 1)));
    let rule = format!("|{}\n", rule.collect::<String>());
    [line(&heads), rule]
        .into_iter()
        .chain(rows.iter().map(line))
        .collect()
}

/// A bar for each rate, with its name before it and its ratio to the last rate after it.
#[expect(
    clippy::cast_possible_truncation,
    clippy::cast_sign_loss,
    reason = "from 0 to 50"
)]
pub(crate) fn bars(names: &[&str], rates: &[f64]) -> String {
    let highest = rates.iter().copied().fold(0.0, f64::max);
    let lines = names.iter().zip(rates).map(|(name, rate)| {
        let bar = "█".repeat((50.0 * rate / highest).round() as usize);
        let ratio = rate / rates[rates.len() - 1];
        format!("{name:>20} {bar:50} {rate:7.0}/s {ratio:5.2}")
    });
    lines.collect::<Vec<_>>().join("\n")
}
