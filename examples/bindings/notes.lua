-- A member of a cluster in LuaJIT:   luajit notes.lua 'file:notes.db?dir=data&address=127.0.0.1:9001'
-- It stores the words of each input line in one transaction. The line "list" prints all of them.
local ffi = require("ffi")
ffi.cdef(assert(io.open(arg[0]:gsub("[^/]*$", "") .. "../../include/dqlitepy_ffi.h")):read("*a")) -- copy it with this file
local C = ffi.load(os.getenv("DQLITEPY_LIBRARY") or "libdqlitepy.so.0")

-- Every call runs on this thread, so the thread's last error is the right one.
local function check(code)
  if code == C.DQLITEPY_OK or code == C.DQLITEPY_ROW or code == C.DQLITEPY_DONE then return code end
  local message = C.dqlitepy_last_error()
  local text = message ~= nil and ffi.string(message) or ""
  C.dqlitepy_free(message)
  error(("code %d: %s"):format(code, text), 0)
end

-- Runs one statement with texts for its parameters, and returns the texts in its first column.
local function run(db, sql, ...)
  local values, result = { ... }, {}
  local statement, rows = ffi.new("dqlitepy_handle[1]"), ffi.new("dqlitepy_handle[1]")
  local text, size = ffi.new("const char *[1]"), ffi.new("uint64_t[1]")
  local ok, message = pcall(function()
    check(C.dqlitepy_session_prepare(db, sql, #sql, statement, size))
    assert(not sql:find("%S", tonumber(size[0]) + 1), "more than one statement")
    for at, value in pairs(values) do check(C.dqlitepy_statement_bind_text(statement[0], at, value, #value)) end
    check(C.dqlitepy_statement_query(statement[0], rows))
    while check(C.dqlitepy_rows_step(rows[0])) == C.DQLITEPY_ROW do
      check(C.dqlitepy_rows_column_text(rows[0], 0, text, size))
      table.insert(result, ffi.string(text[0], size[0])) -- borrowed, and without a NUL
    end
  end)
  C.dqlitepy_rows_close(rows[0])
  C.dqlitepy_statement_finalize(statement[0])
  return ok and result or error(message, 0)
end

-- Commits all of `work` or nothing. After DQLITEPY_UNKNOWN it may be committed, so look before you repeat it.
local function transaction(db, work)
  run(db, "BEGIN IMMEDIATE")
  local ok, message = pcall(function() work() run(db, "COMMIT") end)
  if ok then return end
  C.dqlitepy_session_rollback(db)
  error(message, 0)
end

local function answer(db, line)
  run(db, "CREATE TABLE IF NOT EXISTS note (text TEXT NOT NULL)") -- not at the start, when other hosts may still be down
  if line == "list" then return table.concat(run(db, "SELECT text FROM note ORDER BY rowid"), " ") end
  transaction(db, function()
    for word in line:gmatch("%S+") do run(db, "INSERT INTO note VALUES (?)", word) end
  end)
  return "ok"
end

-- Iterates over the input until SIGINT or SIGTERM. Lua cannot run in a signal handler, so they arrive through a descriptor.
local function lines_until_signal()
  ffi.cdef([[int sigaddset(void *, int), sigprocmask(int, void *, void *), signalfd(int, void *, int), poll(void *, long, int);]])
  local signals, SIGINT, SIGTERM, SIG_BLOCK, POLLIN = ffi.new("uint64_t[16]"), 2, 15, 0, 1
  for _, signal in ipairs({ SIGINT, SIGTERM }) do ffi.C.sigaddset(signals, signal) end
  ffi.C.sigprocmask(SIG_BLOCK, signals, nil)
  local fds = ffi.new("struct { int fd; short events, revents; }[2]", { { 0, POLLIN }, { ffi.C.signalfd(-1, signals, 0), POLLIN } })
  io.stdin:setvbuf("no") -- poll does not see buffered lines
  return function() return ffi.C.poll(fds, 2, -1) > 0 and fds[1].revents == 0 and io.read() or nil end
end

local lines, db = lines_until_signal(), ffi.new("dqlitepy_handle[1]") -- stays cdata, because tonumber would round it
check(C.dqlitepy_open(assert(arg[1], "usage: notes.lua URI"), db))
for line in lines do
  local ok, text = pcall(answer, db[0], line) -- an error must not end the process, because the cluster needs its node
  io.stdout:write(ok and text or "failed: " .. text, "\n")
  io.stdout:flush()
end
C.dqlitepy_session_close(db[0])
check(C.dqlitepy_shutdown()) -- a leader hands over first
