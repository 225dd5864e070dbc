//! Makes the folder equal to the stored files. No other module destroys a file in it.

pub(crate) mod aside;
mod download;
pub(crate) mod mirror;
mod observe;
mod placing;
