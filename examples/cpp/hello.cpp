// Stores two rows in one transaction, and reads them. The URI's key `cluster` adds other hosts.
// CMake finds the library after `make install`:
//
//   cmake -B build && cmake --build build && build/hello 'file:hello.db?dir=hello-data&address=127.0.0.1:9001'
#include <iostream>
#include <memory>
#include <stdexcept>
#include <string>
#include <vector>

#include <dqlitepy.h>

struct Error : std::runtime_error {
	int code;
	Error(int code, const char *message) : std::runtime_error(message ? message : ""), code(code) {}
};

// The message belongs to the thread whose call has failed.
static int check(int code)
{
	if (code == DQLITEPY_OK || code == DQLITEPY_ROW || code == DQLITEPY_DONE) return code;
	throw Error(code, std::unique_ptr<char, void (*)(void *)>(dqlitepy_last_error(), dqlitepy_free).get());
}

template <int (*close)(dqlitepy_handle)> struct Owned {
	dqlitepy_handle handle = 0;
	Owned() = default;
	Owned(Owned &&) = delete; // also forbids copies
	~Owned() { close(handle); }
};
using Session = Owned<dqlitepy_session_close>; // It has one transaction, so each thread opens its own.

// Runs one statement with texts for its parameters, and returns the texts in its first column.
template <class... Texts> std::vector<std::string> run(Session &db, const char *sql, const Texts &...parameters)
{
	std::vector<std::string> texts{ std::string(parameters)... }, result;
	std::vector<dqlitepy_value> values;
	for (const auto &text : texts) values.push_back({ DQLITEPY_TEXT, 0, 0, text.data(), text.size() });
	Owned<dqlitepy_rows_close> rows;
	check(dqlitepy_session_query_values(db.handle, sql, -1, values.data(), values.size(), &rows.handle));
	while (check(dqlitepy_rows_step(rows.handle)) == DQLITEPY_ROW) {
		const char *text; // borrowed, and without a NUL
		uint64_t size;
		check(dqlitepy_rows_column_text(rows.handle, 0, &text, &size));
		result.emplace_back(text, text + size);
	}
	return result;
}

// Commits all of `work` or nothing. After DQLITEPY_UNKNOWN it may be committed, so look before you repeat it.
// It avoids dqlitepy_session_run_transaction, whose callback must not throw.
template <class Work> void transaction(Session &db, Work work)
{
	run(db, "BEGIN IMMEDIATE");
	try {
		work();
		run(db, "COMMIT");
	} catch (...) {
		dqlitepy_session_rollback(db.handle);
		throw;
	}
}

int main(int argc, char **argv)
try {
	Session db;
	check(dqlitepy_open(argc > 1 ? argv[1] : "file:hello.db?dir=hello-data&address=127.0.0.1:9001", &db.handle));
	transaction(db, [&] {
		run(db, "CREATE TABLE IF NOT EXISTS greeting (id INTEGER PRIMARY KEY, text TEXT)");
		for (auto text : { "hello", "world" }) run(db, "INSERT INTO greeting (text) VALUES (?)", text);
	});
	try {
		run(db, "INSERT INTO greeting (id) VALUES (1)");
	} catch (const Error &error) {
		if (error.code != DQLITEPY_SQL + 19) throw; // 19: SQLITE_CONSTRAINT
		std::cout << "id 1 exists already\n";
	}
	for (const auto &row : run(db, "SELECT id || ': ' || text FROM greeting ORDER BY id DESC LIMIT 2")) std::cout << row << "\n";
	// A leader hands over first. A server does this after SIGTERM too, but never inside the signal handler.
	check(dqlitepy_shutdown());
} catch (const Error &error) {
	std::cerr << dqlitepy_code_name(error.code) << ": " << error.what() << "\n";
	return 1; // a normal exit also stops the node
}
