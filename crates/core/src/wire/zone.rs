//! Encodes a client's time zone, which a node applies to the modifiers 'localtime' and 'utc'. [protocol 5.11]
//!
//! A zone is a list of words, one for each offset from UTC. The low half has the time from which the offset applies, in seconds
//! since 1970, and the high half has the offset in seconds.

use super::cursor::{finish, put_blob};

/// SQLite maps the years before 1970 and after 2037 to others, so it asks for no later time.
const LAST_TIME: u32 = 2_147_385_600;
const DAY: u32 = 86_400;
/// The distance between the times that `encode` probes. Since 1970, every offset in the time zone database has lasted longer.
const STEP: u32 = 3 * DAY;
/// Two and a half years, so that the samples alternate between winter and summer.
const BETWEEN_SAMPLES: usize = 913 * DAY as usize;
/// The most bytes of a zone. Real ones need less than half. It must match GLUE_ZONE_SIZE.
const LONGEST: usize = 4096;

/// Encodes the zone whose offsets `offset_at` returns. That takes about 10,000 calls.
pub fn encode(offset_at: impl Fn(u32) -> i32) -> Vec<u8> {
    let (mut zone, mut time, mut offset) = (Vec::new(), 0, offset_at(0));
    let mut put = |time: u32, offset: i32| zone.extend([time.to_le_bytes(), offset.to_le_bytes()].concat());
    put(time, offset);
    while time < LAST_TIME {
        let mut next = LAST_TIME.min(time + STEP);
        if offset_at(next) != offset {
            while next - time > 1 {
                let middle = time.midpoint(next);
                *(if offset_at(middle) == offset {
                    &mut time
                } else {
                    &mut next
                }) = middle;
            }
            offset = offset_at(next);
            put(next, offset);
        }
        time = next;
    }
    zone.truncate(LONGEST);
    zone
}

/// Adds `zone` to the OPEN request that fills `out` from the offset `start`.
pub fn append(zone: &[u8], start: usize, out: &mut Vec<u8>) {
    put_blob(zone, out);
    finish(start, out);
}

/// Returns true if `zone` has the offsets of `offset_at` at a few dozen times. That notices a switch to another zone cheaply.
pub fn resembles(zone: &[u8], offset_at: impl Fn(u32) -> i32) -> bool {
    let mut samples = (0..LAST_TIME).step_by(BETWEEN_SAMPLES);
    !zone.is_empty() && samples.all(|time| offset(zone, time.into()) == offset_at(time))
}

/// Returns the offset from UTC at `time`. A malformed zone gives any offset, which concerns only the client that has sent it.
pub fn offset(zone: &[u8], time: i64) -> i32 {
    let (entries, _) = zone.as_chunks::<8>();
    let has_begun = |entry: &[u8; 8]| i64::from(u64::from_le_bytes(*entry) as u32) <= time;
    let entry = entries.get(entries.partition_point(has_begun).saturating_sub(1));
    entry.map_or(0, |entry| (i64::from_le_bytes(*entry) >> 32) as i32)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_change_is_found_to_the_second() {
        let changes = [1, 4 * DAY + 7, 11 * DAY, 1_700_000_001, LAST_TIME];
        let offsets = [-34_200, 3600, 0, 50_400, -1, 20_700];
        let offset_at = |time: u32| offsets[changes.partition_point(|it| *it <= time)];
        let zone = encode(offset_at);
        assert_eq!(zone.len(), 8 * offsets.len());
        for time in changes.into_iter().flat_map(|it| [it - 1, it, it + 1]) {
            assert_eq!(offset(&zone, time.into()), offset_at(time), "{time}");
        }
        assert!(resembles(&zone, offset_at) && !resembles(&zone, |_| 0) && !resembles(&[], |_| 0));
        assert_eq!([offset(&zone, -1), offset(&zone[..7], 0)], [offsets[0], 0]);
    }
}
