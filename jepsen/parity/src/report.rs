//! Turns the results of rounds into medians, ratios and Markdown tables.

pub fn median(mut values: Vec<f64>) -> f64 {
    values.sort_by(f64::total_cmp);
    (values[(values.len() - 1) / 2] + values[values.len() / 2]) / 2.0
}

/// Formats a figure with about three significant digits, or as a whole number with commas.
pub fn rounded(value: f64) -> String {
    if value != 0.0 && value < 100.0 {
        let decimals = if value.abs() < 10.0 { 2 } else { 1 };
        return format!("{value:.decimals$}");
    }
    let mut text = format!("{value:.0}");
    for at in (1..text.len()).rev().skip(2).step_by(3) {
        text.insert(at, ',');
    }
    text
}

/// Formats `value / base`. The result is empty if the base is missing or zero.
pub fn ratio(value: f64, base: Option<f64>) -> String {
    let base = base.filter(|&base| base > 0.0);
    base.map_or_else(String::new, |base| format!("{:.2}", value / base))
}

/// Formats a Markdown table. The first `labels` columns are text, and the others are figures.
pub fn table(header: &[&str], labels: usize, rows: &[Vec<String>]) -> String {
    let alignment = (0..header.len()).map(|column| if column < labels { "---" } else { "---:" });
    let mut lines = vec![
        header.join(" | "),
        alignment.collect::<Vec<_>>().join(" | "),
    ];
    lines.extend(rows.iter().map(|row| row.join(" | ")));
    lines.iter().map(|line| format!("| {line} |\n")).collect()
}

/// Returns the order of `count` servers in a round. Each round begins with a different server.
pub fn turns(round: usize, count: usize) -> impl Iterator<Item = usize> {
    (0..count).map(move |turn| (round + turn) % count)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_median_is_the_middle_value() {
        assert_eq!(median(vec![9.0, 1.0, 2.0]), 2.0);
        assert_eq!(median(vec![9.0, 1.0, 2.0, 4.0]), 3.0);
    }

    #[test]
    fn figures_keep_three_digits() {
        let figures = [
            0.0,
            1.234,
            12.34,
            123.4,
            1234.0,
            123_456.0,
            1_234_567.0,
            -12.34,
        ];
        assert_eq!(
            figures.map(rounded).join(" "),
            "0 1.23 12.3 123 1,234 123,456 1,234,567 -12.3"
        );
    }

    #[test]
    fn a_ratio_needs_a_base() {
        assert_eq!(
            [Some(2.0), Some(0.0), None].map(|base| ratio(3.0, base)),
            ["1.50", "", ""]
        );
    }

    #[test]
    fn figures_are_aligned_right() {
        let text = table(&["load", "ops/s"], 1, &[vec!["put".into(), "7".into()]]);
        assert_eq!(text, "| load | ops/s |\n| --- | ---: |\n| put | 7 |\n");
    }

    #[test]
    fn every_contender_has_one_turn() {
        assert_eq!(turns(4, 3).collect::<Vec<_>>(), [1, 2, 0]);
    }
}
