//! Sets the linker's options.

fn main() {
    // SQLite unloads an extension with its connection, but the VFS keeps pointers into this library.
    println!("cargo::rustc-link-arg-cdylib=-Wl,-z,nodelete");
}
