-- A member of a cluster in LuaJIT:   luajit notes.lua DIR ADDRESS ADDRESS,ADDRESS,ADDRESS
-- It stores each line of its input as a note. The line "list" prints all notes.
local ffi = require("ffi")

local header = assert(io.open(arg[0]:gsub("[^/]*$", "") .. "../../include/dqlitepy_ffi.h"))
ffi.cdef(header:read("*a"))
header:close()
local C = ffi.load(os.getenv("DQLITEPY_LIBRARY") or "libdqlitepy.so.0")

-- Every call runs on this thread, so the thread's last error is the right one.
local function check(code)
  if code ~= C.DQLITEPY_OK and code ~= C.DQLITEPY_ROW and code ~= C.DQLITEPY_DONE then
    local message = ffi.gc(C.dqlitepy_last_error(), C.dqlitepy_free)
    error(("code %d: %s"):format(code, message ~= nil and ffi.string(message) or "no memory"), 2)
  end
  return code
end

-- Handles and ids stay 64-bit cdata; tonumber would round them.
local dir, address, cluster = arg[1], arg[2], arg[3]
local out = ffi.new("dqlitepy_handle[1]")
check(C.dqlitepy_node_create_with_cluster(C.dqlitepy_generate_node_id(address), address, dir, cluster, out))
local node = out[0]
check(C.dqlitepy_node_start(node))
check(C.dqlitepy_session_open(node, "notes.db", out))
local session = out[0]
check(C.dqlitepy_session_exec(session, "CREATE TABLE IF NOT EXISTS note (text)", -1, nil, nil))
check(C.dqlitepy_session_prepare(session, "INSERT INTO note VALUES (?)", -1, out, nil))
local insert = out[0]

local function list()
  local text, size = ffi.new("const char *[1]"), ffi.new("uint64_t[1]")
  check(C.dqlitepy_session_query(session, "SELECT text FROM note ORDER BY rowid", -1, out))
  local rows = out[0]
  while check(C.dqlitepy_rows_step(rows)) == C.DQLITEPY_ROW do
    check(C.dqlitepy_rows_column_text(rows, 0, text, size))
    print(ffi.string(text[0], size[0])) -- borrowed until the next step
  end
  C.dqlitepy_rows_close(rows)
end

io.stdout:setvbuf("line")
print("ok")
for line in io.lines() do
  if line == "list" then
    list()
  else
    check(C.dqlitepy_statement_bind_text(insert, 1, line, #line))
    check(C.dqlitepy_statement_exec(insert, nil, nil))
  end
  print("ok")
end

C.dqlitepy_statement_finalize(insert)
C.dqlitepy_session_close(session)
C.dqlitepy_node_destroy(node)
