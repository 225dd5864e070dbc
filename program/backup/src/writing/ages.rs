//! Estimates how long ago each history began, without trusting any single reading of the wall clock.
//!
//! A clock that is wrong for a while makes one interval between two histories too long. If it is corrected, it also makes
//! another one negative. The estimate adds up the intervals and leaves out the longest ones: one for each negative
//! interval, and one more in case the clock is wrong now. A wrong clock then makes no history look older than it is. The
//! price is that a history looks one interval younger under a right clock.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::time::Duration;

use crate::clock::Time;
use crate::variation::keeps;

/// Returns a lower bound for the age of each time. `times` must be in the order in which the clock was read.
pub fn minimum_ages(times: &[Time], now: Time) -> Vec<Duration> {
    let intervals = || times.iter().zip(times.iter().skip(1).chain([&now]));
    let distrusted = 1 + intervals().filter(|(earlier, later)| later < earlier).count();
    let intervals: Vec<Duration> = intervals().map(|(earlier, later)| later.since(*earlier)).collect();
    let (mut longest, mut age) = (BinaryHeap::new(), Duration::ZERO);
    let mut ages = vec![Duration::ZERO; times.len()];
    for (index, interval) in intervals.into_iter().enumerate().rev() {
        longest.push(Reverse(interval));
        if longest.len() > distrusted || !keeps("retention_by_clock") {
            age += longest.pop().unwrap_or_default().0;
        }
        ages[index] = age;
    }
    ages
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ages(times: &[u64], now: u64) -> Vec<u128> {
        let times: Vec<Time> = times.iter().copied().map(Time).collect();
        minimum_ages(&times, Time(now))
            .iter()
            .map(Duration::as_millis)
            .collect()
    }

    #[test]
    fn a_right_clock_costs_one_interval() {
        assert_eq!(ages(&[100, 110, 120, 130], 130), [20, 10, 0, 0]);
    }

    #[test]
    fn a_wrong_clock_makes_nothing_older() {
        assert_eq!(ages(&[100, 110, 9120, 9130], 9130), [20, 10, 0, 0]);
        assert_eq!(ages(&[100, 9110, 120, 130, 140], 140), [10, 0, 0, 0, 0]);
        assert_eq!(ages(&[100, 10, 120, 9130], 9130), [0, 0, 0, 0]);
    }
}
