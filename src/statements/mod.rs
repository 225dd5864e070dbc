//! Classifies and checks the statements that clients send to this node, without I/O. `engine/statements.rs` and
//! `engine/sql_functions.rs` connect these rules to SQLite.
//!
//! SQL is handled as bytes, because a client may send invalid UTF-8. Nothing here allocates memory or panics.
//!
//! | file | decides |
//! | --- | --- |
//! | `text` | what the first words of a statement say |
//! | `hash` | which texts count as the same statement |
//! | `admission` | which statements run where they arrive |
//! | `complexity` | how much compiling a statement may cost |
//! | `cache` | which compiled statements are kept |
//! | `authorizer` | which statements are refused while they are compiled |
//! | `restriction` | what restricted sessions and readers may use |
//! | `resets` | which statements leave settings on their connection |
//! | `nested_writes` | whether a SELECT fails because of what its functions write |
//! | `functions` | the results of `trim`, `instr`, `replace` and `unhex` |

pub(crate) mod admission;
pub(crate) mod authorizer;
pub(crate) mod cache;
pub(crate) mod complexity;
pub(crate) mod functions;
pub(crate) mod hash;
pub(crate) mod nested_writes;
pub(crate) mod resets;
pub(crate) mod restriction;
#[cfg(test)]
mod tests;
pub(crate) mod text;
