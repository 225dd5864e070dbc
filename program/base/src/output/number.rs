//! Real numbers as sqlite3 writes them.

/// Formats a number for people, with 15 significant digits as SQLite does.
pub(super) fn display(number: f64) -> String {
    match special(number, "Inf") {
        Some(text) => text,
        None => general(&format!("{number:.14e}"), 15),
    }
}

/// Formats a number as the shortest text that parses back to it.
pub(super) fn exact(number: f64) -> String {
    match special(number, "9.0e+999") {
        Some(text) => text,
        None => general(&format!("{number:e}"), 20),
    }
}

/// Formats a number for an export. It looks like `display`, but has as many digits as are needed to parse back to the number.
pub(super) fn exported(number: f64) -> String {
    special(number, "9.0e+999").unwrap_or_else(|| general(&format!("{number:e}"), 15))
}

fn special(number: f64, infinity: &str) -> Option<String> {
    if number.is_nan() {
        return Some("null".to_owned());
    }
    if number == 0.0 {
        return Some("0.0".to_owned());
    }
    let sign = if number < 0.0 { "-" } else { "" };
    number.is_infinite().then(|| format!("{sign}{infinity}"))
}

/// C's %g with at least one digit behind the point: an exponent below -4 or from `digits` on is written as one.
fn general(scientific: &str, digits: i32) -> String {
    let (mantissa, exponent) = scientific.split_once('e').unwrap_or((scientific, "0"));
    let exponent: i32 = exponent.parse().unwrap_or(0);
    let (sign, mantissa) = match mantissa.strip_prefix('-') {
        Some(rest) => ("-", rest),
        None => ("", mantissa),
    };
    let all: String = mantissa.chars().filter(char::is_ascii_digit).collect();
    let all = match all.trim_end_matches('0') {
        "" => "0",
        trimmed => trimmed,
    };
    if exponent < -4 || exponent >= digits {
        let (first, rest) = all.split_at(1);
        let rest = if rest.is_empty() { "0" } else { rest };
        let direction = if exponent < 0 { '-' } else { '+' };
        return format!("{sign}{first}.{rest}e{direction}{:02}", exponent.abs());
    }
    let Ok(before) = usize::try_from(exponent + 1) else {
        let zeros = "0".repeat((-exponent - 1).unsigned_abs() as usize);
        return format!("{sign}0.{zeros}{all}");
    };
    match before {
        0 => format!("{sign}0.{all}"),
        before if before >= all.len() => format!("{sign}{all}{}.0", "0".repeat(before - all.len())),
        before => format!("{sign}{}.{}", &all[..before], &all[before..]),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_read_as_in_sqlite3() {
        for (number, short, long) in [
            (0.1, "0.1", "0.1"),
            (1e20, "1.0e+20", "1.0e+20"),
            (1e-7, "1.0e-07", "1.0e-07"),
            (0.0001, "0.0001", "0.0001"),
            (-2.5, "-2.5", "-2.5"),
            (100.0, "100.0", "100.0"),
            (-0.0, "0.0", "0.0"),
            (1.0 / 3.0, "0.333333333333333", "0.3333333333333333"),
            (
                123_456_789_012_345_680.0,
                "1.23456789012346e+17",
                "123456789012345680.0",
            ),
            (f64::INFINITY, "Inf", "9.0e+999"),
        ] {
            assert_eq!(display(number), short);
            assert_eq!(exact(number), long);
        }
    }
}
