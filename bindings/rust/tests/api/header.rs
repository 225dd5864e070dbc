//! Compares the crate's declarations with include/dqlitepy.h.

use crate::support::TestResult;

const HEADER: &str = include_str!("../../../../include/dqlitepy.h");
/// The compiler reports what is declared there and not used.
const FFI: &str = include_str!("../../src/ffi.rs");

/// The functions that the crate does not call, after the reason.
const NOT_WRAPPED: &[(&str, &[&str])] = &[
    (
        "the node's own session with rows as JSON is for the package dqlitepy; Node::open has typed rows and parameters",
        &[
            "dqlitepy_node_open_db",
            "dqlitepy_node_set_read_mode",
            "dqlitepy_node_exec",
            "dqlitepy_node_query",
            "dqlitepy_node_query_exact",
        ],
    ),
    (
        "each call returns its Error, which has the same content",
        &[
            "dqlitepy_last_error_code",
            "dqlitepy_node_last_error",
            "dqlitepy_node_error_code",
            "dqlitepy_node_sqlite_code",
            "dqlitepy_client_last_error",
            "dqlitepy_client_error_code",
            "dqlitepy_session_last_error",
            "dqlitepy_session_error_code",
            "dqlitepy_session_sqlite_code",
        ],
    ),
    (
        "Rust's parsers read integers of 64 bits exactly",
        &["dqlitepy_json_quote_integers"],
    ),
    (
        "a bool is bound as the integer that SQLite stores",
        &["dqlitepy_statement_bind_bool"],
    ),
    (
        "dqlitepy_rows_row returns the same values; the others suit languages that have no structs or slow calls",
        &[
            "dqlitepy_rows_column_type",
            "dqlitepy_rows_column_int64",
            "dqlitepy_rows_column_double",
            "dqlitepy_rows_column_text",
            "dqlitepy_rows_column_blob",
            "dqlitepy_rows_fetch",
        ],
    ),
    (
        "SQLite calls it when it loads the extension",
        &["sqlite3_dqlitepy_init"],
    ),
];

/// Returns the header's code on one line, without comments and directives.
fn code() -> String {
    let parts = HEADER
        .split("/*")
        .map(|part| part.split_once("*/").map_or(part, |(_, code)| code));
    let lines = parts.flat_map(str::lines).filter(|line| !line.starts_with('#'));
    lines.flat_map(str::split_whitespace).collect::<Vec<_>>().join(" ")
}

/// Splits a declaration such as `const char *sql` into its name and its type in Rust.
fn declared(declaration: &str) -> TestResult<(&str, String)> {
    let declaration = declaration.trim();
    let (c_type, name) = declaration.split_at(declaration.rfind([' ', '*']).ok_or(declaration)? + 1);
    let mut rust = match c_type.trim_start_matches("const ").trim_end_matches([' ', '*']) {
        "int" => "c_int",
        "unsigned int" => "c_uint",
        "char" => "c_char",
        "void" => "c_void",
        "double" => "f64",
        "int64_t" => "i64",
        "uint8_t" => "u8",
        "uint32_t" => "u32",
        "uint64_t" | "unsigned long long" | "dqlitepy_handle" | "dqlitepy_node_id" => "u64",
        "dqlitepy_value" => "RawValue",
        "dqlitepy_completion" => "RawCompletion",
        "dqlitepy_progress_callback" => "ProgressCallback",
        "dqlitepy_pages_callback" => "PagesCallback",
        "dqlitepy_log_callback" => "LogCallback",
        other => return Err(format!("this test does not know the type {other}").into()),
    }
    .to_owned();
    for level in 0..c_type.matches('*').count() {
        let is_const = level == 0 && c_type.starts_with("const ");
        rust.insert_str(0, if is_const { "*const " } else { "*mut " });
    }
    Ok((name, rust))
}

#[test]
fn each_function_is_wrapped_or_listed_with_a_reason() -> TestResult {
    let code = code();
    let functions = code.split(';').filter(|statement| !statement.contains("typedef"));
    let listed: Vec<&str> = NOT_WRAPPED.iter().flat_map(|(_, names)| *names).copied().collect();
    let (mut wrapped, mut left_out, mut missing) = (0, 0, Vec::new());
    for (head, parameters) in functions.filter_map(|function| function.strip_suffix(')')?.split_once('(')) {
        let (name, result) = declared(head)?;
        if listed.contains(&name) {
            left_out += 1;
            continue;
        }
        let parameters = parameters.split(',').filter(|parameter| *parameter != "void");
        let parameters = parameters.map(|parameter| declared(parameter).map(|(name, rust)| format!("{name}: {rust}")));
        let parameters = parameters.collect::<TestResult<Vec<_>>>()?.join(", ");
        let result = if result == "c_void" {
            String::new()
        } else {
            format!(" -> {result}")
        };
        let line = format!("pub(crate) fn {name}({parameters}){result};");
        if FFI.contains(&line) {
            wrapped += 1;
        } else {
            missing.push(line);
        }
    }
    assert!(
        missing.is_empty(),
        "add to src/ffi.rs and wrap, or list in NOT_WRAPPED:\n{}",
        missing.join("\n")
    );
    assert_eq!((wrapped, left_out), (FFI.matches("fn dqlitepy_").count(), listed.len()));
    Ok(())
}

#[test]
fn constants_have_the_headers_values() -> TestResult {
    for constant in FFI.split("pub(crate) const ").skip(1) {
        let (name, value) = constant.split_once(": c_int = ").ok_or(constant)?;
        let line = format!("#define DQLITEPY_{name} {}\n", value.split(';').next().ok_or(value)?);
        assert!(HEADER.contains(&line), "the header lacks {line}");
    }
    Ok(())
}

#[test]
fn structs_have_the_headers_members() -> TestResult {
    let code = code();
    for (c_name, rust_name) in [
        ("dqlitepy_value", "RawValue"),
        ("dqlitepy_page_run", "RawPageRun"),
        ("dqlitepy_completion", "RawCompletion"),
    ] {
        let (before, _) = code.split_once(&format!("; }} {c_name};")).ok_or(c_name)?;
        let mut expected = format!("struct {rust_name} {{\n");
        for member in before.rsplit_once('{').ok_or(c_name)?.1.split(';') {
            let (name, rust) = declared(member)?;
            expected += &format!(
                "    pub(crate) {}: {rust},\n",
                if name == "type" { "kind" } else { name }
            );
        }
        assert!(FFI.contains(&format!("{expected}}}")), "src/ffi.rs lacks {expected}");
    }
    Ok(())
}
