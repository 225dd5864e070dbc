//! Checks the content of include/dqlitepy.h. `scripts/header --check` compares it with the sources.
#![allow(clippy::unwrap_used)]

// Links the crate, whose link arguments (--wrap) reach every test.
use dqlitepy as _;

const COMMITTED: &str = include_str!("../include/dqlitepy.h");
/// The functions and callback types of 0.10.0, which need no `@since`. Released ones stay, so this number never changes.
const WITHOUT_AGE: usize = 243;

#[test]
fn every_function_is_documented_with_its_age() {
    let declarations = COMMITTED.split("/* dqlitepy:cdef:begin */").nth(1).unwrap();
    let mut without_age = 0;
    for item in declarations.split("/**").skip(1) {
        let (comment, code) = item.split_once("*/").unwrap();
        let prototypes = code.matches(");").count();
        assert!(prototypes <= 1, "a function without a comment in: {code}");
        if !comment.contains("@since") {
            without_age += prototypes;
        }
    }
    assert_eq!(without_age, WITHOUT_AGE, "each new function needs @since");
}
