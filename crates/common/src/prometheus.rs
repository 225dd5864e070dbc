//! Writes metrics in Prometheus' text format, version 0.0.4.

use std::fmt::{Display, Write};

/// Returns the lines of one metric. `kind` is "counter", "gauge" or "histogram".
///
/// Each sample has the text that follows the metric's name, and a value. That text is empty or the result of `labels`. In a
/// histogram it begins with a suffix such as `_sum`.
pub fn metric(
    name: &str,
    kind: &str,
    help: &str,
    samples: impl IntoIterator<Item = (impl Display, impl Display)>,
) -> String {
    let mut text = format!("# HELP {name} {}\n# TYPE {name} {kind}\n", on_one_line(help));
    for (selector, value) in samples {
        // Writing to a string does not fail.
        let _ = writeln!(text, "{name}{selector} {value}");
    }
    text
}

/// Returns names and their values in braces, or an empty text if there are none.
pub fn labels<'a>(pairs: impl IntoIterator<Item = (&'a str, &'a str)>) -> String {
    let label = |(name, value)| format!("{name}=\"{}\"", on_one_line(value).replace('"', "\\\""));
    match pairs.into_iter().map(label).collect::<Vec<_>>().join(",") {
        none if none.is_empty() => none,
        some => format!("{{{some}}}"),
    }
}

fn on_one_line(text: &str) -> String {
    text.replace('\\', "\\\\").replace('\n', "\\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_help_or_label_can_break_a_line() {
        let samples = [(labels([]), 1.0), (labels([("a", "\"\\\n"), ("b", "")]), 0.5)];
        let expected = r#"# HELP m "x"\\\n
# TYPE m gauge
m 1
m{a="\"\\\n",b=""} 0.5
"#;
        assert_eq!(metric("m", "gauge", "\"x\"\\\n", samples), expected);
    }
}
