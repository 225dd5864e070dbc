//! Compiles the library's rules and their C functions alone, for the simulator.

#[path = "../../src/engine/consensus.rs"]
mod c_functions;
#[path = "../../src/consensus/mod.rs"]
mod consensus;
#[path = "../../src/engine/receipts.rs"]
mod c_functions_of_receipts;
#[path = "../../src/receipts/mod.rs"]
mod receipts;
