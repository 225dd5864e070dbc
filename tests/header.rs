//! Checks the content of include/dqlitepy.h. `scripts/header --check` compares it with the sources.
#![allow(clippy::unwrap_used)]

// Links the crate, whose link arguments (--wrap) reach every test.
use dqlitepy as _;

const COMMITTED: &str = include_str!("../include/dqlitepy.h");

#[test]
fn every_function_is_documented_with_its_age() {
    let declarations = COMMITTED.split("/* dqlitepy:cdef:begin */").nth(1).unwrap();
    let mut functions = 0;
    for item in declarations.split("/**").skip(1) {
        let (comment, code) = item.split_once("*/").unwrap();
        let prototypes = code.matches(");").count();
        assert!(prototypes <= 1, "a function without a comment in: {code}");
        assert!(prototypes == 0 || comment.contains("@since"), "no @since for: {code}");
        functions += prototypes;
    }
    assert!(functions >= 25);
}
