//! Matches the names in a header, or in `--columns`, with the columns of a table.

/// Returns the column that each name stands for. Case, spaces and punctuation may differ, as in "E-Mail" for `email`. No column
/// is returned twice.
pub(super) fn columns_of(names: &[String], columns: &[Option<String>]) -> Vec<Option<String>> {
    let exact = |name: &String| columns.iter().flatten().find(|it| it.eq_ignore_ascii_case(name.trim()));
    let mut found: Vec<Option<&String>> = names.iter().map(exact).collect();
    let simplified: Vec<(String, &String)> = columns.iter().flatten().map(|it| (simplify(it), it)).collect();
    for (at, name) in names.iter().map(|name| simplify(name)).enumerate() {
        let mut similar = simplified.iter().filter(|(simple, _)| *simple == name);
        if let (None, Some((_, column)), None) = (found[at], similar.next(), similar.next())
            && name.contains(char::is_alphabetic)
            && !found.contains(&Some(column))
        {
            found[at] = Some(column);
        }
    }
    found.into_iter().map(Option::<&String>::cloned).collect()
}

fn simplify(name: &str) -> String {
    let letters = name.chars().filter(|c| c.is_alphanumeric());
    letters.flat_map(char::to_lowercase).collect()
}

/// Returns true if each column in `named` has the same position in `columns`, so that matching by name and by position agree.
pub(super) fn is_in_order(named: &[Option<String>], columns: &[Option<String>]) -> bool {
    let is_in_place = |(at, column): (usize, &Option<String>)| column.is_none() || columns.get(at) == Some(column);
    named.iter().enumerate().all(is_in_place)
}

/// Returns the value of `--columns` for these columns, in quotes.
pub(super) fn option(columns: &[Option<String>]) -> String {
    let names: Vec<&str> = columns.iter().map(|name| name.as_deref().unwrap_or("")).collect();
    format!("{:?}", names.join(","))
}

/// Numbers the names that occur more than once, as sqlite3 does.
pub(super) fn distinct(names: &[String]) -> Vec<String> {
    let number =
        |(at, name): (usize, &String)| match names.iter().filter(|other| other.eq_ignore_ascii_case(name)).count() {
            1 => name.clone(),
            _ => format!("{name}_{}", at + 1),
        };
    names.iter().enumerate().map(number).collect()
}
