//! Decides whether two releases of this library can work together. [protocol 5.7]

use std::fmt;

/// The major and the minor number of a release.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Release(pub u16, pub u16);

/// The oldest release with which this library works. Raise it when the code for that release is deleted.
const OLDEST_PEER: Release = Release(0, 10);

/// The first release that a profile names. All earlier ones count as `UNKNOWN`.
const FIRST_KNOWN: Release = Release(0, 10);
const UNKNOWN: Release = Release(0, 0);

const fn number(digits: &str) -> u16 {
    match u16::from_str_radix(digits, 10) {
        Ok(number) => number,
        Err(_) => panic!("a part of the version does not fit into 16 bits"),
    }
}

impl Release {
    pub const OWN: Self = Self(
        number(env!("CARGO_PKG_VERSION_MAJOR")),
        number(env!("CARGO_PKG_VERSION_MINOR")),
    );
}

impl fmt::Display for Release {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            UNKNOWN => write!(f, "before {FIRST_KNOWN}"),
            Self(major, minor) => write!(f, "{major}.{minor}"),
        }
    }
}

/// A node's release, and the oldest one with which it works. The default describes this library.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Compatibility {
    pub release: Release,
    pub oldest_peer: Release,
}

impl Default for Compatibility {
    fn default() -> Self {
        Self {
            release: Release::OWN,
            oldest_peer: OLDEST_PEER,
        }
    }
}

impl Compatibility {
    /// Describes a node whose profile names no release.
    pub(super) const UNSTATED: Self = Self {
        release: UNKNOWN,
        oldest_peer: UNKNOWN,
    };

    pub(super) fn to_word(self) -> u64 {
        let half = |Release(major, minor)| u64::from(major) << 16 | u64::from(minor);
        half(self.oldest_peer) << 32 | half(self.release)
    }

    pub(super) fn from_word(word: u64) -> Self {
        let release = |half: u64| Release((half >> 16) as u16, half as u16);
        Self {
            release: release(word),
            oldest_peer: release(word >> 32),
        }
    }

    /// Returns why this library cannot work with the node, as a text that follows the node's address. Returns None if it can.
    pub fn conflict(self) -> Option<String> {
        let (its, ours) = (self.release, Release::OWN);
        (its < OLDEST_PEER || ours < self.oldest_peer)
            .then(|| format!("runs libdqlitepy {its}, which does not work with {ours}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_side_can_refuse_the_other() {
        let later = |oldest_peer| Compatibility {
            release: Release(300, 2),
            oldest_peer,
        };
        let previous = Compatibility {
            release: Release(0, 10),
            oldest_peer: Release(0, 9),
        };
        for fitting in [Compatibility::default(), previous, later(Release::OWN)] {
            assert_eq!(Compatibility::from_word(fitting.to_word()), fitting);
            assert_eq!(fitting.conflict(), None);
        }
        let conflict = |it: Compatibility| it.conflict().unwrap();
        assert!(conflict(later(Release(300, 1))).starts_with("runs libdqlitepy 300.2, "));
        assert!(conflict(Compatibility::UNSTATED).starts_with("runs libdqlitepy before 0.10, "));
    }
}
