//! Tests what the mount concludes from flags, headers and modes, and where it keeps a WAL.

use std::fs::Permissions;
use std::os::unix::fs::{FileExt, MetadataExt, PermissionsExt};

use dqlitepy_view::Spool;
use libc::{O_APPEND, O_CLOEXEC, O_CREAT, O_EXCL, O_NOFOLLOW, O_RDONLY, O_RDWR, O_TRUNC, O_WRONLY};

use super::errno;
use crate::attributes::drop_privileges;
use crate::beneath::announced_sizes;
use crate::handle::{is_like_sqlite, is_like_writing_sqlite};
use crate::limits::spare_reserve;
use crate::spool::{Buffer, IN_MEMORY};

#[test]
fn only_the_flags_of_sqlite_are_taken_for_it() {
    assert!(is_like_writing_sqlite(O_RDWR | O_CREAT | O_NOFOLLOW | O_CLOEXEC));
    assert!(is_like_sqlite(O_RDONLY | O_NOFOLLOW) && !is_like_writing_sqlite(O_RDONLY | O_NOFOLLOW));
    assert!(!is_like_sqlite(O_RDWR | O_CREAT));
    for flags in [O_WRONLY, O_RDWR | O_EXCL, O_RDWR | O_TRUNC, O_RDWR | O_APPEND] {
        assert!(!is_like_sqlite(flags | O_NOFOLLOW), "{flags:o}");
    }
}

#[test]
fn only_a_header_of_sqlite_announces_sizes() {
    let sizes = |start: &[u8], length| {
        let file = tempfile::tempfile().unwrap();
        file.set_len(length).unwrap();
        file.write_all_at(start, 0).unwrap();
        file.write_all_at(&3_u32.to_be_bytes(), 28).unwrap();
        announced_sizes(&file)
    };
    assert_eq!(sizes(b"SQLite format 3\0\x10\0", 512), Some([4096, 3 * 4096]));
    assert_eq!(sizes(b"SQLite format 3\0\0\x01", 512), Some([65536, 3 * 65536]));
    assert_eq!(sizes(b"SQLite format 3\0\x10\0", 513), None);
    assert_eq!(sizes(b"SQLite format 4\0\x10\0", 512), None);
}

#[test]
fn a_change_clears_the_bits_that_grant_privileges() {
    let file = tempfile::tempfile().unwrap();
    for (before, after) in [(0o6755, 0o755), (0o6644, 0o2644), (0o644, 0o644)] {
        file.set_permissions(Permissions::from_mode(before)).unwrap();
        drop_privileges(&file).unwrap();
        assert_eq!(file.metadata().unwrap().mode() & 0o7777, after);
    }
}

#[test]
fn a_user_cannot_write_into_the_reserve_of_root() {
    let mut disk = rustix::fs::statvfs(".").unwrap();
    (disk.f_frsize, disk.f_bavail, disk.f_bfree) = (100, 2, 9);
    assert_eq!(
        [200, 201].map(|length| errno(spare_reserve(&disk, length))),
        [None, Some(libc::ENOSPC)]
    );
    disk.f_bfree = 2;
    assert_eq!(errno(spare_reserve(&disk, 201)), None);
}

#[test]
fn a_wal_reads_the_same_on_both_sides_of_its_memory() {
    let directory = tempfile::tempdir().unwrap();
    let (mut wal, base) = (Buffer::new(directory.path()), IN_MEMORY - 6);
    for at in 0..9 {
        let (mut expected, mut found) = ([0; 12], [9; 12]);
        expected[at..at + 3].copy_from_slice(b"wal");
        assert!(wal.write(base + at as u64, b"wal").is_ok() && wal.read(base, &mut found).is_ok());
        assert_eq!(found, expected);
        wal.clear();
    }
}
