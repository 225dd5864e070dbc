//! Tests dumps, restores, loads and reading pages.

use std::panic::{AssertUnwindSafe, catch_unwind};

use dqlitepy::{Connection, ErrorKind, PAGE_SIZE, RestoreMode, Snapshot, Version};

use crate::support::{TestResult, content, kind, single};

#[test]
fn copies_report_progress_and_respect_their_mode() -> TestResult {
    let it = single()?;
    let (file, safety_copy) = (it.directory.path().join("copy"), &it.directory.path().join("before"));
    it.db.execute_batch("INSERT INTO t VALUES (1)")?;
    assert_eq!(kind(it.db.dump_with(&file, |_, _| false)), Some(ErrorKind::Interrupted));
    assert!(!file.exists());
    let mut last = (0, 0);
    it.db.dump_with(&file, |done, total| {
        last = (done, total);
        true
    })?;
    assert!(last.0 == last.1 && last.1 >= 3 * PAGE_SIZE as u64, "{last:?}");

    it.db.execute_batch("INSERT INTO t VALUES (2)")?;
    assert_eq!(kind(it.db.restore(&file)), Some(ErrorKind::Misuse));
    it.db
        .restore_with(&file, RestoreMode::ReplaceAnySize { safety_copy }, |_, _| true)?;
    assert_eq!(content(&it.db)?, "1");
    it.db
        .restore_with(safety_copy, RestoreMode::Replace { safety_copy: None }, |_, _| true)?;
    assert_eq!(content(&it.db)?, "1,2");

    let loaded = it.node.open("loaded.db")?;
    loaded.load_file(&file, |_, _| true)?;
    loaded.load_script("INSERT INTO t VALUES (3); INSERT INTO t VALUES (4);", |_, _| true)?;
    assert_eq!(content(&loaded)?, "1,3,4");
    Ok(())
}

#[test]
fn a_panic_in_a_callback_reaches_the_caller() -> TestResult {
    let it = single()?;
    let file = it.directory.path().join("copy");
    assert!(catch_unwind(AssertUnwindSafe(|| it.db.dump_with(&file, |_, _| panic!("on purpose")))).is_err());
    assert!(catch_unwind(AssertUnwindSafe(|| it.db.read_pages(None, |_| panic!("on purpose")))).is_err());
    assert_eq!(content(&it.db)?, "");
    Ok(())
}

/// Writes the changed pages into `image`, and also returns their number.
fn update(image: &mut Vec<u8>, db: &Connection, since: Option<Version>) -> TestResult<(Snapshot, usize)> {
    let mut pages = 0;
    let snapshot = db.read_pages(since, |run| {
        image.resize(run.snapshot.pages as usize * PAGE_SIZE, 0);
        image[(run.first_page as usize - 1) * PAGE_SIZE..][..run.bytes.len()].copy_from_slice(run.bytes);
        pages += run.bytes.len() / PAGE_SIZE;
        true
    })?;
    Ok((snapshot, pages))
}

#[test]
fn changed_pages_keep_a_copy_up_to_date() -> TestResult {
    let it = single()?;
    it.db.execute_batch("CREATE TABLE large AS SELECT zeroblob(100000)")?;
    let mut image = Vec::new();
    let (first, pages) = update(&mut image, &it.db, None)?;
    assert!(first.is_complete && pages == first.pages as usize);
    it.db.execute_batch("INSERT INTO t VALUES (1)")?;
    let (second, pages) = update(&mut image, &it.db, Some(first.version))?;
    assert!(!second.is_complete && (1..5).contains(&pages), "{pages}");
    assert_eq!(update(&mut image, &it.db, Some(second.version))?.1, 0);

    let (file, copy) = (it.directory.path().join("copy"), it.node.open("copy.db")?);
    std::fs::write(&file, image)?;
    copy.restore(file)?;
    assert_eq!(content(&copy)?, "1");
    Ok(())
}
