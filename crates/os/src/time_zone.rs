//! Describes this process's time zone, as the C library knows it.

use std::sync::Arc;

use dqlitepy_core::wire::zone;

use crate::fork::{self, Inherited};
use crate::sys::utc_offset;

/// The zones that this process has had.
static KNOWN: Inherited<Arc<[&'static [u8]]>> = Inherited::new();

/// Returns the present zone in the format of `wire::zone`. Each zone is encoded once, and never freed.
pub fn encoded() -> &'static [u8] {
    // Delay forks, because a child would inherit the C library's lock of the zone, and wait for it forever.
    fork::delay_forks(|| {
        let known = KNOWN.get().unwrap_or_default();
        let found = known.iter().copied().find(|it| zone::resembles(it, utc_offset));
        found.unwrap_or_else(|| {
            let zone = &*zone::encode(utc_offset).leak();
            KNOWN.set(Some(known.iter().copied().chain([zone]).collect()));
            zone
        })
    })
}

/// Returns true if `encoded` may have returned another zone than the present one.
pub fn has_switched() -> bool {
    let present = encoded();
    KNOWN.get().is_some_and(|known| known.iter().any(|it| *it != present))
}

/// Returns the offsets in January and July under the zone's latest rules, such as `UTC+01:00/+02:00`.
pub fn summary() -> String {
    const JANUARY_2037: i64 = 2_115_590_400;
    const JULY_2037: i64 = 2_131_228_800;
    let zone = encoded();
    let [january, july] = [JANUARY_2037, JULY_2037].map(|time| {
        let minutes = zone::offset(zone, time) / 60;
        let sign = if minutes < 0 { '-' } else { '+' };
        format!("{sign}{:02}:{:02}", minutes.abs() / 60, minutes.abs() % 60)
    });
    match january == july {
        true => format!("UTC{january}"),
        false => format!("UTC{january}/{july}"),
    }
}
