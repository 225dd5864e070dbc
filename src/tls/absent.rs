//! A library that is built without TLS: there are no settings that work, and so no connection that is encrypted.

use std::convert::Infallible;
use std::io::IoSlice;
use std::sync::Arc;

use super::{Fault, PoolSource, Reason, Rights, Settings};
use crate::error::{Error, Result};

/// Never exists.
pub(crate) struct Tls(Infallible);

/// Never exists.
pub(crate) struct Session(Infallible);

impl Tls {
    pub(crate) fn new(_: &Settings) -> Result<Arc<Self>> {
        Err(Error::invalid(
            "this library was built without TLS (the cargo feature `tls`)",
        ))
    }

    pub(crate) fn for_node(&self, _: Vec<PoolSource>) -> Result<Arc<Self>> {
        match self.0 {}
    }

    pub(crate) fn generation(&self) -> u64 {
        match self.0 {}
    }

    pub(crate) fn still_grants(&self, _: &mut Session) -> bool {
        match self.0 {}
    }

    pub(crate) fn is_restricted(&self) -> bool {
        match self.0 {}
    }

    pub(crate) fn refresh(&self) {
        match self.0 {}
    }

    pub(crate) fn accept(&self) -> Result<Session> {
        match self.0 {}
    }

    pub(crate) fn dial(&self, _: &str) -> Result<Session> {
        match self.0 {}
    }

    pub(crate) fn accepts_plain(&self) -> bool {
        match self.0 {}
    }

    pub(crate) fn set_accepts_plain(&self, _: bool) {
        match self.0 {}
    }

    pub(crate) fn not_after(&self) -> i64 {
        match self.0 {}
    }

    pub(crate) fn count(&self, _: Option<Reason>) {
        match self.0 {}
    }

    pub(crate) fn handshakes(&self) -> u64 {
        match self.0 {}
    }

    pub(crate) fn failures(&self, _: Reason) -> u64 {
        match self.0 {}
    }
}

impl Session {
    pub(crate) fn receive(&mut self, _: &[u8]) -> std::result::Result<(), Fault> {
        match self.0 {}
    }

    pub(crate) fn read(&mut self, _: &mut [u8]) -> usize {
        match self.0 {}
    }

    pub(crate) fn has_data(&mut self) -> bool {
        match self.0 {}
    }

    pub(crate) fn write(&mut self, _: &[u8]) {
        match self.0 {}
    }

    pub(crate) fn write_vectored(&mut self, _: &[IoSlice<'_>]) {
        match self.0 {}
    }

    pub(crate) fn send_into(&mut self, _: &mut [u8]) -> usize {
        match self.0 {}
    }

    pub(crate) fn take_outgoing(&mut self) -> Vec<u8> {
        match self.0 {}
    }

    pub(crate) fn wants_to_send(&self) -> bool {
        match self.0 {}
    }

    pub(crate) fn is_handshaking(&self) -> bool {
        match self.0 {}
    }

    pub(crate) fn has_ended(&self) -> bool {
        match self.0 {}
    }

    pub(crate) fn end(&mut self) {
        match self.0 {}
    }

    pub(crate) fn rights(&mut self) -> std::result::Result<Rights, Fault> {
        match self.0 {}
    }
}
