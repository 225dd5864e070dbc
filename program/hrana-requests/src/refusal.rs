//! The reasons for which a request is not run.

#[derive(Debug)]
pub enum Refusal {
    Malformed(String),
    BeyondLimit(String),
}
