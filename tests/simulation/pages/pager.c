/*
 * Replaces SQLite's pager and its wal.c. It calls the store's VFS in their order, and like them keeps its cache for as long as the
 * header of the WAL index stays the same.
 */
#include <sqlite3.h>
#include <string.h>

#include "pages.h"

/* [sqlite.org/walformat.html] */
enum { WRITE_LOCK = 0, READ_LOCK = 3, OTHER_READ_LOCKS = 4, LAST_FRAME = 4, PAGE_COUNT = 5 };
enum { REGION_BYTES = 32 << 10, WAL_HEADER = 32, FRAME_HEADER = 24, FILE_BYTES = 64 };

static sqlite3_file *opening;

sqlite3_vfs *sqlite3_vfs_find(const char *name)
{
	static sqlite3_vfs of_system = { .szOsFile = FILE_BYTES };
	return &of_system;
}

sqlite3_file *sqlite3_database_file_object(const char *name)
{
	return opening;
}

static void expect(int code)
{
	if (code != SQLITE_OK) {
		violation("the VFS of node %" PRIu64 " has failed with code %d", here->id, code);
	}
}

void open_pager(struct pager *pager, sqlite3_vfs *vfs, const char *name)
{
	pager->file = opening = allocate((size_t)vfs->szOsFile);
	pager->wal = allocate((size_t)vfs->szOsFile);
	expect(vfs->xOpen(vfs, name, pager->file, SQLITE_OPEN_MAIN_DB, NULL));
	expect(vfs->xOpen(vfs, name, pager->wal, SQLITE_OPEN_WAL, NULL));
}

void close_pager(struct pager *pager)
{
	end_access(pager);
	expect(pager->file->pMethods->xClose(pager->file));
}

static int lock(struct pager *pager, int slot, int count, int flags)
{
	return pager->file->pMethods->xShmLock(pager->file, slot, count, flags);
}

static void set_read_lock(struct pager *pager, bool is_held)
{
	expect(lock(pager, READ_LOCK, 1, SQLITE_SHM_SHARED | (is_held ? SQLITE_SHM_LOCK : SQLITE_SHM_UNLOCK)));
	pager->is_reading = is_held;
}

static bool has_present_header(const struct pager *pager)
{
	return memcmp(pager->header, pager->index, sizeof pager->header) == 0;
}

static void take_header(struct pager *pager)
{
	for (size_t i = 0; i < INDEX_HEADER_WORDS; i++) {
		pager->header[i] = pager->index[i];
	}
}

static void begin_reading(struct pager *pager)
{
	if (pager->index == NULL) {
		expect(pager->file->pMethods->xShmMap(pager->file, 0, REGION_BYTES, 1, (volatile void **)&pager->index));
	}
	while (!pager->is_reading) {
		if (!has_present_header(pager)) {
			take_header(pager);
			pager->cache.mask = 0;
		}
		set_read_lock(pager, true);
		if (!has_present_header(pager)) {
			set_read_lock(pager, false);
		}
	}
}

int begin_writing(struct pager *pager)
{
	begin_reading(pager);
	int code = pager->is_writing ? SQLITE_OK : lock(pager, WRITE_LOCK, 1, SQLITE_SHM_EXCLUSIVE | SQLITE_SHM_LOCK);
	pager->is_writing = code == SQLITE_OK;
	return code;
}

uint64_t read_stamp(struct pager *pager, uint64_t number)
{
	static uint8_t page[PAGE_BYTES];
	begin_reading(pager);
	if (!has(&pager->cache, number) || chance(300)) {
		expect(pager->file->pMethods->xRead(pager->file, page, PAGE_BYTES, (sqlite3_int64)(number - 1) * PAGE_BYTES));
		put(&pager->cache, number, stamp_of(page));
	}
	return pager->cache.stamps[number];
}

static void restart_wal(struct pager *pager)
{
	if (pager->index[LAST_FRAME] > 0 && lock(pager, OTHER_READ_LOCKS, 4, SQLITE_SHM_EXCLUSIVE | SQLITE_SHM_LOCK) == SQLITE_OK) {
		pager->index[LAST_FRAME] = 0;
		expect(lock(pager, OTHER_READ_LOCKS, 4, SQLITE_SHM_EXCLUSIVE | SQLITE_SHM_UNLOCK));
	}
	set_read_lock(pager, false);
	set_read_lock(pager, true);
}

void commit_writes(struct pager *pager, const struct writes *writes)
{
	static uint8_t page[PAGE_BYTES];
	restart_wal(pager);
	for (uint32_t number = 1; number <= MOST_DATABASE_PAGES; number++) {
		if (has(writes, number)) {
			const uint8_t header[FRAME_HEADER] = { 0, 0, 0, (uint8_t)number };
			sqlite3_int64 offset = WAL_HEADER + (sqlite3_int64)pager->index[LAST_FRAME]++ * (FRAME_HEADER + PAGE_BYTES);
			write_page(number, writes->stamps[number], page);
			expect(pager->wal->pMethods->xWrite(pager->wal, header, FRAME_HEADER, offset));
			expect(pager->wal->pMethods->xWrite(pager->wal, page, PAGE_BYTES, offset + FRAME_HEADER));
			put(&pager->cache, number, writes->stamps[number]);
		}
	}
	pager->index[PAGE_COUNT] = (uint32_t)(read_stamp(pager, 1) & SIZE_MASK);
	take_header(pager);
}

void end_access(struct pager *pager)
{
	if (pager->is_writing) {
		expect(lock(pager, WRITE_LOCK, 1, SQLITE_SHM_EXCLUSIVE | SQLITE_SHM_UNLOCK));
		pager->is_writing = false;
	}
	if (pager->is_reading) {
		set_read_lock(pager, false);
	}
}
