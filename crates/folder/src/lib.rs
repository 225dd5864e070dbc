//! Maps the paths of a folder to replicated databases.
