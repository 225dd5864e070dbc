//! Describes this process's time zone, as the C library knows it.

use std::sync::Arc;

use dqlitepy_core::wire::zone;

use crate::fork::{self, Inherited};
use crate::sys::utc_offset;

static KNOWN: Inherited<Arc<[u8]>> = Inherited::new();

/// Returns the zone in the format of `wire::zone`. Encodes it again only after the program has switched to another one.
pub fn encoded() -> Arc<[u8]> {
    // A forked child would inherit the C library's lock of the zone, and wait for it forever.
    fork::delay_forks(|| {
        let known = KNOWN.get().filter(|it| zone::resembles(it, utc_offset));
        known.unwrap_or_else(|| {
            let zone = Arc::<[u8]>::from(zone::encode(utc_offset));
            KNOWN.set(Some(Arc::clone(&zone)));
            zone
        })
    })
}

/// Returns the offsets in January and July under the zone's latest rules, such as `UTC+01:00/+02:00`.
pub fn summary() -> String {
    const JANUARY_2037: i64 = 2_115_590_400;
    const JULY_2037: i64 = 2_131_228_800;
    let zone = encoded();
    let [january, july] = [JANUARY_2037, JULY_2037].map(|time| {
        let minutes = zone::offset(&zone, time) / 60;
        let sign = if minutes < 0 { '-' } else { '+' };
        format!("{sign}{:02}:{:02}", minutes.abs() / 60, minutes.abs() % 60)
    });
    match january == july {
        true => format!("UTC{january}"),
        false => format!("UTC{january}/{july}"),
    }
}
