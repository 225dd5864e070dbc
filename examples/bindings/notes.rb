# A member of a cluster with Ruby's Fiddle:   ruby notes.rb DIR ADDRESS ADDRESS,ADDRESS,ADDRESS
# It stores each line of its input as a note. The line "list" prints all notes.
require "fiddle/import"
require "json"

module C
  extend Fiddle::Importer
  dlload ENV.fetch("DQLITEPY_LIBRARY", "libdqlitepy.so.0")
  File.foreach(File.join(__dir__, "../../include/dqlitepy_ffi.h")) do |line|
    case line
    when /^enum \{ (\w+) = (\d+)/ then const_set($1, $2.to_i)
    when /^typedef ([\w ]+) (\w+);/ then typealias($2, $1)
    when /^typedef .*?\(\*(\w+)\)/ then typealias($1, "void *")
    when /^(.*\));$/ then extern($1.sub("(void)", "()"))
    end
  end
end

# Copies a string that the library has returned, and frees it.
def take(pointer)
  pointer.to_s.force_encoding("UTF-8").tap { C.dqlitepy_free(pointer) }
end

def check(code)
  raise "code #{code}: #{take(C.dqlitepy_last_error)}" unless code == C::DQLITEPY_OK
end

# Returns the handle or pointer that the block's call writes into its output parameter.
def output
  out = Fiddle::Pointer.malloc(8, Fiddle::RUBY_FREE)
  check yield(out)
  out[0, 8].unpack1("Q")
end

dir, address, cluster = ARGV
node = output { |out| C.dqlitepy_node_create_with_cluster(C.dqlitepy_generate_node_id(address), address, dir, cluster, out) }
check C.dqlitepy_node_start(node)
check C.dqlitepy_node_open_db(node, "notes.db")
check C.dqlitepy_node_exec(node, "CREATE TABLE IF NOT EXISTS note (text)", nil, nil)
session = output { |out| C.dqlitepy_session_open(node, "notes.db", out) }
insert = output { |out| C.dqlitepy_session_prepare(session, "INSERT INTO note VALUES (?)", -1, out, nil) }

$stdout.sync = true
puts "ok"
$stdin.each_line(chomp: true) do |line|
  if line == "list"
    json = output { |out| C.dqlitepy_node_query_exact(node, "SELECT text FROM note ORDER BY rowid", out) }
    JSON.parse(take(Fiddle::Pointer.new(json)))["rows"].each { |(text)| puts text }
  else
    check C.dqlitepy_statement_bind_text(insert, 1, line, line.bytesize)
    check C.dqlitepy_statement_exec(insert, nil, nil)
  end
  puts "ok"
end

C.dqlitepy_statement_finalize(insert)
C.dqlitepy_session_close(session)
C.dqlitepy_node_destroy(node)
